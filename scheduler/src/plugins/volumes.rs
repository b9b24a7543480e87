//! The VolumeBinding plugin's Filter, Score and Reserve: bound volumes' node affinity, and volumes for unbound claims.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use api::local_volume::Hold;
use api::quantity::Quantity;
use api::{Gate, volume};
use client::{Key, Object};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, TopologySelectorLabelRequirement};
use k8s_openapi::api::storage::v1::StorageClass;

use super::storage_capacity::{self, AvailableCapacity, Utilization};
use crate::cache::{Cluster, Reservation};
use crate::framework::{ClusterEvent, CycleState, EventContext, Normalization, Plugin, Status};
use crate::node::{NodeInfo, PodInfo};
use crate::profile::Profile;

const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";

/// Claims of a pod that wait for their first consumer. Each is checked against every free volume on every node.
const MAX_UNBOUND_CLAIMS: usize = 256;

/// Filters out nodes that cannot reach the pod's volumes, or have none for a claim whose class waits for
/// its first consumer. Scores nodes by the share of their storage that such claims would take.
pub(crate) struct VolumeBinding {
    /// `None` if the gate StorageCapacityScoring is off.
    shape: Option<Vec<(i64, i64)>>,
}

impl VolumeBinding {
    pub(crate) fn new(profile: &Profile) -> Self {
        Self { shape: Gate::StorageCapacityScoring.is_enabled().then(|| profile.storage_shape.clone()) }
    }
}

/// Chooses volumes for the pod's unbound claims; `None` if they have changed since the node was chosen.
pub(crate) fn reserve(pod: &PodInfo, cluster: &Cluster, node: &NodeInfo) -> Option<Vec<Reservation>> {
    PodClaims::of(pod, cluster).ok()?.find_volumes(node).ok()
}

/// Whether the claim has its volume.
pub(crate) fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    let annotated = claim
        .metadata
        .annotations
        .as_ref()
        .is_some_and(|annotations| annotations.contains_key("pv.kubernetes.io/bind-completed"));
    annotated && volume_name(claim).is_some()
}

/// Whether the volume's node affinity admits the node.
pub(crate) fn is_reached(volume: &PersistentVolume, node: &NodeInfo) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    crate::devices::selects(affinity.and_then(|affinity| affinity.required.as_ref()), node)
}

/// The volume that the claim has or asks for.
pub(crate) fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        "VolumeBinding"
    }

    fn events_to_register(&self) -> &'static [ClusterEvent] {
        // A pod that goes gives up its reservations.
        &[ClusterEvent::Volume, ClusterEvent::Node, ClusterEvent::PodRemoved]
    }

    fn should_requeue(&self, _pod: &PodInfo, context: &EventContext<'_>, _cluster: &Cluster) -> bool {
        context.pod.is_none_or(|gone| !gone.claims.is_empty())
    }

    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cluster: &'a Cluster) -> Result<CycleState<'a>, String> {
        let claims = PodClaims::of(pod, cluster)?;
        if claims.bound.is_empty() && claims.unbound.is_empty() {
            return Ok(CycleState::default());
        }
        cluster.volumes.require_limits()?;

        let claims = Rc::new(claims);
        let filtered = claims.clone();
        let cycle = CycleState::filter(move |node| {
            filtered.find_volumes(node).map_or_else(Status::unresolvable, |_| Status::Success)
        });
        let Some(shape) = self.shape.as_deref().filter(|_| !claims.unbound.is_empty()) else {
            return Ok(cycle);
        };
        Ok(cycle.scored(Normalization::Identity, move |node| {
            storage_capacity::score(shape, &claims.utilization(node))
        }))
    }
}

/// The claims of one pod.
struct PodClaims {
    /// The volumes of the bound claims; `None` for one that does not exist.
    bound: Vec<Option<Arc<PersistentVolume>>>,
    unbound: Vec<UnboundClaim>,
}

impl PodClaims {
    fn of(pod: &PodInfo, cluster: &Cluster) -> Result<Self, String> {
        let (mut bound, mut unbound) = (Vec::new(), Vec::new());
        for key in &pod.claims {
            let claim = cluster.volumes.claim(pod, key)?;
            if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost") {
                let (name, volume) = (&key.name, volume_name(&claim).unwrap_or_default());
                return Err(format!(
                    "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
                ));
            }
            if claim.is_terminating() {
                return Err(format!("persistentvolumeclaim \"{}\" is being deleted", key.name));
            }
            if pod.is_ephemeral(key) && claim.controller().is_none_or(|owner| owner.uid != *pod.uid) {
                return Err(format!("PVC {key} was not created for pod {} (pod is not owner)", pod.key));
            }
            match (volume_name(&claim), delaying_class(&claim, cluster)) {
                (Some(name), _) if is_bound(&claim) => {
                    let volume = cluster.volumes.volumes.get(&Key::new("", name));
                    if let Some(hold) = volume.as_deref().and_then(Hold::of) {
                        return Err(format!("persistentvolumeclaim {:?} {hold}", key.name));
                    }
                    bound.push(volume);
                }
                (None, Some(_)) if unbound.len() == MAX_UNBOUND_CLAIMS => {
                    return Err(format!(
                        "the pod has more than {MAX_UNBOUND_CLAIMS} unbound PersistentVolumeClaims"
                    ));
                }
                (None, Some(class)) => unbound.push(UnboundClaim::new(claim, class, cluster)),
                _ => return Err("pod has unbound immediate PersistentVolumeClaims".to_owned()),
            }
        }

        if unbound.len() > 1 {
            // A claim with few volumes to choose from must not lose them to one with many. Ties go as upstream's order.
            let positions = claim_positions(pod);
            unbound.sort_by_cached_key(|UnboundClaim { claim, candidates, .. }| {
                (candidates.len(), requested_size(claim), positions.get(claim.name()).copied())
            });
        }
        Ok(Self { bound, unbound })
    }

    fn find_volumes(&self, node: &NodeInfo) -> Result<Vec<Reservation>, &'static str> {
        for volume in &self.bound {
            let volume = volume
                .as_ref()
                .ok_or("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)")?;
            if !is_reached(volume, node) {
                return Err("node(s) didn't match PersistentVolume's node affinity");
            }
        }
        let mut taken = BTreeSet::new();
        self.unbound.iter().map(|claim| claim.reserve(node, &mut taken)).collect()
    }

    /// By storage class, what the unbound claims would use on the node. New volumes count only if no claim takes one
    /// that exists.
    fn utilization(&self, node: &NodeInfo) -> BTreeMap<&str, Utilization> {
        let reservations = self.find_volumes(node).unwrap_or_default();
        let takes_existing = reservations.iter().any(|reservation| reservation.volume.is_some());

        let mut classes = BTreeMap::<&str, Utilization>::new();
        for (unbound, reservation) in self.unbound.iter().zip(&reservations) {
            let bytes = match &reservation.volume {
                Some(volume) => Some(size(volume).map_or(0, Quantity::value)),
                None if takes_existing => None,
                None => unbound.available.as_ref().and_then(|available| available.free_bytes(node.labels())),
            };
            let Some(bytes) = bytes else { continue };

            let class = classes.entry(volume::class(&unbound.claim).unwrap_or_default()).or_default();
            class.requested =
                class.requested.saturating_add(requested_size(&unbound.claim).map_or(0, Quantity::value));
            // The new volumes of a class share one capacity.
            class.capacity = if takes_existing { class.capacity.saturating_add(bytes) } else { bytes };
        }
        classes
    }
}

/// A claim that gets its volume once a node is chosen.
struct UnboundClaim {
    claim: Arc<PersistentVolumeClaim>,
    /// The class that may provision a volume; `None` once one is set aside for the claim.
    class: Option<Arc<StorageClass>>,
    /// Volumes that are there and would do.
    candidates: Vec<Arc<PersistentVolume>>,
    /// The node for which provisioning has begun.
    selected: Option<String>,
    /// Where the class has capacity for the claim, if its driver publishes that.
    available: Option<AvailableCapacity>,
}

impl UnboundClaim {
    fn new(claim: Arc<PersistentVolumeClaim>, class: Arc<StorageClass>, cluster: &Cluster) -> Self {
        let reservations = || cluster.reservations.values().flatten();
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
            volume::is_bound_to(volume, &claim) || chosen.is_some_and(|chosen| chosen.name() == volume.name())
        };
        let volumes = cluster.volumes.available_for(&claim);
        let mut candidates: Vec<_> = volume::candidates(&claim, &volumes).into_iter().cloned().collect();
        if let Some(volume) = candidates.iter().find(|volume| is_set_aside(volume)) {
            return Self {
                claim,
                class: None,
                candidates: vec![volume.clone()],
                selected: None,
                available: None,
            };
        }
        candidates.retain(|volume| {
            selected.is_none() && !reserved.contains(volume.name()) && has_attributes_class(volume, &claim)
        });
        let available = AvailableCapacity::of(&claim, &class, &cluster.volumes);
        Self { claim, class: Some(class), candidates, selected, available }
    }

    /// A volume that the node reaches and that is not `taken`, else a new one if it can be made for the node.
    fn reserve<'a>(
        &'a self,
        node: &NodeInfo,
        taken: &mut BTreeSet<&'a str>,
    ) -> Result<Reservation, &'static str> {
        let mut near = self.candidates.iter().filter(|volume| is_reached(volume, node));
        let volume = near.find(|volume| taken.insert(volume.name())).cloned();
        let can_provision = self.selected.as_ref().is_none_or(|selected| selected == node.name())
            && self.class.as_ref().is_some_and(|class| can_provide(class, node));
        if volume.is_none() && !can_provision {
            return Err(NO_VOLUME);
        }
        if volume.is_none()
            && self.available.as_ref().is_some_and(|available| !available.includes(node.labels()))
        {
            return Err("node(s) did not have enough free storage");
        }
        Ok(Reservation { claim: self.claim.clone(), volume, node: node.name().to_owned() })
    }
}

/// Where each claim first appears among the pod's volumes.
fn claim_positions(pod: &PodInfo) -> HashMap<String, usize> {
    let volumes = pod.object().spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut positions = HashMap::new();
    for (position, volume) in volumes.enumerate() {
        let name = match (&volume.persistent_volume_claim, &volume.ephemeral) {
            (Some(source), _) => source.claim_name.clone(),
            (None, Some(_)) => format!("{}-{}", pod.key.name, volume.name),
            (None, None) => continue,
        };
        positions.entry(name).or_insert(position);
    }
    positions
}

pub(super) fn requested_size(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    Quantity::parse(&claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0).ok()
}

fn size(volume: &PersistentVolume) -> Option<Quantity> {
    Quantity::parse(&volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?.0).ok()
}

fn has_attributes_class(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let actual = volume.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let requested = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    actual.unwrap_or_default() == requested.unwrap_or_default()
}

/// Whether the class makes volumes that the node reaches.
fn can_provide(class: &StorageClass, node: &NodeInfo) -> bool {
    let is_met = |wanted: &TopologySelectorLabelRequirement| {
        node.labels().get(&wanted.key).is_some_and(|value| wanted.values.contains(value))
    };
    let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
    let mut expressions = topologies.iter().map(|term| term.match_label_expressions.as_deref());
    class.provisioner != volume::NO_PROVISIONER
        && (topologies.is_empty() || expressions.any(|all| all.unwrap_or_default().iter().all(is_met)))
}

/// The claim's class, if that waits for its first consumer.
fn delaying_class(claim: &PersistentVolumeClaim, cluster: &Cluster) -> Option<Arc<StorageClass>> {
    let class = cluster.volumes.classes.get(&Key::new("", volume::class(claim)?))?;
    (class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")).then_some(class)
}
