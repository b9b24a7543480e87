//! EndpointSlices: publishes the addresses and ports of each Service's pods. Upstream: `endpointslice.Controller`
//! (`syncService`).
//!
//! Reads the Service, the pods it selects, their nodes (for the zone) and the current slices.

pub(super) mod backend;

mod fields;
mod plan;
pub(super) mod ports;
mod topology;

use std::collections::HashMap;
use std::sync::Arc;

use client::{Error, EventType, Key, Next, Object, WorkQueue, reference};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;

use self::backend::TriggerTimeTracker;
use self::plan::Action;
use crate::caches;
use crate::context::Context;
use crate::setup::Setup;
use crate::steps::Steps;

const WORKERS: usize = 5;
const MANAGER: &str = "endpointslice-controller.k8s.io";

pub(super) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    backend::watch(setup, &queue);
    backend::watch_slices(setup, &queue, MANAGER);
    watch_nodes(setup, &queue);
    let controller = Controller {
        ctx: setup.context("endpoint-slice-controller"),
        reported: Mutex::default(),
        trigger_times: TriggerTimeTracker::default(),
    };
    setup.workers("endpointslice-controller", WORKERS, &queue).skip_templates().sync_keys(
        caches::subject::<Service>,
        controller,
        Controller::sync,
    );
}

/// Endpoints show their node's zone, and topology hints depend on the capacity of all nodes.
fn watch_nodes(setup: &mut Setup, queue: &WorkQueue<Key>) {
    let queue = queue.clone();
    let caches = setup.caches.clone();
    let with_hints = caches.services.index(|service| topology::is_requested(service).then_some(""));
    setup.informers.nodes.add_event_handler(move |change| {
        let (old, new) = (change.old.as_deref(), change.new.as_deref());
        let moved = old.zip(new).is_some_and(|(old, new)| topology::zone(old) != topology::zone(new));
        if moved || old.and_then(topology::capacity) != new.and_then(topology::capacity) {
            with_hints.get("").iter().for_each(|service| queue.add(service.key()));
        }

        if moved {
            let pods = caches.pods_by_node.get(change.object().name());
            pods.iter().for_each(|pod| backend::enqueue_services(pod, &queue, &caches));
        }
    });
}

/// Type, reason and message.
type Event = (EventType, &'static str, String);

struct Controller {
    ctx: Context,
    /// Each Service's UID and the events that applied at its last sync.
    reported: Mutex<HashMap<Key, (String, Vec<Event>)>>,
    trigger_times: TriggerTimeTracker,
}

impl Controller {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let Some(service) = self.ctx.caches.services.get(&key) else {
            // The garbage collector deletes the slices.
            self.trigger_times.forget(&key);
            self.reported.lock().remove(&key);
            return Ok(Next::Wait);
        };
        let Some(pods) = backend::selected(&self.ctx.caches, &service) else {
            self.report(&service, Vec::new());
            return Ok(Next::Wait);
        };
        let trigger = self.trigger_times.trigger_time(&service, &pods);
        let slices = backend::slices(&self.ctx.caches, &key, MANAGER);
        let node = |name: &str| self.ctx.caches.node(name);
        let nodes = if topology::is_requested(&service) { self.ctx.caches.nodes.list() } else { Vec::new() };
        let plan = plan::plan(&service, &pods, &node, &nodes, slices);
        if plan.actions.iter().any(|action| matches!(action, Action::Delete(_)))
            && !backend::is_current(&self.ctx.client, &key, Some(&*service)).await?
        {
            return Ok(backend::REQUEUE);
        }

        let mut steps = Steps::default();
        for action in plan.actions {
            steps.record(self.execute(&service, action, trigger).await)?;
        }
        self.report(&service, plan.events);
        steps.finish()?;

        if !plan.unknown_nodes.is_empty() {
            let nodes = plan.unknown_nodes.join(", ");
            return Err(Error::Config(format!(
                "skipped pods on nodes that are not in the cache yet: {nodes}"
            )));
        }
        Ok(Next::Wait)
    }

    /// Records these events and those for ignored fields, each once while it applies.
    fn report(&self, service: &Service, mut events: Vec<Event>) {
        events.extend(
            fields::ignored(service).into_iter().map(|why| (EventType::Warning, "FieldIgnored", why)),
        );
        let before = self.reported.lock().insert(service.key(), (service.uid().to_owned(), events.clone()));
        let (_, before) = before.filter(|(uid, _)| uid == service.uid()).unwrap_or_default();
        for (kind, reason, message) in events.into_iter().filter(|event| !before.contains(event)) {
            self.ctx.recorder.event(reference(service), kind, reason, message);
        }
    }

    async fn execute(
        &self,
        service: &Service,
        action: Action,
        trigger: Option<jiff::Timestamp>,
    ) -> Result<(), Error> {
        match action {
            Action::Create(_) if service.is_terminating() => {}
            Action::Create(mut slice) => {
                backend::set_trigger_time(&mut slice.metadata, trigger);
                self.ctx.create_unless_terminating(&slice).await?;
            }
            Action::Update(mut slice) => {
                backend::set_trigger_time(&mut slice.metadata, trigger);
                self.ctx.update(&slice).await?;
            }
            Action::Delete(slice) => {
                self.ctx
                    .api::<EndpointSlice>()
                    .delete_cached(&self.ctx.caches.endpoint_slices, &slice)
                    .await?
            }
        }
        Ok(())
    }
}
