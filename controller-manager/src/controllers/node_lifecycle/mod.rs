//! Marks nodes without heartbeats, and their pods, as not ready, and taints nodes by their conditions. Upstream:
//! `nodelifecycle.Controller` (`monitorNodeHealth`).
//!
//! Reads nodes, their leases, and the pods on nodes that have fallen silent.

mod health;
mod monitor;
mod taints;
mod zones;

use std::sync::Arc;

use client::{Client, Error, EventType, Key, Next, Object, PatchKind, Target, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use self::health::Heartbeat;
use self::monitor::{Monitor, ObservedNode, RESPONSE_TIMEOUT};
use self::zones::Zones;
use crate::context::Context;
use crate::flags::Flags;
use crate::object_meta::{self, CachedObject};
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::Steps;
use crate::{batch, caches, live, pod_control, pods};

const NAME: &str = "node-lifecycle-controller";
const WORKERS: usize = 8;

pub(super) fn register(setup: &mut Setup) {
    let queue = super::queue_of(&mut setup.informers.nodes);
    let controller = Arc::new(Controller {
        ctx: setup.context("node-controller"),
        shared_client: setup.shared_client.clone(),
        flags: setup.flags.clone(),
        monitor: Mutex::default(),
        zones: Mutex::default(),
        probe: Mutex::default(),
        queue: queue.clone(),
    });
    setup.repeat(NAME, setup.flags.node_monitor_period, controller.clone(), |controller| async move {
        controller.check_all();
        Ok(())
    });
    setup.workers(NAME, WORKERS, &queue).sync_keys(caches::subject::<Node>, controller, Controller::sync);
}

struct Controller {
    ctx: Context,
    /// Reads Leases, which no controller's role allows.
    shared_client: Client,
    flags: Arc<Flags>,
    monitor: Mutex<Monitor>,
    zones: Mutex<Zones>,
    /// The node whose next sync reads its Lease, to see whether the API server responds.
    probe: Mutex<Option<String>>,
    queue: WorkQueue<Key>,
}

impl Controller {
    /// Notes every node's heartbeat, and queues those that need more: a sync costs far more than this check.
    fn check_all(&self) {
        let (grace, period) = (self.flags.node_monitor_grace_period, self.flags.node_monitor_period);
        self.monitor.lock().start_check(period, Instant::now());
        for node in self.ctx.caches.nodes.list() {
            let (seen, mut monitor, now) = (self.observe(&node), self.monitor.lock(), Instant::now());
            // A new node is queued already, and one that was just deleted must stay forgotten.
            if !monitor.contains(node.name()) {
                continue;
            }
            let is_overdue = monitor.is_overdue(seen, now);
            // An outage of the API server has to be noticed while it lasts.
            let probes =
                !is_overdue && !seen.is_marked && monitor.should_probe(node.name(), grace, period, now);
            if probes {
                *self.probe.lock() = Some(node.name().to_owned());
            }
            if probes || is_overdue || health::ready(&node) != Some("True") {
                self.queue.add(node.key());
            }
        }
    }

    /// Reconciles a node. Runs on each change, and once per monitor period unless the node is healthy.
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let Some(node) = self.ctx.caches.nodes.get(&key) else {
            if let Some(uid) = self.monitor.lock().forget(&key.name) {
                let message = format!("Node {0} event: Removing Node {0} from Controller", key.name);
                self.event(&key.name, &uid, "RemovingNode", message);
            }
            return Ok(Next::Wait);
        };
        let is_silent = self.is_silent(&node).await?;
        let now = Timestamp::now();

        let mut steps = Steps::default();
        let marked = if is_silent { steps.record(self.mark_unknown(node.clone(), now).await)? } else { None };
        let node = marked.unwrap_or(node);
        steps.record(self.taint(&node, now).await)?;
        steps.record(self.label(&node).await)?;

        if health::ready(&node) == Some("Unknown") {
            // The kubelet is unreachable and cannot mark its pods itself. Upstream: `MarkPodsNotReady`.
            let on_node = self.ctx.caches.pods_by_node.get(&key.name);
            let ready: Vec<_> = on_node.iter().filter(|pod| pods::is_ready(pod)).collect();
            if !ready.is_empty()
                && let Some(live) = self.ctx.api::<Node>().get(&key).await?
                && health::ready(&live) == Some("Unknown")
            {
                steps.record(batch::all(ready.iter().map(|pod| self.mark_not_ready(pod, now))).await)?;
            }
        }
        steps.finish().map(|()| Next::Wait)
    }

    /// Whether the node has missed its grace period, confirmed by a live read of its Lease and not counting outages
    /// of the API server.
    async fn is_silent(&self, node: &Node) -> Result<bool, Error> {
        let is_overdue = self.is_overdue(node);
        if health::ready(node) == Some("Unknown") {
            return Ok(is_overdue);
        }
        // It may be our watch that is silent, or the API server.
        if !is_overdue && self.probe.lock().take_if(|name| name == node.name()).is_none() {
            return Ok(false);
        }
        let key = Key::new("kube-node-lease", node.name());
        let lease = with_timeout(live::find::<Lease>(&self.shared_client, &key)).await;
        if let Some(lease) =
            lease.inspect_err(|error| self.monitor.lock().probe_failed(error, Instant::now()))?
        {
            self.ctx.caches.node_leases.observe_owned(lease.clone());
            if !is_overdue && self.monitor.lock().should_probe_writes() {
                self.probe_writes(lease).await;
            }
        }
        Ok(self.is_overdue(node))
    }

    /// Creates a Lease that exists. That changes nothing, and gives a conflict only if its store accepts writes.
    async fn probe_writes(&self, mut lease: Lease) {
        lease.metadata.resource_version = None;
        // A webhook that fails or hangs is no outage: it may be on the very node that is down.
        if let Ok(Err(error)) =
            tokio::time::timeout(RESPONSE_TIMEOUT, self.shared_client.api().create(&lease)).await
            && !error.to_string().contains("failed calling webhook")
        {
            self.monitor.lock().probe_failed(&error, Instant::now());
        }
    }

    /// Sets the node's conditions to `Unknown`, and returns the updated node.
    async fn mark_unknown(&self, node: Arc<Node>, now: Timestamp) -> Result<Arc<Node>, Error> {
        let Some(status) = health::unknown(&node, now) else { return Ok(node) };
        let patch =
            json!({"metadata": live::precondition(&*node), "status": {"conditions": status.conditions}});
        // The Lease may be renewed while a rejected patch waits to be repeated.
        let marked = with_timeout(self.ctx.patch_status(&*node, PatchKind::Merge, &patch)).await;
        let marked = marked
            .inspect_err(|error| self.monitor.lock().write_failed(node.name(), error, Instant::now()))?;
        if health::ready(&node) == Some("True") {
            let message = format!("Node {} status is now: NodeNotReady", node.name());
            self.event(node.name(), node.uid(), "NodeNotReady", message);
        }
        Ok(Arc::new(marked))
    }

    fn observe<'a>(&self, node: &'a Node) -> ObservedNode<'a> {
        let lease = self.ctx.caches.node_leases.get(&Key::new("kube-node-lease", node.name()));
        let renewed =
            lease.as_ref().and_then(|lease| lease.spec.as_ref()?.renew_time.as_ref()).map(|time| time.0);
        let age: Option<std::time::Duration> =
            renewed.and_then(|renewed| Timestamp::now().duration_since(renewed).try_into().ok());
        ObservedNode {
            name: node.name(),
            uid: node.uid(),
            heartbeat: Heartbeat::of(node, renewed),
            grace: health::grace(node, self.flags.node_monitor_grace_period),
            lease_age: age.unwrap_or_default(),
            is_marked: health::ready(node) == Some("Unknown"),
        }
    }

    fn is_overdue(&self, node: &Node) -> bool {
        let (seen, mut monitor) = (self.observe(node), self.monitor.lock());
        if !monitor.contains(node.name()) {
            let message = format!("Node {0} event: Registered Node {0} in Controller", node.name());
            self.event(node.name(), node.uid(), "RegisteredNode", message);
        }
        let now = Instant::now();
        monitor.start_check(self.flags.node_monitor_period, now);
        monitor.is_overdue(seen, now)
    }

    async fn taint(&self, node: &Node, now: Timestamp) -> Result<(), Error> {
        let may_evict =
            |zones: &mut Zones| zones.may_evict(node, || self.ctx.caches.nodes.list(), Instant::now());
        let desired = taints::desired(node, || may_evict(&mut self.zones.lock()), now);
        let Some(desired) = desired else { return Ok(()) };
        // A merge patch replaces the whole list of taints, so it needs a precondition.
        let metadata = json!({"resourceVersion": node.metadata.resource_version});
        self.ctx.patch(node, &json!({"metadata": metadata, "spec": {"taints": desired}})).await.map(drop)
    }

    /// Copies the OS and architecture labels to their beta names, which older clients read.
    async fn label(&self, node: &Node) -> Result<(), Error> {
        let labels = node.meta_ref().labels;
        let pairs = [
            ("kubernetes.io/os", "beta.kubernetes.io/os"),
            ("kubernetes.io/arch", "beta.kubernetes.io/arch"),
        ];
        let missing = pairs.into_iter().filter_map(|(new, old)| {
            let value = labels.get(new)?;
            (labels.get(old) != Some(value)).then(|| (old.to_owned(), json!(value)))
        });
        let missing: serde_json::Map<_, _> = missing.collect();
        if missing.is_empty() {
            return Ok(());
        }
        self.ctx.patch(node, &json!({"metadata": {"labels": missing}})).await.map(drop)
    }

    async fn mark_not_ready(&self, pod: &Pod, now: Timestamp) -> Result<(), Error> {
        let condition = json!({"type": "Ready", "status": "False", "lastTransitionTime": Time(now)});
        let status = json!({"conditions": [condition]});
        if pod_control::patch_status(&self.ctx, pod, status).await? {
            self.ctx.warn(pod, "NodeNotReady", "Node is not ready");
        }
        Ok(())
    }

    fn event(&self, name: &str, uid: &str, reason: &str, message: String) {
        let node = object_meta::reference(&Target::of::<Node>(), "Node", &Key::new("", name), uid.to_owned());
        self.ctx.recorder.event(node, EventType::Normal, reason, message);
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, call).await;
    response
        .unwrap_or_else(|_| Err(Error::Unreachable(format!("timed out after {RESPONSE_TIMEOUT:?}").into())))
}

/// A taint's key and effect, for comparisons that ignore `timeAdded`.
fn identity(taint: &Taint) -> (&str, &str) {
    (&taint.key, &taint.effect)
}
