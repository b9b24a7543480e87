//! Evicts pods from nodes with NoExecute taints that they do not tolerate, or no longer. Upstream:
//! `tainteviction.Controller` (`processPodOnNode`).
//!
//! Reads pods and the taints of their nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Error, Key, Next, Object, WorkQueue};
use k8s_openapi::api::core::v1::{Node, Taint, Toleration};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::Context;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::{caches, pod_control, pods, taints};

const NAME: &str = "taint-eviction-controller";
/// An eviction waits for three calls in turn, and a lost node brings many at once.
const WORKERS: usize = 32;
/// The requeue delay when the live node does not confirm an eviction.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// The time until a pod is evicted: zero if it does not tolerate a taint, and otherwise until its shortest toleration
/// ends. `age` gives the time for which a taint has applied to the pod.
fn plan(tolerations: &[Toleration], taints: &[Taint], age: impl Fn(&Taint) -> Duration) -> Option<Duration> {
    let left = |taint: &Taint| {
        let mut matching = tolerations.iter().filter(|it| api::node::tolerates(it, taint)).peekable();
        let seconds = if matching.peek().is_none() {
            0
        } else {
            matching.filter_map(|it| it.toleration_seconds).min()?
        };
        Some(Duration::from_secs(seconds.max(0).unsigned_abs()).saturating_sub(age(taint)))
    };
    taints.iter().filter(|taint| taint.effect == taints::NO_EXECUTE).filter_map(left).min()
}

/// A node that flaps between not ready and unreachable swaps these taints, which must not restart a toleration.
fn timer_key(taint: &Taint) -> &str {
    if taint.key == taints::UNREACHABLE { taints::NOT_READY } else { &taint.key }
}

pub(super) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<Pod>, queue, caches| {
        let [old, new] = [&change.old, &change.new]
            .map(|pod| pod.as_deref().map(|pod| (pod.uid(), pods::node_name(pod), &pod.spec.tolerations)));
        // A taint that comes later queues the node's pods itself.
        let is_tainted = |node: Arc<Node>| taints::of(&node).iter().any(|it| it.effect == taints::NO_EXECUTE);
        if old != new
            && caches.nodes.get(&Key::new("", pods::node_name(change.object()))).is_some_and(is_tainted)
        {
            queue.add(change.object().key());
        }
    });
    setup.watch(&queue, move |change: &Change<Node>, queue, caches| {
        let no_execute_taints = |node: &Arc<_>| {
            Vec::from_iter(
                taints::of(node).iter().filter(|taint| taint.effect == taints::NO_EXECUTE).cloned(),
            )
        };
        let before = change.old.as_ref().map(no_execute_taints).unwrap_or_default();
        if change.new.as_ref().is_some_and(|node| no_execute_taints(node) != before) {
            caches.pods_by_node.get(change.object().name()).iter().for_each(|pod| queue.add(pod.key()));
        }
    });
    let controller = Controller { ctx: setup.context(NAME), pending: Mutex::default() };
    setup.workers(NAME, WORKERS, &queue).sync_keys(caches::subject::<Pod>, controller, Controller::sync);
}

struct Controller {
    ctx: Context,
    pending: Mutex<HashMap<Key, PendingEviction>>,
}

#[derive(Clone)]
struct PendingEviction {
    uid: String,
    /// When each NoExecute taint was first seen to apply to the pod, by [`timer_key`]. As upstream, tolerations
    /// count from then: `timeAdded` and the pod's start time are from clocks that may have been wrong.
    first_seen: HashMap<String, Instant>,
}

impl Controller {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let Some(pod) = self.ctx.caches.pods.get(&key).filter(|pod| !pod.is_terminating()) else {
            self.pending.lock().remove(&key);
            return Ok(Next::Wait);
        };
        let node = self.ctx.caches.node(pods::node_name(&pod));
        let taints = node.as_deref().map(taints::of).unwrap_or_default();
        let tolerations = pod.spec.tolerations.as_deref().unwrap_or_default();

        let now = Instant::now();
        let known = self.pending.lock().get(&key).filter(|known| known.uid == pod.uid()).cloned();
        let first_seen = |taint: &Taint| {
            known.as_ref().and_then(|known| known.first_seen.get(timer_key(taint))).map_or(now, |at| *at)
        };
        let age = |taint: &Taint| now.duration_since(first_seen(taint));

        match plan(tolerations, taints, age) {
            None => {
                if self.pending.lock().remove(&key).is_some() {
                    self.event(&pod, format!("Cancelling deletion of Pod {key}"));
                }
                Ok(Next::Wait)
            }
            Some(left) if !left.is_zero() => {
                let evicting = taints.iter().filter(|taint| taint.effect == taints::NO_EXECUTE);
                let first_seen =
                    evicting.map(|taint| (timer_key(taint).to_owned(), first_seen(taint))).collect();
                self.pending
                    .lock()
                    .insert(key.clone(), PendingEviction { uid: pod.uid().to_owned(), first_seen });
                Ok(Next::After(left))
            }
            Some(_) => {
                let node = self.ctx.api::<Node>().get(&Key::new("", pods::node_name(&pod))).await?;
                let left = plan(tolerations, node.as_ref().map(taints::of).unwrap_or_default(), age);
                if left != Some(Duration::ZERO) {
                    return Ok(Next::After(RECHECK_DELAY));
                }
                let (reason, message) =
                    ("DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint");
                pod_control::evict(&self.ctx, &pod, reason, message).await?;
                self.pending.lock().remove(&key);
                self.event(&pod, format!("Marking for deletion Pod {key}"));
                Ok(Next::Wait)
            }
        }
    }

    fn event(&self, pod: &Pod, message: String) {
        self.ctx.normal(pod, "TaintManagerEviction", message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_taints_of_a_flapping_node_share_a_timer() {
        let [not_ready, unreachable, other] = [taints::NOT_READY, taints::UNREACHABLE, "k"]
            .map(|key| Taint { key: key.into(), ..Default::default() });

        assert_eq!(timer_key(&not_ready), timer_key(&unreachable));
        assert_ne!(timer_key(&not_ready), timer_key(&other));
    }

    #[test]
    fn the_shortest_toleration_decides() {
        let taint =
            |key: &str, effect: &str| Taint { key: key.into(), effect: effect.into(), ..Default::default() };
        let tolerates = |key: &str, seconds: Option<i64>| Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            toleration_seconds: seconds,
            ..Default::default()
        };
        let left = |seconds| Some(Duration::from_secs(seconds));
        let plan = |tolerations: &[Toleration], taints: &[Taint]| {
            plan(tolerations, taints, |_| Duration::from_secs(10))
        };
        let both = [taint("a", "NoExecute"), taint("b", "NoExecute")];
        assert_eq!(plan(&[], &[taint("a", "NoSchedule")]), None);
        assert_eq!(plan(&[tolerates("a", None)], &both), left(0));
        assert_eq!(plan(&[tolerates("a", None), tolerates("b", None)], &both), None);
        assert_eq!(plan(&[tolerates("a", Some(300)), tolerates("b", Some(60))], &both), left(50));
        assert_eq!(plan(&[tolerates("a", Some(300)), tolerates("b", None)], &both), left(290));
    }
}
