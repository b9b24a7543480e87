//! The DynamicResources plugin's Filter, Score and Reserve: nodes that reach the devices of allocated claims, and
//! have devices for the others.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use client::{Key, Object};
use k8s_openapi::api::core::v1::{ContainerExtendedResourceRequest, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;

use crate::cache::Cluster;
use crate::devices::{
    self, Devices, Failure, PendingClaim, Reservation, Solution, StepCounter, allocation_of, consumers,
    extended,
};
use crate::framework::{
    ClusterEvent, CycleState, DYNAMIC_RESOURCES as NAME, Diagnosis, Normalization, Plugin, Status,
};
use crate::node::{NodeInfo, PodInfo};

/// The most entries of a claim's `reservedFor`.
const MAX_CONSUMERS: usize = 256;
/// Bytes of CEL in the claims of a pod that have no devices yet; all of it is compiled for an attempt.
const MAX_SELECTOR_BYTES: usize = 256 << 10;
const CLAIM_UNAVAILABLE: &str = "resourceclaim not available on the node";
const STALE_EXTENDED_CLAIM: &str = "cannot schedule extended resource claim";

/// Filters out nodes where a claim of the pod cannot have devices, and prefers those that satisfy earlier
/// entries of `firstAvailable`.
pub(crate) struct DynamicResources;

/// What must be stored before a pod is bound.
#[derive(Clone, Debug, Default)]
pub(crate) struct Plan {
    pub(crate) claims: Vec<Reservation>,
    /// The request mappings for the pod's status, if one of the claims is for its extended resources.
    pub(crate) mappings: Vec<ContainerExtendedResourceRequest>,
}

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        NAME
    }

    fn events_to_register(&self) -> &'static [ClusterEvent] {
        &[ClusterEvent::Device, ClusterEvent::DeviceClass, ClusterEvent::Node]
    }

    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cluster: &'a Cluster) -> Result<CycleState<'a>, String> {
        let Some(pod_claims) = PodClaims::of(pod, &cluster.devices)? else {
            return Ok(CycleState::default());
        };
        let scores = std::rc::Rc::new(RefCell::new(HashMap::new()));
        let effort = StepCounter::default();
        let (noted, known) = (scores.clone(), RefCell::new(HashMap::new()));
        let cycle = CycleState::filter(move |node| {
            let search = || pod_claims.search(node, &effort).map(|solution| solution.score);
            let score = pod_claims.admits(node).and_then(|()| {
                // Nodes that have the same network-attached devices and no others share one search.
                let slices = cluster.devices.inventory.read().common_slices(node);
                let Some(slices) = slices else { return search() };
                known
                    .borrow_mut()
                    .entry((slices, pod_claims.extended_on(node)))
                    .or_insert_with(search)
                    .clone()
            });
            match score {
                Ok(score) => {
                    noted.borrow_mut().insert(node.name().to_owned(), score);
                    Status::Success
                }
                Err(Failure::Unschedulable(why)) => Status::unresolvable(why),
                Err(Failure::Error(why)) => Status::Error(why),
            }
        });
        Ok(cycle.scored(Normalization::HigherIsBetter, move |node| {
            scores.borrow().get(node.name()).copied().unwrap_or(0)
        }))
    }
}

/// Chooses devices for the pod's claims; `None` if they have changed since the node was chosen.
pub(crate) fn reserve(pod: &PodInfo, devices: &Devices, node: &NodeInfo) -> Option<Plan> {
    let Some(pod_claims) = PodClaims::of(pod, devices).ok()? else {
        // Without a class, only the node's own count can provide an extended resource.
        let mut requested = pod.usage.requests.extended.iter().filter(|(_, amount)| **amount > 0);
        return requested.all(|(name, _)| extended::is_advertised(name, node)).then(Plan::default);
    };
    pod_claims.admits(node).ok()?;
    let solution = pod_claims.search(node, &StepCounter::default()).ok()?;
    let (generated, mappings) = pod_claims.generate(node).unzip();
    let pending = pod_claims.pending.iter().map(|wanted| wanted.claim.clone()).chain(generated);
    let new = pending.zip(solution.allocations);
    let new = new.map(|(claim, allocation)| Reservation { claim, allocation: Some(Arc::new(allocation)) });
    let old = pod_claims.allocated.iter().map(|claim| Reservation { claim: claim.clone(), allocation: None });
    Some(Plan { claims: old.chain(new).collect(), mappings: mappings.unwrap_or_default() })
}

/// Whether the pod has a claim, or needs one for an extended resource.
pub(crate) fn applies(pod: &PodInfo, devices: &Devices) -> bool {
    !matches!(PodClaims::of(pod, devices), Ok(None))
}

/// A claim that no other pod uses and whose devices keep the pod from a node that would otherwise do.
pub(crate) fn blocking_claim(
    pod: &PodInfo,
    cluster: &Cluster,
    diagnosis: &Diagnosis,
) -> Option<Arc<ResourceClaim>> {
    if !diagnosis.reasons.contains_key(CLAIM_UNAVAILABLE)
        && !diagnosis.reasons.contains_key(STALE_EXTENDED_CLAIM)
    {
        return None;
    }
    let pod_claims = PodClaims::of(pod, &cluster.devices).ok()??;
    let is_own = |claim: &Arc<ResourceClaim>| consumers(claim).iter().all(|user| user.uid == *pod.uid);
    let confines = |claim: &ResourceClaim| cluster.nodes.iter().any(|node| !is_reached(claim, node));
    pod_claims
        .leftover
        .or_else(|| pod_claims.allocated.into_iter().find(|claim| is_own(claim) && confines(claim)))
}

/// Whether the claim controller has dealt with every claim template of the pod.
pub(crate) fn has_claim_names(pod: &PodInfo) -> bool {
    !pod.signature().has_resource_claims || claim_names(pod.object()).all(|name| name.is_some())
}

/// Whether the pod's spec or status names the claim.
pub(crate) fn names_claim(pod: &PodInfo, claim: &Key) -> bool {
    if !pod.signature().has_resource_claims || pod.key.namespace != claim.namespace {
        return false;
    }

    let Pod { spec, status, .. } = &**pod.object();
    let given = spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    let created = status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
    let names = given.map(|entry| &entry.resource_claim_name);
    names.chain(created.map(|entry| &entry.resource_claim_name)).flatten().any(|name| *name == claim.name)
}

/// For each claim of the pod: `None` until it is created, then its name, if one was needed, and whether
/// it was made from a template.
fn claim_names(pod: &Pod) -> impl Iterator<Item = Option<(Option<&str>, bool)>> {
    let statuses = pod.status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
    let statuses: HashMap<_, _> = statuses.map(|status| (&status.name, status)).collect();
    pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten()).map(move |claim| {
        if let Some(name) = &claim.resource_claim_name {
            return Some((Some(name.as_str()), false));
        }
        Some((statuses.get(&claim.name).copied()?.resource_claim_name.as_deref(), true))
    })
}

fn is_reached(claim: &ResourceClaim, node: &NodeInfo) -> bool {
    devices::selects(allocation_of(claim).and_then(|allocation| allocation.node_selector.as_ref()), node)
}

/// The claims of one pod.
struct PodClaims<'a> {
    pod: &'a PodInfo,
    devices: &'a Devices,
    allocated: Vec<Arc<ResourceClaim>>,
    pending: Vec<PendingClaim>,
    extended: extended::Classes<'a>,
    /// The claim for extended resources that an earlier attempt created.
    leftover: Option<Arc<ResourceClaim>>,
}

impl<'a> PodClaims<'a> {
    /// `None` for a pod without claims.
    fn of(pod: &'a PodInfo, devices: &'a Devices) -> Result<Option<Self>, String> {
        let extended = extended::classes(pod, devices);
        if extended.is_empty() && !pod.signature().has_resource_claims {
            return Ok(None);
        }
        let (claims, leftover) = find_claims(pod, devices, !extended.is_empty())?;
        let (allocated, pending): (Vec<_>, Vec<_>) =
            claims.into_iter().partition(|claim| allocation_of(claim).is_some());
        let is_full = |claim: &Arc<ResourceClaim>| {
            consumers(claim).iter().filter(|user| user.uid != *pod.uid).count() >= MAX_CONSUMERS
        };
        if allocated.iter().any(is_full) {
            return Err("resourceclaim in use".to_owned());
        }
        if pending.iter().map(|claim| devices::selector_bytes(claim)).sum::<usize>() > MAX_SELECTOR_BYTES {
            return Err(format!(
                "the selectors of the pod's resource claims exceed {MAX_SELECTOR_BYTES} bytes"
            ));
        }
        let pending =
            pending.into_iter().map(|claim| PendingClaim::new(claim, devices)).collect::<Result<_, _>>()?;
        Ok(Some(Self { pod, devices, allocated, pending, extended, leftover }))
    }

    fn admits(&self, node: &NodeInfo) -> Result<(), Failure> {
        if self.leftover.is_some() {
            return Err(Failure::Unschedulable(STALE_EXTENDED_CLAIM.to_owned()));
        }
        if !self.allocated.iter().all(|claim| is_reached(claim, node)) {
            return Err(Failure::Unschedulable(CLAIM_UNAVAILABLE.to_owned()));
        }
        Ok(())
    }

    fn extended_on(&self, node: &NodeInfo) -> extended::Classes<'a> {
        let mut classes = self.extended.clone();
        classes.retain(|resource, _| !extended::is_advertised(resource, node));
        classes
    }

    /// The claim for those extended resources that the node does not advertise.
    fn generate(
        &self,
        node: &NodeInfo,
    ) -> Option<(Arc<ResourceClaim>, Vec<ContainerExtendedResourceRequest>)> {
        let classes = Some(self.extended_on(node)).filter(|classes| !classes.is_empty())?;
        let (claim, mappings) = extended::claim(self.pod.object(), &classes);
        Some((Arc::new(claim), mappings))
    }

    /// Devices for the waiting claims, then for the generated one.
    fn search(&self, node: &NodeInfo, effort: &StepCounter) -> Result<Solution, Failure> {
        let generated = self.generate(node).map(|(claim, _)| PendingClaim::new(claim, self.devices));
        let generated = generated.transpose().map_err(Failure::Unschedulable)?;
        let claims: Vec<_> = self.pending.iter().chain(&generated).collect();
        if claims.is_empty() {
            return Ok(Solution { allocations: Vec::new(), score: 0 });
        }
        devices::allocate(&claims, &self.devices.inventory.read(), node, effort)
    }
}

type Found = (Vec<Arc<ResourceClaim>>, Option<Arc<ResourceClaim>>);

/// The claims that the pod names, once each, and the one that was generated for it.
fn find_claims(pod: &PodInfo, devices: &Devices, is_extended: bool) -> Result<Found, String> {
    let inventory = devices.inventory.read();
    let in_flight = |key: &Key| format!("resource claim {key} is in the process of being allocated");
    let foreign =
        |key: &Key| format!("ResourceClaim {key} was not created for Pod {} (Pod is not owner)", pod.key);
    let mut claims = Vec::new();
    for name in claim_names(pod.object()) {
        let named = name.ok_or_else(|| format!("pod \"{}\": ResourceClaim not created yet", pod.key))?;
        let (Some(name), is_from_template) = named else { continue };
        let key = Key::new(pod.key.namespace.as_str(), name);
        let claim = inventory.claim(&key).ok_or_else(|| format!("could not find ResourceClaim \"{key}\""))?;
        if claim.is_terminating() {
            return Err(format!("resourceclaim \"{name}\" is being deleted"));
        }
        if is_from_template && !devices::is_owned_by(claim, &**pod.object()) {
            return Err(foreign(&key));
        }
        if allocation_of(claim).is_none() && inventory.is_in_flight(&key) {
            return Err(in_flight(&key));
        }
        if !claims.iter().any(|known| Arc::ptr_eq(known, claim)) {
            claims.push(claim.clone());
        }
    }
    if !is_extended {
        return Ok((claims, None));
    }
    let key = extended::claim_key(pod.object());
    match inventory.claim(&key) {
        _ if inventory.is_in_flight(&key) => Err(in_flight(&key)),
        Some(claim) if !devices::is_owned_by(claim, &**pod.object()) => Err(foreign(&key)),
        leftover => Ok((claims, leftover.cloned())),
    }
}
