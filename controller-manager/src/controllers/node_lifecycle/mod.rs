//! Nodes that fall silent: marks them and their pods as not ready, and taints them so that pods
//! move elsewhere.
//!
//! Reads nodes, their leases, and the pods on nodes that have fallen silent.

mod health;
mod taints;
mod zones;

use std::collections::HashMap;
use std::sync::Arc;

use client::{Api, Error, EventType, Key, Next, Object, PatchKind, Recorder, WorkQueue, reference};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod, Taint};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use self::health::{Health, Signs};
use self::zones::Zones;
use crate::flags::Flags;
use crate::setup::{Caches, Setup};
use crate::{batch, live, pods};

const NAME: &str = "node-lifecycle-controller";
const WORKERS: usize = 8;

/// Adds the controller.
pub(super) fn add(setup: &mut Setup) {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    setup.informers.nodes.tell(move |change| changed.add(change.object().key()));
    let controller = Arc::new(Controller {
        leases: setup.shared_client.api(),
        nodes: setup.client.api(),
        pods: setup.client.api(),
        caches: setup.caches.clone(),
        recorder: setup.recorder("node-controller"),
        flags: setup.flags.clone(),
        known: Mutex::default(),
        zones: Mutex::default(),
    });
    setup.run(NAME, WORKERS, &queue, move |key| {
        let controller = controller.clone();
        async move { controller.sync(&key).await }
    });
}

struct Controller {
    leases: Api<Lease>,
    nodes: Api<Node>,
    pods: Api<Pod>,
    caches: Arc<Caches>,
    recorder: Recorder,
    flags: Arc<Flags>,
    /// Signs of life by node, and the uid under which we know it.
    known: Mutex<HashMap<String, (String, Health)>>,
    zones: Mutex<Zones>,
}

impl Controller {
    /// Looks at each node whenever it changes, and every monitor period besides.
    async fn sync(&self, key: &Key) -> Result<Next, Error> {
        let Some(node) = self.caches.nodes.get(key) else {
            if let Some((uid, _)) = self.known.lock().remove(&key.name) {
                self.tell(
                    &key.name,
                    &uid,
                    "RemovingNode",
                    format!("Removing Node {} from Controller", key.name),
                );
            }
            return Ok(Next::Wait);
        };
        let grace = health::grace(&node, self.flags.node_monitor_grace_period);
        let mut silence = self.silence(&node);
        if silence > grace && health::ready(&node) != Some("Unknown") {
            // It may be our watch that is silent.
            if let Some(lease) = live::find(&self.leases, &Key::new("kube-node-lease", node.name())).await? {
                self.caches.node_leases.observe(&lease);
            }
            silence = self.silence(&node);
        }
        let now = Timestamp::now();
        let mut node = Node::clone(&node);
        if let Some(status) = (silence > grace).then(|| health::unknown(&node, now)).flatten() {
            let was_ready = health::ready(&node) == Some("True");
            node.status = Some(status);
            node = self.nodes.update_status(&node).await?;
            self.caches.nodes.observe(&node);
            if was_ready {
                let message = format!("Node {} status is now: NodeNotReady", key.name);
                self.recorder.event(
                    self.about(&key.name, node.uid()),
                    EventType::Normal,
                    "NodeNotReady",
                    message,
                );
            }
        }
        self.taint(&node, now).await?;
        self.label(&node).await?;
        if health::ready(&node) == Some("Unknown") {
            // Its kubelet cannot say so itself.
            let on_node = self.caches.pods_by_node.get(&key.name);
            let ready: Vec<_> = on_node.iter().filter(|pod| pods::is_ready(pod)).collect();
            if !ready.is_empty()
                && self.nodes.get(key).await?.is_some_and(|live| health::ready(&live) == Some("Unknown"))
            {
                batch::all(ready.iter().map(|pod| self.mark_not_ready(pod, now))).await?;
            }
        }
        Ok(Next::After(self.flags.node_monitor_period))
    }

    fn silence(&self, node: &Node) -> std::time::Duration {
        let lease = self.caches.node_leases.get(&Key::new("kube-node-lease", node.name()));
        let renewed =
            lease.as_ref().and_then(|lease| lease.spec.as_ref()?.renew_time.as_ref()).map(|time| time.0);
        let signs = Signs::of(node, renewed);
        let now = Instant::now();
        let mut known = self.known.lock();
        let entry = known.entry(node.name().to_owned()).or_insert_with(|| {
            let message = format!("Registered Node {} in Controller", node.name());
            self.tell(node.name(), node.uid(), "RegisteredNode", message);
            (node.uid().to_owned(), Health::new(signs, now))
        });
        if entry.0 != node.uid() {
            *entry = (node.uid().to_owned(), Health::new(signs, now));
        }
        entry.1.silence(signs, now)
    }

    async fn taint(&self, node: &Node, now: Timestamp) -> Result<(), Error> {
        let may_evict =
            |zones: &mut Zones| zones.may_evict(node, || self.caches.nodes.list(), Instant::now());
        let wanted = taints::wanted(node, || may_evict(&mut self.zones.lock()), now);
        let Some(wanted) = wanted else { return Ok(()) };
        self.patch(node, json!({"spec": {"taints": wanted}})).await
    }

    /// Older clients look for these labels under their first names.
    async fn label(&self, node: &Node) -> Result<(), Error> {
        let labels = node.metadata.labels.clone().unwrap_or_default();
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
        self.patch(node, json!({"metadata": {"labels": missing}})).await
    }

    async fn patch(&self, node: &Node, mut patch: serde_json::Value) -> Result<(), Error> {
        // A list is replaced as a whole: only if nobody else has changed it.
        if patch["spec"].is_object() {
            patch["metadata"] = json!({"resourceVersion": node.metadata.resource_version});
        }
        let patched = self.nodes.patch(&node.key(), PatchKind::Merge, &patch).await?;
        self.caches.nodes.observe(&patched);
        Ok(())
    }

    async fn mark_not_ready(&self, pod: &Pod, now: Timestamp) -> Result<(), Error> {
        let mut updated = pod.clone();
        for condition in updated.status.iter_mut().filter_map(|status| status.conditions.as_mut()).flatten() {
            if condition.type_ == "Ready" {
                condition.status = "False".to_owned();
                condition.last_transition_time = Some(now.into());
            }
        }
        match self.pods.update_status(&updated).await {
            Ok(updated) => self.caches.pods.observe(&updated),
            Err(error) if error.is_not_found() => return Ok(()),
            Err(error) => return Err(error),
        }
        self.recorder.event(reference(pod), EventType::Warning, "NodeNotReady", "Node is not ready");
        Ok(())
    }

    fn about(&self, name: &str, uid: &str) -> ObjectReference {
        let mut node = Node::default();
        node.metadata.name = Some(name.to_owned());
        node.metadata.uid = Some(uid.to_owned());
        reference(&node)
    }

    fn tell(&self, name: &str, uid: &str, reason: &str, what: String) {
        self.recorder.event(
            self.about(name, uid),
            EventType::Normal,
            reason,
            format!("Node {name} event: {what}"),
        );
    }
}

/// The taints as they are stored, for comparing without their times.
fn identity(taint: &Taint) -> (&str, &str) {
    (&taint.key, &taint.effect)
}
