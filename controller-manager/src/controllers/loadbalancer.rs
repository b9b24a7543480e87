//! Gives Services of type LoadBalancer their addresses from the cloud provider. Upstream: the cloud provider's
//! `service.Controller` (`syncLoadBalancerIfNeeded`).
//!
//! Reads Services.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use client::{Error, Index, Key, Next, Object, WorkQueue};
use cloud::load_balancers::{ASSIGNED, LoadBalancers, addresses, assignment, external_ips, wants_address};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use parking_lot::Mutex;

use super::load_balancer_conflicts::{BACKOFF, StatusWriter};
use crate::caches;
use crate::context::Context;
use crate::setup::Setup;

const NAME: &str = "service-lb-controller";
const HAS_ADDRESS: &str = "has";

/// The Services with a request that could not be met, each with the revision and the failures of its last Events.
type Unsatisfied = Mutex<BTreeMap<Key, (u64, Vec<String>)>>;

pub(super) fn register(setup: &mut Setup) {
    let Some(balancers) = setup.cloud.load_balancers.clone() else { return };
    let queue = WorkQueue::new();
    let by_address = setup.caches.services.index_many(address_keys);
    let unsatisfied = Arc::new(Unsatisfied::default());

    let changed = queue.clone();
    let holders = by_address.clone();
    let waiting = unsatisfied.clone();
    setup.informers.services.add_event_handler(move |change| {
        changed.add(change.object().key());
        // A released address may serve a pending Service, and a change may let one share an address or end that.
        let [old, new] =
            [&change.old, &change.new].map(|side| side.as_deref().map(addresses).unwrap_or_default());
        let is_edited = matches!((&change.old, &change.new), (Some(before), Some(after))
            if before.spec != after.spec || before.metadata.annotations != after.metadata.annotations);
        if old.iter().any(|address| is_edited || !new.contains(address)) {
            waiting.lock().keys().for_each(|key| changed.add(key.clone()));
            let sharing = old.iter().flat_map(|address| holders.get(&address.to_string()));
            sharing.for_each(|service| changed.add(service.key()));
        }
    });
    let writer = StatusWriter::new(setup);
    let has_range = setup.flags.has_load_balancer_range();
    let controller = Controller {
        ctx: setup.context("service-controller"),
        by_address,
        unsatisfied,
        balancers,
        writer,
        has_range,
    };
    // One worker: two would give one address to two Services.
    setup.workers(NAME, 1, &queue).skip_templates().sync_keys(
        caches::subject::<Service>,
        controller,
        Controller::sync,
    );
}

/// The addresses in a Service's status, and [`HAS_ADDRESS`] if it has those or external IPs.
fn address_keys(service: &Service) -> Vec<String> {
    let mut keys: Vec<_> = addresses(service).iter().map(IpAddr::to_string).collect();
    if !keys.is_empty() || external_ips(service).next().is_some() {
        keys.push(HAS_ADDRESS.to_owned());
    }
    keys
}

struct Controller {
    ctx: Context,
    by_address: Index<Service>,
    unsatisfied: Arc<Unsatisfied>,
    balancers: Arc<dyn LoadBalancers>,
    writer: Arc<StatusWriter>,
    /// Without a range, another controller may be reading the Services' annotations.
    has_range: bool,
}

impl Controller {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let Some(service) = self.ctx.caches.services.get(&key) else {
            self.unsatisfied.lock().remove(&key);
            return Ok(Next::Wait);
        };

        // The entry comes first, so that an address that is released during the plan queues the Service again.
        let reported = self.unsatisfied.lock().entry(key.clone()).or_default().clone();
        let mut others = if wants_address(&service) { self.by_address.get(HAS_ADDRESS) } else { Vec::new() };
        others.retain(|other| other.name() != key.name || other.namespace() != key.namespace);
        let plan = self.balancers.plan(&service, &others);

        if let Some(addresses) = plan.addresses {
            if self.writer.yields(&self.ctx, &service) {
                return Ok(Next::After(BACKOFF));
            }
            let (before, after) =
                if addresses.is_empty() { ("Deleting", "Deleted") } else { ("Ensuring", "Ensured") };
            let record = |verb| {
                let message = format!("{verb} load balancer");
                self.ctx.normal(&*service, &format!("{verb}LoadBalancer"), message);
            };
            record(before);
            self.write(&service, &addresses).await?;
            record(after);
        }

        let outcome = (service.revision(), plan.failures.clone());
        if plan.failures.is_empty() {
            self.unsatisfied.lock().remove(&key);
        } else if outcome == reported {
            return Ok(Next::Wait);
        } else {
            self.unsatisfied.lock().insert(key, outcome);
        }

        for why in plan.failures {
            let message = format!("Error syncing load balancer: failed to ensure load balancer: {why}");
            self.ctx.warn(&*service, "SyncLoadBalancerFailed", message);
        }
        if self.has_range && wants_address(&service) {
            for warning in cloud::annotations::ignored(&service) {
                self.ctx.warn(&*service, "AnnotationIgnored", warning);
            }
        }
        Ok(Next::Wait)
    }

    async fn write(&self, service: &Service, addresses: &[IpAddr]) -> Result<(), Error> {
        let mut service = service.clone();
        let ingress = addresses.iter().map(|address| {
            let mode = Some("VIP".to_owned());
            LoadBalancerIngress { ip: Some(address.to_string()), ip_mode: mode, ..Default::default() }
        });
        let ingress = (!addresses.is_empty()).then(|| ingress.collect());
        let status = service.status.get_or_insert_default();
        status.load_balancer = Some(LoadBalancerStatus { ingress });

        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|condition| condition.type_ != ASSIGNED);
        conditions.extend((!addresses.is_empty()).then(|| Condition {
            type_: ASSIGNED.to_owned(),
            status: "True".to_owned(),
            reason: "Assigned".to_owned(),
            message: assignment(addresses),
            last_transition_time: Time(Timestamp::now()),
            observed_generation: None,
        }));
        self.writer.write(&self.ctx, &service).await
    }
}
