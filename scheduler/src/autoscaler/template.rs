//! Template nodes: what a group's next node will look like.

use std::sync::Arc;

use client::Object;
use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};
use serde::Deserialize;

use super::pods;
use super::simulation::Simulation;
use super::taints;
use crate::node::{NodeInfo, NodeProperties, PodInfo};

const HOSTNAME: &str = "kubernetes.io/hostname";

/// The part of a DaemonSet that is read.
#[derive(Deserialize)]
pub(super) struct DaemonSet {
    metadata: Names,
    spec: DaemonSetSpec,
}

#[derive(Deserialize)]
struct Names {
    namespace: String,
    name: String,
}

#[derive(Deserialize)]
struct DaemonSetSpec {
    #[serde(deserialize_with = "with_shared_decoder")]
    template: Pod,
}

fn with_shared_decoder<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Pod, D::Error> {
    api::decode::from_value(&Deserialize::deserialize(from)?).map_err(serde::de::Error::custom)
}

impl DaemonSet {
    /// The DaemonSet's pod as the API server would store it.
    pub(super) fn pod(self) -> Arc<PodInfo> {
        let mut pod = self.spec.template;
        (pod.metadata.namespace, pod.metadata.name) =
            (Some(self.metadata.namespace), Some(self.metadata.name));
        let spec = pod.spec.get_or_insert_default();
        let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
        for resources in containers.filter_map(|container| container.resources.as_mut()) {
            for (name, limit) in resources.limits.clone().unwrap_or_default() {
                resources.requests.get_or_insert_default().entry(name).or_insert(limit);
            }
        }
        if spec.host_network == Some(true) {
            let key = Some("node.kubernetes.io/network-unavailable".to_owned());
            let toleration = Toleration { key, operator: Some("Exists".to_owned()), ..Toleration::default() };
            spec.tolerations.get_or_insert_default().push(toleration);
        }
        Arc::new(PodInfo::new(Arc::new(pod)))
    }
}

/// A copy of the node under another name, without its temporary state.
pub(super) fn sibling(node: &Node, name: &str) -> Node {
    let mut sibling = node.clone();
    sibling.metadata.name = Some(name.to_owned());
    if let Some(annotations) = &mut sibling.metadata.annotations {
        // The ingress runs on named nodes only.
        annotations.remove(defaults::key::INGRESS_PORTS);
    }
    let labels = sibling.metadata.labels.get_or_insert_default();
    // CSI drivers of local storage have topology labels of their own with the node's name.
    labels
        .values_mut()
        .filter(|value| !value.is_empty() && *value == node.name())
        .for_each(|value| name.clone_into(value));
    labels.insert(HOSTNAME.to_owned(), name.to_owned());
    let spec = sibling.spec.get_or_insert_default();
    spec.unschedulable = None;
    spec.taints.get_or_insert_default().retain(|taint: &Taint| !taints::is_temporary(taint));
    let status = sibling.status.get_or_insert_default();
    status.images = None;
    if status.allocatable.is_none() {
        status.allocatable.clone_from(&status.capacity);
    }
    sibling
}

/// Adds a node like `model`, with its static pods and with those of the `daemons` that fit.
pub(super) fn add_node(simulation: &mut Simulation<'_>, model: &NodeInfo, daemons: &[Arc<PodInfo>]) {
    let index = simulation.len();
    // No real node has a name with a space.
    let mut properties = NodeProperties::new(Arc::new(sibling(model.object(), &format!("template {index}"))));
    // Without a node to go by, the new one is assumed to get every CSI driver.
    let cluster = &simulation.snapshot;
    let has_known_drivers = cluster.volumes.scales_limits && cluster.node(model.name()).is_some();
    properties.csi_node = has_known_drivers.then(|| model.properties.name.clone());

    let mut node = NodeInfo::of(properties);
    model.pods.iter().filter(|pod| pods::is_mirror(pod.object())).for_each(|pod| node.add(pod.clone()));
    simulation.add(node);
    for daemon in daemons {
        // An error means that the DaemonSet does not run there.
        let _ = simulation.place(daemon, index);
    }
}
