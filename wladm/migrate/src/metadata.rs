//! Who an object is, and who has made it.

use api::json::JsonExt;
use serde_json::{Map, Value, json};

/// The manifests that k3s ships. It also applies the user's own files in its manifests directory as add-ons.
pub(crate) const ADD_ONS: [&str; 14] = [
    "aggregated-metrics-reader",
    "auth-delegator",
    "auth-reader",
    "ccm",
    "coredns",
    "gateway-api-crd",
    "local-storage",
    "metrics-apiservice",
    "metrics-server-deployment",
    "metrics-server-service",
    "resource-reader",
    "rolebindings",
    "runtimes",
    "traefik",
];
/// The starts of the annotations that record what the old cluster's controllers have done.
const RECORDS: [&str; 4] = [
    "objectset.rio.cattle.io/",
    "pv.kubernetes.io/b",
    "volume.kubernetes.io/s",
    "volume.beta.kubernetes.io/storage-provisioner",
];

/// The field by which the inventory marks an object that `kubectl apply` has written.
pub(crate) const WAS_APPLIED: &str = "wasApplied";
/// The labels and annotations of Flux, Argo CD and Helm.
const MANAGERS: [&str; 4] = [
    "kustomize.toolkit.fluxcd.io/name",
    "argocd.argoproj.io/instance",
    "argocd.argoproj.io/tracking-id",
    "meta.helm.sh/release-name",
];

/// The name, labels and annotations that a copy of the object gets. Helm adopts only what has its release's.
pub(crate) fn portable(object: &Value) -> Value {
    let old = &object["metadata"];
    let kept =
        old["annotations"].members().filter(|(key, _)| !RECORDS.iter().any(|start| key.starts_with(start)));
    let annotations = Map::from_iter(kept.map(|(key, value)| (key.clone(), value.clone())));

    let mut metadata = pick(old, &["name", "namespace", "labels"]);
    if !annotations.is_empty() {
        metadata["annotations"] = json!(annotations);
    }
    metadata
}

/// Those of the fields that the value has.
pub(crate) fn pick(value: &Value, fields: &[&str]) -> Value {
    fields.iter().filter_map(|field| Some((*field, value.get(field)?.clone()))).collect()
}

/// Reads an object's metadata.
pub(crate) trait Metadata {
    fn name(&self) -> &str;
    fn namespace(&self) -> &str;
    fn label(&self, key: &str) -> &str;
    fn annotation(&self, key: &str) -> &str;
    /// The kind of its first owner.
    fn owner(&self) -> Option<&str>;

    /// `NAMESPACE/NAME`, or the name of an object without a namespace.
    fn key(&self) -> String;
    /// `KIND NAMESPACE/NAME`.
    fn title(&self) -> String;

    /// Whether k3s or kubeadm has made it.
    fn is_bundled(&self) -> bool;
    /// Whether k3s has made it, and the user's manifests define it too.
    fn is_taken_over(&self) -> bool;
}

impl Metadata for Value {
    fn name(&self) -> &str {
        self["metadata"]["name"].str()
    }

    fn namespace(&self) -> &str {
        self["metadata"]["namespace"].str()
    }

    fn label(&self, key: &str) -> &str {
        self["metadata"]["labels"][key].str()
    }

    fn annotation(&self, key: &str) -> &str {
        self["metadata"]["annotations"][key].str()
    }

    fn owner(&self) -> Option<&str> {
        self["metadata"]["ownerReferences"][0]["kind"].as_str()
    }

    fn key(&self) -> String {
        let separator = if self.namespace().is_empty() { "" } else { "/" };
        format!("{}{separator}{}", self.namespace(), self.name())
    }

    fn title(&self) -> String {
        format!("{} {}", self["kind"].str(), self.key())
    }

    fn is_taken_over(&self) -> bool {
        let has = |key: &&str| !self.label(key).is_empty() || !self.annotation(key).is_empty();

        ADD_ONS.contains(&self.annotation("objectset.rio.cattle.io/owner-name"))
            && (self[WAS_APPLIED] == true || MANAGERS.iter().any(has))
    }

    fn is_bundled(&self) -> bool {
        const OF_KUBEADM: [&str; 5] =
            ["coredns", "kube-dns", "kube-proxy", "kubeadm-config", "kubelet-config"];

        ADD_ONS.contains(&self.annotation("objectset.rio.cattle.io/owner-name"))
            || !self.label("svccontroller.k3s.cattle.io/svcname").is_empty()
            || self.namespace() == "kube-system" && OF_KUBEADM.contains(&self.name())
            || self.namespace() == "kube-public" && self.name() == "cluster-info"
    }
}

/// The address at which the other nodes reach it, or else its name.
pub(crate) fn address(node: &Value) -> &str {
    let internal = node["status"]["addresses"].items().iter().find(|address| address["type"] == "InternalIP");
    // A node writes its own status, and Kubernetes accepts any text there, such as an option of ssh.
    let address = internal.map(|address| address["address"].str());
    address.filter(|text| text.parse::<std::net::IpAddr>().is_ok()).unwrap_or(node.name())
}
