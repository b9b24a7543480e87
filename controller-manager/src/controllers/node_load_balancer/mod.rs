//! Gives Services of type LoadBalancer the nodes' own addresses, which the proxies then serve. Part of
//! `service-lb-controller`. Kubernetes has no counterpart; k3s has ServiceLB.
//!
//! Reads Services, Nodes, EndpointSlices, Namespaces, and the Pods that have host ports.

mod candidate;
mod claims;
mod plan;
mod status;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Error, Index, Key, Next, Object, WorkQueue};
use cloud::load_balancers::{addresses, external_ips, wants_address};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use rand::seq::SliceRandom;

use self::candidate::Candidate;
use self::plan::{Assignment, INGRESS, Observed};
use super::load_balancer_conflicts::{BACKOFF, StatusWriter};
use crate::batch;
use crate::context::Context;
use crate::flags::Flags;
use crate::object_meta::CachedObject;
use crate::pods::Pod;
use crate::setup::Setup;

const NAME: &str = "node-load-balancer";
/// The one key of the queue and the indexes: Services compete for ports, so they are planned together.
const ALL: &str = "all";
const BATCH_PERIOD: Duration = Duration::from_millis(250);
/// Planning a Service costs this many times a read of a cached object.
const PLAN_COST: usize = 5;
/// A namespace's status writes in one pass, so that its Services do not delay the others'.
const MAX_WRITES_PER_NAMESPACE: usize = 16;

pub(super) fn register(setup: &mut Setup) {
    let ctx = setup.context("service-controller");
    if !setup.flags.load_balancer_on_nodes {
        // The ports that an earlier run opened must close.
        let queue = super::queue_where(&mut setup.informers.services, status::has_condition);
        let release = |ctx: Arc<Context>, service: Arc<Service>| async move {
            write(&ctx, &StatusWriter::default(), &service, None).await.map(|_| Next::Wait)
        };
        return setup.workers(NAME, 1, &queue).sync_objects(ctx, release);
    }

    let queue = WorkQueue::new();
    let services = setup.caches.services.index(|service| is_relevant(service).then_some(ALL));
    watch(setup, &queue, services.clone());

    let controller = Controller {
        services,
        pods: setup.caches.pods.index(|pod| claims::host_ports(pod).next().map(|_| ALL)),
        flags: setup.flags.clone(),
        writer: StatusWriter::new(setup),
        ctx,
    };
    setup.workers(NAME, 1, &queue).sync_keys(|_, _| None, controller, Controller::sync);
}

/// Queues a pass after each change that the plan reads. The more Services it has, the more changes share one pass.
fn watch(setup: &mut Setup, queue: &WorkQueue<&'static str>, services: Index<Service>) {
    let enqueue = move |queue: &WorkQueue<&'static str>| {
        queue.add_after(ALL, BATCH_PERIOD.max(batch::delay(services.count(ALL) * PLAN_COST)));
    };

    // Clients should soon lose the address of a node that is down.
    setup.watch(queue, |change: &Change<Node>, queue, _| {
        if change.old.as_deref().map(Candidate::of) != change.new.as_deref().map(Candidate::of) {
            queue.add_after(ALL, BATCH_PERIOD);
        }
    });

    let on_service = enqueue.clone();
    setup.watch(queue, move |change: &Change<Service>, queue, _| {
        if change.old.iter().chain(&change.new).any(|service| is_relevant(service)) {
            on_service(queue);
        }
    });

    let on_pod = enqueue.clone();
    setup.watch(queue, move |change: &Change<Pod>, queue, _| {
        if change.old.iter().chain(&change.new).any(|pod| claims::host_ports(pod).next().is_some()) {
            on_pod(queue);
        }
    });

    // A Service that is cached before its Namespace has been skipped.
    let on_namespace = enqueue.clone();
    setup.watch(queue, move |change: &Change<Namespace>, queue, caches| {
        if change.old.is_none() && !caches.services.in_namespace(change.object().name()).is_empty() {
            on_namespace(queue);
        }
    });

    setup.watch(queue, move |change: &Change<EndpointSlice>, queue, caches| {
        for slice in change.old.iter().chain(&change.new) {
            let name = slice.meta_ref().labels.get("kubernetes.io/service-name");
            let service = name.and_then(|name| caches.services.get(&Key::new(slice.namespace(), name)));
            if slice.namespace() == INGRESS || service.is_some_and(|service| plan::is_local(&service)) {
                enqueue(queue);
            }
        }
    });
}

/// Whether the Service has, wants or had an address beside its cluster IPs.
fn is_relevant(service: &Service) -> bool {
    wants_address(service)
        || status::has_condition(service)
        || !addresses(service).is_empty()
        || external_ips(service).next().is_some()
}

struct Controller {
    ctx: Context,
    flags: Arc<Flags>,
    services: Index<Service>,
    pods: Index<Pod>,
    writer: Arc<StatusWriter>,
}

impl Controller {
    async fn sync(self: Arc<Self>, _: &'static str) -> Result<Next, Error> {
        let caches = &self.ctx.caches;
        let mut services = self.services.get(ALL);
        services.retain(|service| {
            let namespace = caches.namespaces.get(&Key::new("", service.namespace()));
            namespace.is_some_and(|namespace| !federation::holds_templates(&namespace))
        });
        let assignments = plan::plan(&Observed {
            services: &services,
            nodes: &caches.nodes.list(),
            pods: &self.pods.get(ALL),
            slices: &|service| caches.slices_by_service.get(&service.to_string()),
            reserved_ports: &self.flags.load_balancer_reserved_ports,
        });

        // In a fixed order, rejected writes could use up a namespace's share in every pass.
        services.shuffle(&mut rand::rng());
        let (mut result, mut next, mut writes) = (Ok(false), Next::Wait, HashMap::<&str, usize>::new());
        for service in &services {
            let count = writes.entry(service.namespace()).or_default();
            if *count == MAX_WRITES_PER_NAMESPACE {
                next = Next::After(BATCH_PERIOD);
                continue;
            }
            let assignment = assignments.get(&service.key());
            if assignment.is_some() && self.writer.yields(&self.ctx, service) {
                if matches!(next, Next::Wait) {
                    next = Next::After(BACKOFF);
                }
                continue;
            }
            let written = write(&self.ctx, &self.writer, service, assignment).await;
            *count += usize::from(!matches!(written, Ok(false)));
            // A Service that cannot be written holds up no other.
            result = result.and(written);
        }
        result.map(|_| next)
    }
}

/// Writes a changed status, with events. Without an assignment, removes what this controller wrote.
/// Returns whether the status changed.
async fn write(
    ctx: &Context,
    writer: &StatusWriter,
    service: &Service,
    assignment: Option<&Assignment>,
) -> Result<bool, Error> {
    let updated = match assignment {
        Some(assignment) => status::assigned(service, assignment, Timestamp::now()),
        None => status::released(service),
    };
    let Some(updated) = updated else { return Ok(false) };
    writer.write(ctx, &updated).await?;
    match addresses(&updated) {
        same if same == addresses(service) => {}
        none if none.is_empty() => ctx.normal(service, "DeletedLoadBalancer", "Deleted load balancer"),
        _ => ctx.normal(service, "EnsuredLoadBalancer", "Ensured load balancer"),
    }
    for (reason, message) in assignment.iter().flat_map(|assignment| &assignment.problems) {
        ctx.warn(service, reason, message);
    }
    Ok(true)
}
