//! Distributes the public keys of `podNetwork: wireguard`. A worker offers its key in an annotation of its Node; the
//! control planes verify the offers and keep the peer list, from which the proxies configure their devices.

mod key;
mod peer_list;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Result;
use client::kubeconfig::{KubeconfigArgs, ProtocolArg};
use client::{Change, Client, Informer, Key, ListOptions, PatchKind};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use process::{Backoff, Drain};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use wladm_host::cluster::NAMESPACE;
use wladm_host::cluster::claims::{self, NodeIdentity};
use wladm_host::cluster::record::{self, ClusterRecord};
use wladm_host::health::round::bounded;
use wladm_host::machine::ETC;
use wladm_host::node::host::Host;
use wladm_host::node::leaves;
use wladm_host::node::services::WIREGUARD_KEY;
use wladm_host::task::{HostWatch, spawn_restarting};

use self::key::PrivateKey;
use self::peer_list::{ANNOTATION, NAME, PeerList};

const CSR_TIMEOUT: Duration = Duration::from_secs(60);
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Bounds the reads and writes that a worker causes by changing its offer.
const MIN_SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// The poll interval of a worker whose key is not listed.
const OFFER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(2));

/// Runs the task of this host's role while the cluster has WireGuard.
pub(crate) fn spawn(client: &Client, current: &HostWatch, drain: &Drain) {
    let shared = (client.clone(), current.clone(), drain.clone(), Arc::new(OnceLock::new()));
    spawn_restarting(drain, "wireguard", move || {
        let (client, current, drain, inputs) = shared.clone();
        async move {
            let mut config = current.clone();
            let control_plane =
                config.wait_for(|host| host.cluster.config.has_wireguard()).await?.machine.control_plane;
            let run = async {
                if !control_plane {
                    return offer_key(client, current).await;
                }
                let changed = inputs.get_or_init(|| watch_inputs(&client, &drain)).clone();
                keep_list(client, current, changed).await
            };
            tokio::select! {
                result = run => result,
                _ = config.wait_for(|host| !host.cluster.config.has_wireguard()) => Ok(()),
            }
        }
    });
}

/// Notifies of changes to the offers, the claims and the peer list.
fn watch_inputs(client: &Client, drain: &Drain) -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    let maps = || Informer::<ConfigMap>::new(client).in_namespace(NAMESPACE);
    for informer in [maps().labels(claims::LABEL), maps().fields(&format!("metadata.name={NAME}"))] {
        let changed = changed.clone();
        informer.on_change(move |_| changed.notify_one()).start(drain);
    }
    let notify = changed.clone();
    let on_change = move |change: &Change<Node>| {
        let offer = |node: &Arc<Node>| node.metadata.annotations.as_ref()?.get(ANNOTATION).cloned();
        if change.old.as_ref().map(offer) != change.new.as_ref().map(offer) {
            notify.notify_one();
        }
    };
    Informer::<Node>::new(client).trimmed(|node| node.status = None).on_change(on_change).start(drain);
    changed
}

async fn keep_list(client: Client, current: HostWatch, changed: Arc<Notify>) -> Result<()> {
    let maps = client.api::<ConfigMap>();
    loop {
        let mut host = current.borrow().clone();
        let key = PrivateKey::load_or_create(&host.path(WIREGUARD_KEY))?;
        // Read first, and nothing from a cache: a list that is newer than its inputs would lose a peer.
        let stored = maps.get(&Key::new(NAMESPACE, NAME)).await?;
        host.cluster = ClusterRecord::fetch(&client).await?;
        let (nodes, claims) = (NodeIdentity::list(&client).await?, claims::list(&client, false).await?);
        let data = Some(PeerList::decode(stored.as_ref()).next(&host, &key, &nodes, &claims).encode());
        let written = match stored {
            Some(stored) if stored.data == data => Ok(stored),
            Some(stored) => maps.update(&ConfigMap { data, ..stored }).await,
            None => {
                maps.create(&ConfigMap { data, metadata: record::named(NAME), ..ConfigMap::default() }).await
            }
        };
        // The write of another control plane starts the next round.
        if !written.as_ref().is_err_and(|error| error.is_conflict() || error.is_already_exists()) {
            written?;
        }
        sleep(MIN_SYNC_INTERVAL).await;
        let _ = timeout(RESYNC_INTERVAL, changed.notified()).await;
    }
}

async fn offer_key(client: Client, current: HostWatch) -> Result<()> {
    let host = current.borrow().clone();
    let (name, kubeconfig) = (&host.machine.name, host.path(ETC).join("proxy.conf"));
    let maps =
        KubeconfigArgs { kubeconfig, api_protocol: ProtocolArg::Rest }.client("wladm")?.api::<ConfigMap>();
    let options = ListOptions { fields: format!("metadata.name={NAME}"), ..ListOptions::default() };
    let (nodes, own, mut delay) = (client.api::<Node>(), Key::new("", name), OFFER_BACKOFF.initial);
    let mut lacked_address = false;
    loop {
        let key = PrivateKey::load_or_create(&host.path(WIREGUARD_KEY))?;
        let list = PeerList::decode(bounded(maps.list(NAMESPACE, &options)).await?.first());
        let offer = list.offer(name, &key);
        if let Some(node) = bounded(nodes.get(&own)).await?
            && node.metadata.annotations.unwrap_or_default().get(ANNOTATION) != Some(&offer)
        {
            let patch = json!({ "metadata": { "annotations": { ANNOTATION: offer } } });
            bounded(nodes.patch(&own, PatchKind::Merge, &patch)).await?;
            info!(public_key = key.public(), "offered the node's WireGuard key");
        }
        if !std::mem::replace(&mut lacked_address, list.lacks_address(name))
            && lacked_address
            && let Err(error) = reclaim_addresses(&host, &client).await
        {
            warn!("cannot claim the node's addresses again: {error:#}");
        }
        sleep(if list.key_of(name) == Some(&key.public()) { RESYNC_INTERVAL } else { delay }).await;
        delay = OFFER_BACKOFF.next(delay);
    }
}

/// A claim ends when its Node is deleted, and only a request for a serving certificate makes a new one.
async fn reclaim_addresses(host: &Host, client: &Client) -> Result<()> {
    for leaf in leaves::required_by(host).into_iter().filter(|leaf| !leaf.subject.addresses.is_empty()) {
        timeout(CSR_TIMEOUT, leaf.request(host, client)).await??;
    }
    Ok(())
}
