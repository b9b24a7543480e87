//! Claims that must be bound, and volumes that only some nodes reach.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::volume;
use client::{Key, Object};
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, TopologySelectorLabelRequirement,
};
use k8s_openapi::api::storage::v1::StorageClass;

use crate::cache::Snapshot;
use crate::framework::{Cycle, Event, Plugin, Verdict};
use crate::node::PodInfo;

/// Leaves out nodes that cannot reach the pod's volumes, or have none for a claim whose class waits for
/// its first consumer.
pub(crate) struct VolumeBinding;

/// How a claim that waited for its first consumer gets a volume.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    pub(crate) claim: Arc<PersistentVolumeClaim>,
    /// `None` if one is to be provisioned.
    pub(crate) volume: Option<Arc<PersistentVolume>>,
    pub(crate) node: String,
}

/// Chooses volumes for the pod's unbound claims; `None` if they have changed since the node was chosen.
pub(crate) fn reserve(pod: &PodInfo, snapshot: &Snapshot, node: &Node) -> Option<Vec<Reservation>> {
    Needs::of(pod, snapshot).ok()?.on(node).ok()
}

/// The claims a pod uses, ephemeral ones by the name they get.
pub(crate) fn claims(pod: &PodInfo) -> BTreeSet<Key> {
    let volumes = pod.pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    let names =
        volumes.iter().filter_map(|volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
            (Some(claim), _) => Some(claim.claim_name.clone()),
            (None, Some(_)) => Some(format!("{}-{}", pod.key.name, volume.name)),
            _ => None,
        });
    names.map(|name| Key::new(pod.key.namespace.as_str(), name)).collect()
}

/// Whether the claim has its volume.
pub(crate) fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    let annotated = claim
        .metadata
        .annotations
        .as_ref()
        .is_some_and(|notes| notes.contains_key("pv.kubernetes.io/bind-completed"));
    annotated && volume_name(claim).is_some()
}

/// The volume that the claim has or asks for.
pub(crate) fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        "VolumeBinding"
    }

    fn woken_by(&self) -> &'static [Event] {
        // A pod that goes gives up its reservations.
        &[Event::Volume, Event::Node, Event::PodGone]
    }

    fn begin<'a>(&self, pod: &'a PodInfo, snapshot: &'a Snapshot) -> Result<Cycle<'a>, String> {
        let needs = Needs::of(pod, snapshot)?;
        if needs.bound.is_empty() && needs.waiting.is_empty() {
            return Ok(Cycle::default());
        }
        Ok(Cycle::filter(move |node| needs.on(&node.node).map_or_else(Verdict::never, |_| Verdict::Fits)))
    }
}

/// The claims of one pod.
struct Needs {
    /// The volumes of those that are bound; `None` for one that does not exist.
    bound: Vec<Option<Arc<PersistentVolume>>>,
    waiting: Vec<Waiting>,
}

impl Needs {
    fn of(pod: &PodInfo, snapshot: &Snapshot) -> Result<Self, String> {
        let (mut bound, mut waiting) = (Vec::new(), Vec::new());
        for key in claims(pod) {
            let claim = snapshot.volumes.claim(&key)?;
            if claim.is_terminating() {
                return Err(format!("persistentvolumeclaim \"{}\" is being deleted", key.name));
            }
            if is_ephemeral(pod, &key) && claim.controller().is_none_or(|owner| owner.uid != pod.pod.uid()) {
                return Err(format!("PVC {key} was not created for pod {} (pod is not owner)", pod.key));
            }
            match (volume_name(&claim), delaying_class(&claim, snapshot)) {
                (Some(name), _) if is_bound(&claim) => {
                    bound.push(snapshot.volumes.volumes.get(&Key::new("", name)))
                }
                (None, Some(class)) => waiting.push(Waiting::new(claim, class, snapshot)),
                _ => return Err("pod has unbound immediate PersistentVolumeClaims".to_owned()),
            }
        }
        // A claim with few volumes to choose from must not lose them to one with many.
        waiting.sort_by_key(|claim| claim.candidates.len());
        Ok(Self { bound, waiting })
    }

    fn on(&self, node: &Node) -> Result<Vec<Reservation>, &'static str> {
        for volume in &self.bound {
            let volume = volume
                .as_ref()
                .ok_or("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)")?;
            if !volume::is_reached(volume, node) {
                return Err("node(s) didn't match PersistentVolume's node affinity");
            }
        }
        let mut taken = BTreeSet::new();
        let all: Option<_> = self.waiting.iter().map(|claim| claim.reserve(node, &mut taken)).collect();
        all.ok_or("node(s) didn't find available persistent volumes to bind")
    }
}

fn is_ephemeral(pod: &PodInfo, claim: &Key) -> bool {
    let mut volumes = pod.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .any(|volume| volume.ephemeral.is_some() && claim.name == format!("{}-{}", pod.key.name, volume.name))
}

/// A claim that gets its volume once a node is chosen.
struct Waiting {
    claim: Arc<PersistentVolumeClaim>,
    /// The class that may provision a volume; `None` once one is set aside for the claim.
    class: Option<Arc<StorageClass>>,
    /// Volumes that are there and would do.
    candidates: Vec<Arc<PersistentVolume>>,
    /// The node for which provisioning has begun.
    selected: Option<String>,
}

impl Waiting {
    fn new(claim: Arc<PersistentVolumeClaim>, class: Arc<StorageClass>, snapshot: &Snapshot) -> Self {
        let reservations = || snapshot.reservations.values().flatten();
        // Made for another pod that uses the same claim.
        let own = reservations().find(|one| one.claim.key() == claim.key() && one.claim.uid() == claim.uid());
        let selected = volume::selected_node(&claim)
            .filter(|_| class.provisioner != volume::NO_PROVISIONER)
            .or(own.filter(|own| own.volume.is_none()).map(|own| own.node.as_str()))
            .map(str::to_owned);
        let reserved: BTreeSet<_> =
            reservations().filter_map(|one| Some(one.volume.as_ref()?.name())).collect();
        let is_set_aside = |volume: &PersistentVolume| {
            let chosen = own.and_then(|own| own.volume.as_ref());
            volume::is_meant_for(volume, &claim)
                || chosen.is_some_and(|chosen| chosen.name() == volume.name())
        };
        let volumes = snapshot.volumes.volumes.list();
        let mut candidates: Vec<_> = volume::candidates(&claim, &volumes).into_iter().cloned().collect();
        if let Some(volume) = candidates.iter().find(|volume| is_set_aside(volume)) {
            return Self { claim, class: None, candidates: vec![volume.clone()], selected: None };
        }
        candidates.retain(|volume| selected.is_none() && !reserved.contains(volume.name()));
        Self { claim, class: Some(class), candidates, selected }
    }

    /// A volume that the node reaches and that is not `taken`, else a new one if it can be made for the node.
    fn reserve<'a>(&'a self, node: &Node, taken: &mut BTreeSet<&'a str>) -> Option<Reservation> {
        let mut near = self.candidates.iter().filter(|volume| volume::is_reached(volume, node));
        let volume = near.find(|volume| taken.insert(volume.name())).cloned();
        let can_provision = self.selected.as_ref().is_none_or(|selected| selected == node.name())
            && self.class.as_ref().is_some_and(|class| can_provide(class, node));
        (volume.is_some() || can_provision).then(|| Reservation {
            claim: self.claim.clone(),
            volume,
            node: node.name().to_owned(),
        })
    }
}

/// Whether the class makes volumes that the node reaches.
fn can_provide(class: &StorageClass, node: &Node) -> bool {
    let labels = node.metadata.labels.as_ref();
    let is_met = |wanted: &TopologySelectorLabelRequirement| {
        labels.and_then(|labels| labels.get(&wanted.key)).is_some_and(|value| wanted.values.contains(value))
    };
    let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
    let mut expressions = topologies.iter().map(|term| term.match_label_expressions.as_deref());
    class.provisioner != volume::NO_PROVISIONER
        && (topologies.is_empty() || expressions.any(|all| all.unwrap_or_default().iter().all(is_met)))
}

/// The claim's class, if that waits for its first consumer.
fn delaying_class(claim: &PersistentVolumeClaim, snapshot: &Snapshot) -> Option<Arc<StorageClass>> {
    let class = snapshot.volumes.classes.get(&Key::new("", volume::class(claim)?))?;
    (class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")).then_some(class)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{node, pod_with, snapshot};
    use client::Cache;
    use serde_json::json;

    #[test]
    fn a_claim_for_a_local_volume_goes_where_one_is_free() {
        let mut cluster = snapshot([node("bare", json!({})), node("disk", json!({}))]);
        let claim = json!({"metadata": {"name": "data", "namespace": "default"}, "spec": {"storageClassName": "local"}});
        let on_disk = json!({"key": "metadata.name", "operator": "In", "values": ["disk"]});
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchFields": [on_disk]}]}});
        let volume = json!({"metadata": {"name": "v"}, "spec": {
            "capacity": {"storage": "1Gi"}, "storageClassName": "local", "nodeAffinity": affinity}});
        let class = |provisioner: &str| {
            let class = json!({"metadata": {"name": "local"}, "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"});
            Cache::of([serde_json::from_value(class).unwrap()])
        };
        cluster.volumes.claims = Cache::of([serde_json::from_value(claim).unwrap()]);
        cluster.volumes.volumes = Cache::of([serde_json::from_value(volume).unwrap()]);
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        let pod = pod_with("p", json!({}), json!({"containers": [], "volumes": volumes}));
        for (provisioner, expected) in [(volume::NO_PROVISIONER, [false, true]), ("csi", [true, true])] {
            cluster.volumes.classes = class(provisioner);
            let filter = VolumeBinding.begin(&pod, &cluster).unwrap().filter.unwrap();
            let fits: Vec<_> = cluster.nodes.iter().map(|node| filter(node) == Verdict::Fits).collect();
            assert_eq!(fits, expected, "{provisioner}");
        }
    }
}
