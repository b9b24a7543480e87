//! The trust anchors of `clusterTrustBundle` sources. ClusterTrustBundles have one watch, which runs only while a pod
//! projects any. Upstream: `pkg/kubelet/clustertrustbundle`.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api::selector::Labels;
use client::{Cache, Cached, Change, Identity, Informer, Key, Object, Raw, Target};
use k8s_openapi::api::certificates::v1beta1::{ClusterTrustBundle, ClusterTrustBundleSpec};
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use process::Drain;
use rustls::pki_types::CertificateDer;
use tokio::time::{Instant, timeout_at};

use super::watches::Listener;
use super::{Started, pem};
use crate::spec::budget::Budget;

/// How long after the start of the watch a mount waits for the first list, instead of failing.
const FIRST_LIST_WAIT: Duration = Duration::from_secs(5);

/// The cluster's trust bundles, for the pods that have subscribed to them.
#[derive(Default)]
pub(super) struct TrustBundles {
    /// Locked before `subscribers`.
    watch: Mutex<Option<Watch>>,
    /// By pod UID.
    subscribers: Arc<Mutex<HashMap<String, Subscriber>>>,
}

struct Watch {
    cache: Cache<Bundle>,
    started_at: Instant,
    drain: Drain,
}

struct Subscriber {
    names: HashSet<String>,
    signers: HashSet<String>,
    listeners: Vec<Arc<Listener>>,
}

impl Subscriber {
    fn may_project(&self, bundle: &Bundle) -> bool {
        self.names.contains(&bundle.name)
            || bundle.signer.as_ref().is_some_and(|signer| self.signers.contains(signer))
    }

    fn notify(&self) {
        self.listeners.iter().for_each(|listener| listener.notify());
    }
}

impl TrustBundles {
    /// Notifies the listeners of changes to the bundles of a pod's sources, until [`Self::forget`].
    pub(super) fn subscribe(
        &self,
        started: &Started,
        uid: &str,
        sources: &[&ClusterTrustBundleProjection],
        listeners: &[Arc<Listener>],
    ) {
        if sources.is_empty() {
            return;
        }
        let subscriber = Subscriber {
            names: sources.iter().filter_map(|source| source.name.clone()).collect(),
            signers: sources.iter().filter_map(|source| source.signer_name.clone()).collect(),
            listeners: listeners.to_vec(),
        };

        let mut watch = self.watch.lock();
        self.subscribers.lock().insert(uid.to_owned(), subscriber);
        watch.get_or_insert_with(|| self.start_watch(started));
    }

    /// Ends a pod's subscription, and the watch with the last one.
    pub(super) fn forget(&self, uid: &str) {
        let mut watch = self.watch.lock();
        let mut subscribers = self.subscribers.lock();
        subscribers.remove(uid);
        if let Some(watch) = watch.take_if(|_| subscribers.is_empty()) {
            watch.drain.begin();
        }
    }

    /// The file of a source: each anchor once, in an order that does not depend on the bundles.
    pub(super) async fn anchors(
        &self,
        source: &ClusterTrustBundleProjection,
        reads: &Budget,
    ) -> Result<String, String> {
        let watch = self.watch.lock().as_ref().map(|watch| (watch.cache.clone(), watch.started_at));
        let (cache, started_at) = watch.ok_or("ClusterTrustBundles are not watched yet")?;
        // An optional source fails too: a cache that is still empty must not empty a running pod's file.
        let synced = timeout_at(started_at + FIRST_LIST_WAIT, cache.synced()).await;
        synced.map_err(|_| "ClusterTrustBundle informer has not yet synced")?;

        let bundles = select(&cache, source)?;
        let anchors = || bundles.iter().flat_map(|bundle| &bundle.anchors).map(|anchor| &**anchor);
        reads.spend(anchors().map(<[u8]>::len).sum())?;
        Ok(pem::encode_certificates(anchors().collect::<BTreeSet<_>>()))
    }

    fn start_watch(&self, started: &Started) -> Watch {
        let drain = started.drain.child();
        let subscribers = self.subscribers.clone();
        let on_change = move |change: &Change<Bundle>| {
            for subscriber in subscribers.lock().values() {
                if change.old.iter().chain(&change.new).any(|bundle| subscriber.may_project(bundle)) {
                    subscriber.notify();
                }
            }
        };
        let cache = Informer::<Bundle>::new(&started.client).on_change(on_change).start(&drain);

        // A first list without a pod's bundles causes no event for it, yet lets its optional sources be written.
        let (listed, subscribers) = (cache.clone(), self.subscribers.clone());
        drain.spawn_until_drain("first list", async move {
            listed.synced().await;
            subscribers.lock().values().for_each(Subscriber::notify);
        });
        Watch { cache, started_at: Instant::now(), drain }
    }
}

/// The bundles that a source selects. A signer without a label selector selects none.
fn select(cache: &Cache<Bundle>, source: &ClusterTrustBundleProjection) -> Result<Vec<Arc<Bundle>>, String> {
    let ClusterTrustBundleProjection { label_selector, name, optional, signer_name, path: _ } = source;
    let required = |bundles: Vec<Arc<Bundle>>, missing: String| {
        if bundles.is_empty() && *optional != Some(true) { Err(missing) } else { Ok(bundles) }
    };
    if let Some(name) = name {
        let missing = format!(
            "while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io {name:?} not found"
        );
        return required(Vec::from_iter(cache.get(&Key::new("", name.as_str()))), missing);
    }
    if signer_name.is_none() {
        return Err("ClusterTrustBundle projection requires either name or signerName to be set".to_owned());
    }

    let selector = label_selector.as_ref().map(Labels::from_object).transpose();
    let selector = selector.map_err(|error| format!("while parsing label selector: {error}"))?;
    let mut bundles = cache.list();
    bundles.retain(|bundle| {
        bundle.signer == *signer_name
            && selector.as_ref().is_some_and(|selector| selector.matches(&bundle.labels))
    });
    required(
        bundles,
        "combination of signerName and labelSelector matched zero ClusterTrustBundles".to_owned(),
    )
}

/// A ClusterTrustBundle with its anchors decoded.
struct Bundle {
    name: String,
    uid: String,
    revision: u64,
    labels: BTreeMap<String, String>,
    signer: Option<String>,
    anchors: Vec<CertificateDer<'static>>,
}

impl Cached for Bundle {
    fn collection() -> Target {
        Target { version: "v1".to_owned(), ..Target::of::<ClusterTrustBundle>() }
    }

    fn from_json(json: &Raw) -> Result<Self, client::Error> {
        /// The parts of v1, which are those of v1beta1.
        #[derive(serde::Deserialize)]
        struct Parts {
            metadata: ObjectMeta,
            spec: ClusterTrustBundleSpec,
        }

        let Parts { metadata, spec } = client::decode(json)?;
        let bundle = ClusterTrustBundle { metadata, spec };
        Ok(Self {
            name: bundle.name().to_owned(),
            uid: bundle.uid().to_owned(),
            revision: bundle.revision(),
            anchors: pem::certificates(&bundle.spec.trust_bundle).map_err(client::Error::Protocol)?,
            labels: bundle.metadata.labels.unwrap_or_default(),
            signer: bundle.spec.signer_name,
        })
    }

    fn identity(&self) -> Identity<'_> {
        Identity { namespace: "", name: &self.name, uid: &self.uid, revision: self.revision }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::volumes::csi::tests::node::{TestNode, pod};

    const BUNDLES: &str = "clustertrustbundles/";

    /// The file of anchors that are single bytes.
    fn anchors(bytes: &[u8]) -> String {
        pem::encode_certificates(bytes.chunks(1))
    }

    fn publish(node: &TestNode, name: &str, signer: &str, stage: &str, bytes: &[u8]) {
        let spec = json!({"signerName": signer, "trustBundle": format!("a comment\n{}", anchors(bytes))});
        node.api.merge(
            &format!("{BUNDLES}{name}"),
            &json!({"metadata": {"labels": {"stage": stage}}, "spec": spec}),
        );
    }

    async fn project(node: &TestNode, mut source: Value, listener: &Arc<Listener>) -> Result<String, String> {
        source["path"] = "ca.pem".into();
        let volume = json!({"name": "v", "projected": {"sources": [{"clusterTrustBundle": source}]}});
        let pod = Arc::new(pod("u", json!({"volumes": [volume]})));
        node.volumes.subscribe(&pod, std::slice::from_ref(listener));
        Ok(std::fs::read_to_string(node.mount(&pod).await?.path.join("ca.pem")).unwrap())
    }

    async fn settle() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_gets_each_selected_anchor_once() {
        let node = TestNode::new().await;
        publish(&node, "a", "x.io/s", "live", &[2, 1, 2]);
        publish(&node, "b", "x.io/s", "live", &[3, 1]);
        publish(&node, "c", "x.io/s", "old", &[4]);
        publish(&node, "d", "x.io/other", "live", &[5]);

        let live = json!({"matchLabels": {"stage": "live"}});
        for (source, expected) in [
            (json!({"name": "a"}), Some(&[1, 2][..])),
            (json!({"name": "missing"}), None),
            (json!({"name": "missing", "optional": true}), Some(&[])),
            (json!({"signerName": "x.io/s", "labelSelector": live}), Some(&[1, 2, 3])),
            (json!({"signerName": "x.io/s", "labelSelector": {}}), Some(&[1, 2, 3, 4])),
            (json!({"signerName": "x.io/s"}), None),
            (json!({"signerName": "x.io/s", "optional": true}), Some(&[])),
        ] {
            let file = project(&node, source.clone(), &Arc::default()).await;
            assert_eq!(file.ok(), expected.map(anchors), "{source}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn bundles_are_watched_while_a_pod_projects_them() {
        let (node, listener) = (TestNode::new().await, Arc::<Listener>::default());
        publish(&node, "a", "x.io/s", "live", &[1]);
        node.volumes.subscribe(&Arc::new(pod("plain", json!({}))), &[]);
        settle().await;
        assert_eq!(node.api.watches(BUNDLES), 0);

        project(&node, json!({"name": "a"}), &listener).await.unwrap();
        settle().await;
        listener.take();
        for (name, is_notified) in [("b", false), ("a", true)] {
            publish(&node, name, "x.io/s", "live", &[2]);
            settle().await;
            assert_eq!(listener.take(), is_notified);
        }
        assert_eq!(project(&node, json!({"name": "a"}), &listener).await, Ok(anchors(&[2])));
        assert_eq!(node.api.watches(BUNDLES), 1);

        node.release("u").await;
        settle().await;
        assert_eq!(node.api.watches(BUNDLES), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_optional_source_keeps_its_file_while_bundles_cannot_be_listed() {
        let mut node = TestNode::new().await;
        let source = json!({"name": "a", "optional": true});
        publish(&node, "a", "x.io/s", "live", &[1]);
        project(&node, source.clone(), &Arc::default()).await.unwrap();

        node.restart(|node| node.api.stop_serving(BUNDLES)).await;
        project(&node, source, &Arc::default()).await.unwrap_err();
        assert_eq!(std::fs::read_to_string(node.root.join("memory/u/v/ca.pem")).unwrap(), anchors(&[1]));
    }
}
