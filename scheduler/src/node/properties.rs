//! What the scheduler keeps of a Node object.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use client::projection::RawField;
use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::Deserialize;

use super::features::FeatureSet;
use super::usage::Resources;
use super::wire;
use super::{LabelSet, digest};

/// A node without its pods.
#[derive(Debug, Default)]
pub(crate) struct NodeProperties {
    pub(crate) name: Arc<str>,
    pub(crate) labels: LabelSet,
    pub(crate) taints: Vec<Taint>,
    pub(crate) is_cordoned: bool,
    pub(crate) features: FeatureSet,
    pub(crate) allocatable: Resources,
    pub(crate) allowed_pods: usize,
    /// The TCP ports of the built-in ingress, each with the namespaces whose pods may have it nevertheless.
    pub(crate) ingress_ports: BTreeMap<i32, Vec<String>>,
    /// The digest of each image name, with the image's bytes, sorted.
    pub(crate) images: Vec<(u64, i64)>,
    /// The name of the CSINode that states the node's drivers. An autoscaler's template has that of its model, or none.
    pub(crate) csi_node: Option<Arc<str>>,
    /// Empty unless the autoscaler runs, or an extender takes whole nodes.
    json: Box<[u8]>,
    object: OnceLock<Arc<Node>>,
}

#[derive(Default, Deserialize)]
#[serde(default, bound(deserialize = "'de: 'a"))]
struct Projection<'a> {
    metadata: Metadata<'a>,
    spec: Spec,
    status: Status<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Metadata<'a> {
    name: String,
    labels: Option<LabelSet>,
    annotations: Option<Annotations>,
    managed_fields: RawField<'a>,
}

#[derive(Deserialize)]
struct Annotations {
    #[serde(rename = "windlass.dev/ingress-ports")]
    ingress_ports: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    taints: Option<Vec<Taint>>,
    unschedulable: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Status<'a> {
    declared_features: Option<Vec<String>>,
    allocatable: Option<BTreeMap<String, Quantity>>,
    images: Option<Vec<Image<'a>>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Image<'a> {
    names: Option<Vec<Name<'a>>>,
    size_bytes: Option<i64>,
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl NodeProperties {
    /// Converts a decoded node.
    pub(crate) fn new(node: Arc<Node>) -> Self {
        let json = api::decode::to_vec(&*node);
        Self { object: node.into(), ..Self::decode(&json, false).expect("a Node's own JSON can be read") }
    }

    /// A placeholder for a node that pods name but that does not exist.
    pub(crate) fn absent(name: &str) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Reads a Node's JSON.
    pub(crate) fn decode(json: &[u8], keeps_json: bool) -> serde_json::Result<Self> {
        let Projection { metadata, spec, status } = serde_json::from_slice(json)?;
        let amounts = api::pod::parsed(status.allocatable.as_ref());
        let mut images = Vec::new();
        for Image { names, size_bytes } in status.images.iter().flatten() {
            images.extend(
                names.iter().flatten().map(|name| (digest(&*name.0), size_bytes.unwrap_or(0).max(0))),
            );
        }
        images.sort_unstable();
        images.dedup_by_key(|(name, _)| *name);
        images.shrink_to_fit();

        let ingress_ports =
            metadata.annotations.and_then(|all| serde_json::from_str(&all.ingress_ports?).ok());
        let name: Arc<str> = metadata.name.into();
        Ok(Self {
            csi_node: Some(name.clone()),
            ingress_ports: ingress_ports.unwrap_or_default(),
            name,
            labels: metadata.labels.unwrap_or_default(),
            taints: spec.taints.unwrap_or_default(),
            is_cordoned: spec.unschedulable == Some(true),
            features: FeatureSet::declared(&status.declared_features.unwrap_or_default()),
            allocatable: Resources::from_amounts(&amounts),
            allowed_pods: amounts.get("pods").map_or(0, |pods| usize::try_from(pods.value()).unwrap_or(0)),
            images,
            json: if keeps_json { wire::without(json, metadata.managed_fields) } else { Box::default() },
            object: OnceLock::new(),
        })
    }

    /// The whole Node, decoded on first use; an empty one unless its JSON is kept.
    pub(crate) fn object(&self) -> &Arc<Node> {
        self.object.get_or_init(|| Arc::new(client::decode(&self.json).unwrap_or_default()))
    }

    pub(crate) fn json(&self) -> &[u8] {
        &self.json
    }

    /// Whether no filter can tell the two apart.
    pub(crate) fn filters_as(&self, other: &Self) -> bool {
        (&self.labels, &self.taints, self.is_cordoned) == (&other.labels, &other.taints, other.is_cordoned)
            && (&self.allocatable, self.allowed_pods) == (&other.allocatable, other.allowed_pods)
            && self.features == other.features
            && self.ingress_ports == other.ingress_ports
    }
}
