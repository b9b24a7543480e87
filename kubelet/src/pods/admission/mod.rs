//! Pod admission: whether this node runs a pod, with which resources, and which fields it cannot honour. Upstream:
//! `canAdmitPod` and the `PodAdmitHandler`s.

pub(crate) mod preemption;
pub(super) mod size;

mod fields;
mod predicates;
mod resize;

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tokio::sync::Notify;
use tracing::{info, warn};

use super::allocation_manager::ReadNodeError;
use super::{PendingEviction, Shared};
use crate::cri::message::StatusRequest;
use crate::cri::observed::Observed;
use crate::spec::rejection::Rejection;
use crate::spec::{self, is_critical, mirror, sysctls};
use crate::status;
use crate::status::allocation::{Allocation, Unactuated};
use crate::status::eviction::{Eviction, PREEMPTING};

const PREEMPTED: &str = "Preempted in order to admit critical pod";
const RETRY: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a static pod waits for the Node: it may be the API server that would serve it.
const STATIC_POD_WAIT: Duration = Duration::from_secs(2);

/// The admission state of one pod.
#[derive(Default)]
pub(crate) struct Admission {
    /// `None` until the pod is admitted.
    allocation: Option<Allocation>,
    /// The cgroups that a resize has not reached yet.
    pub(crate) unactuated: Unactuated,
    /// An evicted pod skips admission and is only terminated, like a deleted one.
    pub(crate) is_evicted: bool,
    resize: resize::Conditions,
    /// The reason and generation of the last event about a pending resize.
    declined: Option<(&'static str, Option<i64>)>,
    /// The pods that must stop before this one starts.
    victims: Vec<PendingEviction>,
    support: fields::Support,
    warned: HashSet<String>,
}

impl Admission {
    /// Admits the pod on the first call, and reviews changes of its spec on later ones. Returns the pod with
    /// its allocated resources, or the final status of a rejected pod. A pod that has a sandbox is never rejected.
    ///
    /// Waits while the Node or the runtime cannot be read. Cancel-safe.
    pub(crate) async fn review(
        &mut self,
        shared: &Shared,
        pod: &Arc<Pod>,
        observed: &Observed,
        wake: &Arc<Notify>,
    ) -> Result<Arc<Pod>, Box<PodStatus>> {
        if self.allocation.is_none() {
            self.support = fields::Support::detect(shared);
            self.resize = resize::Conditions::published(pod);
            let allocation = if observed.sandboxes.is_empty() {
                self.admit(shared, pod).await.map_err(|rejection| reject(shared, pod, rejection))?
            } else {
                self.adopt(shared, pod, observed)
            };
            self.allocation = Some(allocation);
        }
        self.review_resize(shared, pod, observed, wake).await;
        for message in fields::unsupported(pod, &self.support) {
            if self.warned.insert(message.clone()) {
                shared.events.warning(pod, "UnsupportedField", message);
            }
        }
        Ok(self.shared_allocated(pod))
    }

    /// The pod with its allocated resources in place of the desired ones.
    pub(crate) fn allocated<'a>(&self, pod: &'a Pod) -> Cow<'a, Pod> {
        self.allocation.as_ref().map_or(Cow::Borrowed(pod), |allocation| allocation.apply(pod))
    }

    /// [`Self::allocated`] for a shared pod.
    pub(crate) fn shared_allocated(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        self.allocation.as_ref().map_or_else(|| pod.clone(), |allocation| allocation.apply_shared(pod))
    }

    /// Checkpoints a step of a resize.
    pub(crate) fn save(&self, shared: &Shared, pod: &Pod) {
        if let Some(allocation) = &self.allocation {
            allocation.save(&shared.settings.pod_directory(pod.uid()), &self.unactuated, true);
        }
    }

    async fn admit(&mut self, shared: &Shared, pod: &Arc<Pod>) -> Result<Allocation, Rejection> {
        let directory = shared.settings.pod_directory(pod.uid());
        // A pod that has lost its sandbox keeps its checkpoint, so that a pending resize cannot get it rejected.
        let allocation =
            Allocation::load(&directory).map_or_else(|| Allocation::of(spec::of(pod)), |loaded| loaded.0);
        let published = pod.status.clone().unwrap_or_default();
        if pod.is_terminating() || self.is_evicted || spec::is_terminal_phase(published.phase.as_deref()) {
            return Ok(allocation);
        }
        if shared.node.shutdown.is_in_progress() {
            return Err(Rejection::new("NodeShutdown", "Pod was rejected as the node is shutting down."));
        }
        if published.start_time.is_none() {
            shared.node.pressure.admit(pod)?;
        }
        size::check(pod)?;
        predicates::operating_system(pod)?;
        sysctls::check(spec::of(pod), &shared.settings.allowed_unsafe_sysctls, api::Release::served())?;
        if predicates::needs_strict_groups(spec::of(pod)) {
            let runtime =
                retry(shared, pod, || shared.runtime.status(StatusRequest { verbose: false })).await;
            predicates::strict_groups(&runtime)?;
        }
        if published.start_time.is_none() && !mirror::is_static(pod) {
            shared.allocations.wait_until_restored().await;
        }
        let node = read_node(shared, pod).await;
        if let Some(node) = &node {
            if mirror::is_static(pod) {
                predicates::static_placement(pod, node, shared.settings.labels())?;
            } else {
                predicates::placement(pod, node)?;
            }
        }
        // Extended resources are known from the Node alone.
        let mut allocatable = node.and_then(|node| node.status?.allocatable).unwrap_or_default();
        allocatable.extend(shared.node.allocatable.clone());
        let wanted = api::pod::total(spec::of(pod), api::pod::Side::Limits).into_keys();
        let devices: Vec<_> = wanted.filter(|name| shared.devices.manages(pod, name)).collect();
        // The device manager decides on these, but only preemption can free them for a critical pod.
        allocatable.retain(|name, amount| !devices.contains(name) || (is_critical(pod) && amount.0 != "0"));
        let allocated = allocation.apply_shared(pod);
        let victims = shared.allocations.admit(&allocated, false, &allocatable)?;
        self.preempt(shared, &victims).await;
        shared.devices.admit(&allocated).await?;
        self.support.resources = Some(allocatable.into_keys().chain(devices).collect());
        allocation.save(&directory, &self.unactuated, false);
        Ok(allocation)
    }

    /// Evicts the pods that this one preempts, and waits until they have stopped.
    async fn preempt(&mut self, shared: &Shared, victims: &[Arc<Pod>]) {
        for victim in victims {
            shared.events.warning(victim, PREEMPTING, PREEMPTED);
            let disruption = Some("Pod was preempted by Kubelet to accommodate a critical pod.".to_owned());
            let eviction =
                Eviction { reason: PREEMPTING, message: PREEMPTED.to_owned(), grace: None, disruption };
            self.victims.extend(shared.evictions.order(victim, eviction));
        }
        while let Some(victim) = self.victims.last_mut() {
            if !victim.until(|report| report.status.is_some() && !report.may_run).await {
                warn!("a preempted pod has not stopped in time; the critical pod starts beside it");
            }
            self.victims.pop();
        }
    }

    /// Takes over a pod that an earlier kubelet started.
    fn adopt(&mut self, shared: &Shared, pod: &Arc<Pod>, observed: &Observed) -> Allocation {
        let directory = shared.settings.pod_directory(pod.uid());
        let (allocation, unactuated) = Allocation::load(&directory).unwrap_or_else(|| {
            info!(pod = %pod.key(), "no usable allocation checkpoint; reading the pod's resources from the runtime");
            let found = Allocation::observe(spec::of(pod), observed);
            found.save(&directory, &Unactuated::default(), false);
            (found, Unactuated::default())
        });
        self.unactuated = unactuated;
        if !pod.is_terminating() {
            let counted =
                shared.allocations.admit(&allocation.apply_shared(pod), true, &shared.node.allocatable);
            counted.expect("a running pod keeps its place");
        }
        allocation
    }
}

/// The Node. It is read live if it could get the pod rejected: that is final, so it must not rest on a stale copy.
async fn read_node(shared: &Shared, pod: &Pod) -> Option<Node> {
    let requests = api::pod::total(spec::of(pod), api::pod::Side::Requests);
    if !mirror::is_static(pod)
        && requests.keys().all(|name| shared.node.allocatable.contains_key(name))
        && let Some(watched) = shared.volumes.watched_node()
        && predicates::placement(pod, &watched).is_ok()
    {
        return Some(Node::clone(&watched));
    }
    let read = retry(shared, pod, || async {
        let node = tokio::time::timeout(NODE_TIMEOUT, shared.allocations.node(&shared.node.name)).await;
        node.unwrap_or(Err(ReadNodeError::Timeout))
    });
    if !mirror::is_static(pod) {
        return read.await;
    }
    if spec::of(pod).node_selector.is_none() && spec::of(pod).affinity.is_none() {
        return None;
    }
    tokio::time::timeout(STATIC_POD_WAIT, read).await.unwrap_or_else(|_| {
        warn!(pod = %pod.key(), "starting a static pod without checking its node affinity");
        None
    })
}

async fn retry<T, E: std::error::Error + 'static, F: Future<Output = Result<T, E>>>(
    shared: &Shared,
    pod: &Pod,
    read: impl Fn() -> F,
) -> T {
    let mut logged = false;
    loop {
        match read().await {
            Ok(found) => return found,
            Err(error) if !std::mem::replace(&mut logged, true) => {
                let error = process::error_chain(&error);
                warn!(pod = %pod.key(), error, "cannot admit the pod yet");
                shared.events.warning(pod, "AdmissionDelayed", format!("Cannot admit the pod yet: {error}"));
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn reject(shared: &Shared, pod: &Pod, rejection: Rejection) -> Box<PodStatus> {
    info!(pod = %pod.key(), reason = rejection.reason, "pod rejected");
    shared.events.warning(pod, &rejection.reason, rejection.message.clone());
    // Nothing else is carried over: after a reboot the API may still show ready containers.
    let published = pod.status.clone().unwrap_or_default();
    Box::new(PodStatus {
        phase: Some("Failed".to_owned()),
        reason: Some(rejection.reason),
        message: Some(format!("Pod was rejected: {}", rejection.message)),
        observed_generation: pod.metadata.generation,
        conditions: status::condition(&published, "PodScheduled").map(|scheduled| vec![scheduled.clone()]),
        qos_class: published.qos_class,
        start_time: published.start_time.or(Some(Time(Timestamp::now()))),
        ..PodStatus::default()
    })
}
