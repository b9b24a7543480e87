//! Pod admission: whether this node runs a pod, with which resources, and what it cannot honour.

pub(crate) mod sysctls;

mod allocation;
mod fields;
mod predicates;

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use client::Object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tracing::{info, warn};

use crate::cri::message::StatusRequest;
use crate::pods::observed::Observed;
use crate::pods::{Shared, spec};
use crate::{static_pods, status};
use allocation::Allocation;

/// Condition of a pod whose spec asks for other resources than it has (KEP-1287).
pub(crate) const RESIZE_PENDING: &str = "PodResizePending";
const NO_RESIZE: &str = "this node cannot resize a started pod; recreate the pod to change its resources";
const RETRY: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a static pod waits for the Node: it may be the API server that would serve it.
const STATIC_POD_WAIT: Duration = Duration::from_secs(2);

/// Why the node does not run a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    /// As `OutOfcpu`.
    pub(crate) reason: String,
    /// The details.
    pub(crate) message: String,
}

impl Rejection {
    /// A rejection with the reason that `status.reason` and the event will show.
    pub(crate) fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self { reason: reason.into(), message: message.into() }
    }
}

/// The admission state of one pod.
#[derive(Default)]
pub(crate) struct Admission {
    /// `None` until the pod is admitted.
    allocation: Option<Allocation>,
    resize_pending: Option<PodCondition>,
    support: fields::Support,
    warned: HashSet<String>,
}

impl Admission {
    /// Admits the pod on the first call, and reviews changes of its spec on later ones. Returns the pod with
    /// the resources in force, or the final status of a rejected pod. A pod that has a sandbox is never rejected.
    ///
    /// Waits while the Node or the runtime cannot be read. Cancel-safe.
    pub(crate) async fn review(
        &mut self,
        shared: &Shared,
        pod: &Arc<Pod>,
        observed: &Observed,
    ) -> Result<Arc<Pod>, Box<PodStatus>> {
        if self.allocation.is_none() {
            self.support = fields::Support::detect(&shared.settings);
            let allocation = if observed.sandboxes.is_empty() {
                self.admit(shared, pod).await.map_err(|rejection| reject(shared, pod, rejection))?
            } else {
                adopt(shared, pod, observed).await
            };
            self.allocation = Some(allocation);
        }
        self.review_resize(shared, pod, observed);
        for message in fields::unsupported(pod, &self.support) {
            if self.warned.insert(message.clone()) {
                shared.events.warning(pod, "UnsupportedField", message);
            }
        }
        Ok(match self.allocated(pod) {
            Cow::Borrowed(_) => pod.clone(),
            Cow::Owned(allocated) => Arc::new(allocated),
        })
    }

    /// The pod with the resources in force in place of the desired ones.
    pub(crate) fn allocated<'a>(&self, pod: &'a Pod) -> Cow<'a, Pod> {
        self.allocation.as_ref().map_or(Cow::Borrowed(pod), |allocation| allocation.apply(pod))
    }

    /// Gives the status the [`RESIZE_PENDING`] condition exactly if a resize is pending.
    pub(crate) fn add_condition(&self, status: &mut PodStatus) {
        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|condition| condition.type_ != RESIZE_PENDING);
        conditions.extend(self.resize_pending.clone());
    }

    async fn admit(&mut self, shared: &Shared, pod: &Arc<Pod>) -> Result<Allocation, Rejection> {
        let directory = shared.settings.pod_folder(pod.uid());
        let allocation = Allocation::to_admit(spec::of(pod), &directory);
        let published = pod.status.clone().unwrap_or_default();
        if pod.is_terminating() || status::is_final(published.phase.as_deref()) {
            return Ok(allocation);
        }
        if shared.node.shutdown.has_begun() {
            return Err(Rejection::new("NodeShutdown", "Pod was rejected as the node is shutting down."));
        }
        predicates::operating_system(pod)?;
        sysctls::check(spec::of(pod), &shared.settings.allowed_unsafe_sysctls)?;
        if predicates::needs_strict_groups(spec::of(pod)) {
            let runtime =
                retry(shared, pod, || shared.runtime.status(StatusRequest { verbose: false })).await;
            predicates::strict_groups(&runtime)?;
        }
        if published.start_time.is_none() && !static_pods::is_static(pod) {
            shared.ledger.restored().await;
        }
        let node = read_node(shared, pod).await;
        if let Some(node) = &node {
            if static_pods::is_static(pod) {
                predicates::static_placement(pod, node, shared.settings.labels())?;
            } else {
                predicates::placement(pod, node)?;
            }
        }
        // Extended resources are known from the Node alone.
        let mut allocatable = node.and_then(|node| node.status?.allocatable).unwrap_or_default();
        allocatable.extend(shared.node.allocatable.clone());
        if let Cow::Owned(allocated) = allocation.apply(pod) {
            shared.ledger.admit(&Arc::new(allocated), false, &allocatable)?;
            // Its resize is tried next, and must not take the place of a pod that is not counted yet.
            if !static_pods::is_static(pod) {
                shared.ledger.restored().await;
            }
        } else {
            shared.ledger.admit(pod, false, &allocatable)?;
        }
        self.support.resources = Some(allocatable.into_keys().collect());
        allocation.save(&directory);
        Ok(allocation)
    }

    fn review_resize(&mut self, shared: &Shared, pod: &Arc<Pod>, observed: &Observed) {
        let Cow::Owned(allocated) = self.allocated(pod) else {
            self.resize_pending = None;
            return;
        };
        let is_possible =
            observed.sandboxes.is_empty() || allocation::is_equivalent(spec::of(&allocated), spec::of(pod));
        let resized = if is_possible && !pod.is_terminating() {
            shared.ledger.resize(pod, &shared.node.allocatable).map_err(|rejection| rejection.message)
        } else {
            Err(NO_RESIZE.to_owned())
        };
        match resized {
            Ok(()) => {
                let allocation = self.allocation.insert(Allocation::of(spec::of(pod)));
                allocation.save(&shared.settings.pod_folder(pod.uid()));
                self.resize_pending = None;
                shared.events.normal(pod, "ResizeCompleted", "Pod resize completed");
            }
            Err(message) => self.decline_resize(shared, pod, message),
        }
    }

    fn decline_resize(&mut self, shared: &Shared, pod: &Pod, message: String) {
        let published = || status::condition(pod.status.as_ref()?, RESIZE_PENDING).cloned();
        let before = self.resize_pending.take().or_else(published);
        if before.as_ref().is_none_or(|before| before.observed_generation != pod.metadata.generation) {
            shared.events.warning(pod, "ResizeInfeasible", message.clone());
        }
        let since = before.and_then(|before| before.last_transition_time);
        self.resize_pending = Some(PodCondition {
            type_: RESIZE_PENDING.to_owned(),
            status: "True".to_owned(),
            reason: Some("Infeasible".to_owned()),
            message: Some(message),
            observed_generation: pod.metadata.generation,
            last_transition_time: since.or(Some(Time(Timestamp::now()))),
            last_probe_time: None,
        });
    }
}

/// Takes over a pod that an earlier kubelet started.
async fn adopt(shared: &Shared, pod: &Pod, observed: &Observed) -> Allocation {
    let directory = shared.settings.pod_folder(pod.uid());
    let allocation = match Allocation::load(&directory) {
        Ok(allocation) => allocation,
        Err(error) => {
            info!(pod = %pod.key(), %error, "asking the runtime for the pod's resources");
            let found =
                retry(shared, pod, || Allocation::observe(&*shared.runtime, spec::of(pod), observed)).await;
            found.save(&directory);
            found
        }
    };
    if !pod.is_terminating() {
        let allocated = Arc::new(allocation.apply(pod).into_owned());
        shared
            .ledger
            .admit(&allocated, true, &shared.node.allocatable)
            .expect("a running pod keeps its place");
    }
    allocation
}

/// The Node, read live: a rejection is final, so it must not rest on stale labels.
async fn read_node(shared: &Shared, pod: &Pod) -> Option<Node> {
    let read = retry(shared, pod, || async {
        let node = tokio::time::timeout(NODE_TIMEOUT, shared.ledger.node(&shared.node.name)).await;
        node.unwrap_or_else(|_| Err("timed out".to_owned()))
            .map_err(|error| format!("cannot read the Node: {error}"))
    });
    if !static_pods::is_static(pod) {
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

async fn retry<T, E: std::fmt::Display, F: Future<Output = Result<T, E>>>(
    shared: &Shared,
    pod: &Pod,
    read: impl Fn() -> F,
) -> T {
    let mut logged = false;
    loop {
        match read().await {
            Ok(found) => return found,
            Err(error) if !std::mem::replace(&mut logged, true) => {
                warn!(pod = %pod.key(), %error, "cannot admit the pod yet");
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
