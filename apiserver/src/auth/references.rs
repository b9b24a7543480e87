//! Which objects the pods of a node use (upstream's node authorizer graph).
//!
//! Read from that node's pods at each request. A graph of all pods would have to track every change, and be rebuilt
//! whenever it had fallen behind.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use api::json::JsonExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::storage::Object;

/// Kinds of objects that a kubelet may read only if its pods use them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Pod,
    Secret,
    ConfigMap,
    Account,
    /// PersistentVolumeClaim.
    Claim,
    /// PersistentVolume.
    Volume,
    ResourceClaim,
    /// VolumeAttachment.
    Attachment,
    /// ResourceSlice.
    Slice,
    /// PodCertificateRequest.
    CertificateRequest,
}

type Uses = HashSet<(Kind, Box<str>)>;
type Parsed = (Weak<Object>, Arc<Uses>);

/// From this size on, what a pod uses is remembered until the pod changes. Its kubelet asks for each object, so parsing
/// the pod each time would be quadratic.
const LARGE_POD_BYTES: usize = 64 << 10;
/// The total size of smaller pods that are remembered. A kubelet's requests for a pod come together, when it starts.
const MAX_SMALL_POD_BYTES: usize = 2 << 20;

/// Finds what pods use.
#[derive(Default)]
pub(super) struct References(Mutex<ParsedPods>);

/// What pods use, by the address of the pod, which the weak pointer keeps from being reused.
#[derive(Default)]
struct ParsedPods {
    large: HashMap<usize, Parsed>,
    small: HashMap<usize, Parsed>,
    small_bytes: usize,
}

impl References {
    /// Whether one of the pods is the object, or uses it. `pods` must be in the object's namespace.
    pub(super) fn is_used(&self, pods: &[Arc<Object>], kind: Kind, name: &str) -> bool {
        if kind == Kind::Pod {
            return pods.iter().any(|pod| *pod.name == *name);
        }
        // The claim of an ephemeral volume has the only name that is not spelled out.
        let may_use =
            |pod: &Object| mentions(pod, name) || kind == Kind::Claim && name.starts_with(&*pod.name);
        let wanted = (kind, Box::from(name));
        pods.iter().filter_map(|pod| self.of(pod, may_use)).any(|uses| uses.contains(&wanted))
    }

    /// The PersistentVolumeClaims of the pods, as namespace and name.
    pub(super) fn claims(&self, pods: &[Arc<Object>]) -> Vec<(String, String)> {
        let may_claim = |pod: &Object| mentions(pod, "\"claimName\"") || mentions(pod, "\"ephemeral\"");
        let mut claims = Vec::new();
        for pod in pods {
            let Some(uses) = self.of(pod, may_claim) else { continue };
            let names = uses.iter().filter(|(kind, _)| *kind == Kind::Claim);
            claims.extend(names.map(|(_, name)| (pod.namespace.to_string(), name.to_string())));
        }
        claims
    }

    /// What a pod grants; `None` for a small one that is not worth parsing.
    fn of(&self, pod: &Arc<Object>, is_candidate: impl Fn(&Object) -> bool) -> Option<Arc<Uses>> {
        if pod.size() < LARGE_POD_BYTES && !is_candidate(pod) {
            return None;
        }
        if let Some(uses) = self.0.lock().get(pod) {
            return Some(uses);
        }
        let uses = Arc::new(granted(pod));
        self.0.lock().insert(pod, uses.clone());
        Some(uses)
    }
}

impl ParsedPods {
    fn get(&self, pod: &Arc<Object>) -> Option<Arc<Uses>> {
        let pods = if pod.size() < LARGE_POD_BYTES { &self.small } else { &self.large };
        pods.get(&Arc::as_ptr(pod).addr()).map(|(_, uses)| uses.clone())
    }

    fn insert(&mut self, pod: &Arc<Object>, uses: Arc<Uses>) {
        let pods = if pod.size() < LARGE_POD_BYTES {
            self.small_bytes += pod.size();
            if self.small_bytes > MAX_SMALL_POD_BYTES {
                self.small.clear();
                self.small_bytes = pod.size();
            }
            &mut self.small
        } else {
            self.large.retain(|_, (pod, _)| pod.strong_count() > 0);
            &mut self.large
        };
        pods.insert(Arc::as_ptr(pod).addr(), (Arc::downgrade(pod), uses));
    }
}

/// A substring search in the pod's JSON, far cheaper than parsing it.
fn mentions(pod: &Object, text: &str) -> bool {
    std::str::from_utf8(&pod.json()).is_ok_and(|json| json.contains(text))
}

/// The objects that a pod gives its node access to. A mirror pod grants nothing, since its node wrote it.
fn granted(pod: &Object) -> Uses {
    let pod = reduced(pod);
    let is_mirror = !pod["metadata"]["annotations"][api::pod::MIRROR_ANNOTATION].is_null();
    if is_mirror { HashSet::new() } else { uses(&pod) }
}

/// A pod's identity, annotations, spec and claim statuses. The rest is most of its JSON.
pub(crate) fn reduced(pod: &Object) -> Value {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Pod {
        metadata: Metadata,
        spec: Value,
        status: Option<Status>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Metadata {
        annotations: Value,
        uid: Value,
    }
    #[derive(Default, Deserialize, Serialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Status {
        resource_claim_statuses: Value,
        extended_resource_claim_status: Value,
    }
    let Pod { metadata, spec, status } = serde_json::from_slice(&pod.json()).unwrap_or_default();
    let identity = json!({"name": pod.name, "namespace": pod.namespace, "uid": metadata.uid});
    let mut reduced = Value::from_iter([("metadata", identity), ("spec", spec), ("status", json!(status))]);
    reduced["metadata"]["annotations"] = metadata.annotations;
    reduced
}

/// The objects that a pod names.
pub(crate) fn uses(pod: &Value) -> HashSet<(Kind, Box<str>)> {
    let spec = &pod["spec"];
    let mut used = HashSet::new();
    let mut add = |kind, name: &Value| {
        if let Some(name) = name.as_str() {
            used.insert((kind, name.into()));
        }
    };
    add(Kind::Account, &spec["serviceAccountName"]);
    spec["imagePullSecrets"].items().iter().for_each(|secret| add(Kind::Secret, &secret["name"]));
    for volume in spec["volumes"].items() {
        add(Kind::Secret, &volume["secret"]["secretName"]);
        add(Kind::ConfigMap, &volume["configMap"]["name"]);
        add(Kind::Claim, &volume["persistentVolumeClaim"]["claimName"]);
        if !volume["ephemeral"].is_null() {
            let name = format!("{}-{}", pod["metadata"]["name"].str(), volume["name"].str());
            add(Kind::Claim, &name.into());
        }
        for source in volume["projected"]["sources"].items() {
            add(Kind::Secret, &source["secret"]["name"]);
            add(Kind::ConfigMap, &source["configMap"]["name"]);
        }
        for source in volume.as_object().into_iter().flat_map(|volume| volume.values()) {
            add(Kind::Secret, &source["secretRef"]["name"]);
            add(Kind::Secret, &source["nodePublishSecretRef"]["name"]);
        }
        add(Kind::Secret, &volume["azureFile"]["secretName"]);
    }
    for container in containers(pod) {
        for from in container["envFrom"].items() {
            add(Kind::Secret, &from["secretRef"]["name"]);
            add(Kind::ConfigMap, &from["configMapRef"]["name"]);
        }
        for variable in container["env"].items() {
            add(Kind::Secret, &variable["valueFrom"]["secretKeyRef"]["name"]);
            add(Kind::ConfigMap, &variable["valueFrom"]["configMapKeyRef"]["name"]);
        }
    }
    for claim in spec["resourceClaims"].items() {
        add(Kind::ResourceClaim, &claim["resourceClaimName"]);
    }
    pod["status"]["resourceClaimStatuses"]
        .items()
        .iter()
        .for_each(|claim| add(Kind::ResourceClaim, &claim["resourceClaimName"]));
    add(Kind::ResourceClaim, &pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"]);
    used
}

/// The init, regular and ephemeral containers of a pod, in that order.
pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    lists.into_iter().flat_map(|list| pod["spec"][list].items())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_grant_what_they_use_and_not_what_they_merely_mention() {
        let pod = |name: &str, annotations: Value, volumes: Value| {
            let metadata = json!({"name": name, "namespace": "a", "annotations": annotations});
            let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": {"volumes": volumes},
                "status": {"resourceClaimStatuses": [{"resourceClaimName": "gpu"}]}});
            Arc::new(Object::from_value(&pod, 1).unwrap())
        };
        let pods = [
            pod(
                "web",
                json!({"note": "other"}),
                json!([{"secret": {"secretName": "keys"}}, {"name": "tmp", "ephemeral": {}}]),
            ),
            pod("db", json!({}), json!([{"persistentVolumeClaim": {"claimName": "data"}}])),
            pod(
                "static",
                json!({"kubernetes.io/config.mirror": "1"}),
                json!([{"secret": {"secretName": "stolen"}}]),
            ),
        ];
        for (kind, name, expected) in [
            (Kind::Secret, "keys", true),
            (Kind::Secret, "key", false),
            (Kind::ConfigMap, "keys", false),
            (Kind::Secret, "other", false),
            (Kind::Secret, "stolen", false),
            (Kind::Claim, "web-tmp", true),
            (Kind::Claim, "web-other", false),
            (Kind::ResourceClaim, "gpu", true),
            (Kind::Pod, "static", true),
            (Kind::Pod, "keys", false),
        ] {
            assert_eq!(References::default().is_used(&pods, kind, name), expected, "{kind:?} {name}");
        }
        assert_eq!(
            References::default().claims(&pods),
            ["web-tmp", "data"].map(|name| ("a".to_owned(), name.to_owned()))
        );
    }

    #[test]
    fn an_extreme_pod_is_parsed_once_and_forgotten_with_its_version() {
        let pod = |prefix: &str| {
            let volumes: Vec<_> =
                (0..3_000).map(|at| json!({"secret": {"secretName": format!("{prefix}{at}")}})).collect();
            let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"}, "spec": {"volumes": volumes}});
            [Arc::new(Object::from_value(&pod, 1).unwrap())]
        };
        let (references, old) = (References::default(), pod("a"));
        assert!(references.is_used(&old, Kind::Secret, "a1"));
        assert!(extremes::measure(|| assert!(references.is_used(&old, Kind::Secret, "a2"))).allocations < 10);
        drop(old);
        assert!(!references.is_used(&pod("b"), Kind::Secret, "a1"));
        assert_eq!(references.0.lock().large.len(), 1);
    }

    #[test]
    fn small_pods_are_parsed_once_within_a_bound() {
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"},
            "spec": {"serviceAccountName": "web", "hostname": "x".repeat(LARGE_POD_BYTES / 2)}});
        let pod = Object::from_value(&pod, 1).unwrap();
        let references = References::default();
        let capacity = MAX_SMALL_POD_BYTES / pod.size();
        for _ in 0..=capacity {
            let pods = [Arc::new(pod.at(1))];
            let check = || assert!(references.is_used(&pods, Kind::Account, "web"));
            check();
            assert!(extremes::measure(check).allocations < 10);
        }
        assert!(references.0.lock().small.len() <= capacity);
    }
}
