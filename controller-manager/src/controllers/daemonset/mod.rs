//! DaemonSets: one pod on every eligible node. Upstream: `DaemonSetsController` (`syncDaemonSet`).
//!
//! Reads the DaemonSet, its pods and revisions, and all nodes.

mod duplicates;
mod placement;
mod plan;
mod rollout;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::selector::Labels;
use client::{Error, EventType, Key, Next, Object, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use process::Backoff;
use tokio::time::Instant;

use self::duplicates::Duplicates;
use self::plan::{Observed, Plan};
use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError};
use crate::{batch, controller_ref, history, live, pod_control, pods, taints, unknown_fields};

const NAME: &str = "daemonset-controller";
const WORKERS: usize = 2;
const HASH_LABEL: &str = "controller-revision-hash";
/// The maximum number of pods that one sync deletes, and that it creates in a cluster of up to 2,000 nodes.
const MAX_BURST: usize = 250;
/// A sync reads every node, so a larger cluster gets larger bursts and no more syncs than this.
const MAX_SYNCS_TO_FILL: usize = 8;
/// The requeue delay after a node differed from the cache. If a relist skips that state, no event follows.
const RECHECK_DELAY: Duration = Duration::from_secs(10);
/// Delay before a failed pod is replaced; it doubles with each further failure on the node.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15 * 60));

pub(super) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    // A sync reads every node, so events are collected for longer the more nodes there are.
    let nodes = Arc::new(AtomicUsize::new(0));
    let (changed, size) = (queue.clone(), nodes.clone());
    let soon = move |key| batch::add(&changed, key, size.load(Ordering::Relaxed));
    let (changed, later) = (queue.clone(), soon.clone());
    setup.informers.daemon_sets.add_event_handler(move |change| {
        let generation = |set: &Arc<DaemonSet>| set.metadata.generation;
        let is_status = change.old.as_ref().map(generation) == change.new.as_ref().map(generation);
        if is_status { later(change.object().key()) } else { changed.add(change.object().key()) }
    });
    let later = soon.clone();
    setup.informers.pods.add_event_handler(move |change| {
        controller_ref::owners(change, DaemonSet::KIND).for_each(|(key, _)| later(key))
    });
    let sets = setup.caches.daemon_sets.clone();
    setup.informers.nodes.add_event_handler(move |change| {
        nodes.fetch_add(change.new.is_some().into(), Ordering::Relaxed);
        nodes.fetch_sub(change.old.is_some().into(), Ordering::Relaxed);
        let [old, new] = [&change.old, &change.new]
            .map(|node| node.as_deref().map(|node| (&node.metadata.labels, taints::of(node))));
        if old != new {
            sets.list().iter().for_each(|set| soon(set.key()));
        }
    });
    history::watch::<DaemonSet>(setup, &queue, |set| Some(&set.spec.as_ref()?.selector));
    let controller = Controller { ctx: setup.context(NAME), failures: Mutex::default() };
    setup.workers(NAME, WORKERS, &queue).skip_templates().sync_objects(controller, Controller::sync);
    super::template_history::register_daemon_sets(setup, NAME, HASH_LABEL);
}

struct Controller {
    ctx: Context,
    /// By DaemonSet UID and node: the current back-off, and when the next failed pod may be replaced. Upstream:
    /// `failedPodsBackoff`.
    failures: Mutex<HashMap<(String, String), (Duration, Instant)>>,
}

impl Controller {
    async fn sync(self: Arc<Self>, set: Arc<DaemonSet>) -> Result<Next, SyncError> {
        let Some(spec) = set.spec.as_ref().filter(|_| !set.is_terminating()) else { return Ok(Next::Wait) };
        let selector = Labels::from_object(&spec.selector).ok().filter(|selector| !selector.is_empty());
        let Some(selector) = selector else {
            let message = "This daemon set is selecting all pods. A non-empty selector is required.";
            self.ctx.warn(&*set, "SelectingAll", message);
            return Ok(Next::Wait);
        };
        pod_control::confirm_creations(&self.ctx, &*set, &selector).await?;

        let mut steps = Steps::default();
        let claims = controller_ref::plan_pods(&self.ctx, &*set, &selector, |_| true);
        let owned = controller_ref::execute(&self.ctx, &*set, claims, &mut steps).await?;

        let collisions = set.status.as_ref().and_then(|status| status.collision_count);
        let known = history::claim(&self.ctx, &*set, &selector, &mut steps).await?;
        let history = history::plan(&*set, &spec.template, collisions, HASH_LABEL, known);
        let Some(revision) = history::write(&self.ctx, &*set, &history, &mut steps).await? else {
            let mut set = DaemonSet::clone(&set);
            set.status.get_or_insert_default().collision_count =
                Some(history::next_collision_count(collisions.unwrap_or(0))?);
            self.ctx.update_status(&set).await?;
            return Ok(Next::After(Duration::ZERO));
        };
        let hash = revision.meta_ref().labels.get(HASH_LABEL).cloned().unwrap_or_default();
        let duplicates = Duplicates::of(&history, &hash);
        steps.record(duplicates.merge(&self.ctx, &set, &selector).await)?;

        let nodes = self.ctx.caches.nodes.list();
        let mut observed = Observed::new(&set, &hash, &nodes, &owned, Timestamp::now());
        observed.has_revision =
            history::is_stored(&revision) && !owned.iter().any(|pod| duplicates.covers(pod));
        let (plan, recheck) = self.plan(&observed, &selector, &nodes).await?;
        let (mut plan, retry) = self.apply_backoff(&set, plan);
        let burst = MAX_BURST.max(nodes.len().div_ceil(MAX_SYNCS_TO_FILL));
        let (is_partial, had) = (plan.create.len() > burst, owned.len());
        plan.create.truncate(burst);
        let result = self.execute(&set, &hash, plan).await;

        let owned = controller_ref::plan(&*set, &selector, self.ctx.caches.pods_of(&*set)).kept;
        let observed = Observed::new(&set, &hash, &nodes, &owned, Timestamp::now());
        let status = plan::status(&observed);
        if set.status.as_ref() != Some(&status) {
            let updated = DaemonSet { status: Some(status), ..DaemonSet::clone(&set) };
            steps.record(self.ctx.update_status(&updated).await)?;
        }
        steps.record(result)?;

        let used: HashSet<_> = owned.iter().map(|pod| pod.labels.get(HASH_LABEL)).collect();
        let is_used =
            |revision: &ControllerRevision| used.contains(&revision.meta_ref().labels.get(HASH_LABEL));
        let surplus = history::surplus(&history.old, spec.revision_history_limit, is_used);
        steps.record(history::prune(&self.ctx, &*set, surplus).await)?;

        // Only after progress: a namespace that is being deleted rejects every pod, and that is no error.
        let has_more = is_partial && owned.len() > had;
        let soon = observed
            .next_available()
            .into_iter()
            .chain(retry)
            .chain(recheck)
            .chain(has_more.then_some(Duration::ZERO))
            .min();
        steps.finish_with(soon.map_or(Next::Wait, Next::After))
    }

    /// Plans from the caches. A plan that deletes is redone from the live pods, and skips nodes that have changed.
    /// Also returns when to recheck those.
    async fn plan(
        &self,
        observed: &Observed<'_>,
        selector: &Labels,
        nodes: &[Arc<Node>],
    ) -> Result<(Plan, Option<Duration>), Error> {
        let plan = plan::plan(observed);
        if plan.delete.is_empty() {
            return Ok((plan, None));
        }
        let pods = live::dependents_of(&self.ctx.client, observed.set, selector).await?;
        let mut confirmed = Observed::new(observed.set, observed.hash, nodes, &pods, observed.now);
        confirmed.has_revision = observed.has_revision;
        let mut plan = plan::plan(&confirmed);
        let (client, spec) = (&self.ctx.client, placement::spec_with_tolerations(observed.set));
        let fits: HashMap<_, _> =
            observed.entries.iter().map(|entry| (entry.node.as_str(), entry.eligibility)).collect();
        let mut recheck = None;
        for pod in std::mem::take(&mut plan.delete).into_iter().take(MAX_BURST) {
            let name = placement::target_node_name(&pod).unwrap_or_default();
            let cached = fits.get(name).copied();
            let node =
                if name.is_empty() { None } else { live::find::<Node>(client, &Key::new("", name)).await? };
            if node.map(|node| placement::eligibility(&spec, &node)) == cached {
                plan.delete.push(pod);
            } else {
                recheck = Some(RECHECK_DELAY);
            }
        }
        Ok((plan, recheck))
    }

    /// Removes the failed pods whose node is in back-off from the plan. Also returns when the first back-off ends.
    fn apply_backoff(&self, set: &DaemonSet, mut plan: Plan) -> (Plan, Option<Duration>) {
        let (now, mut soonest) = (Instant::now(), None::<Duration>);
        let mut failures = self.failures.lock();
        failures.retain(|_, (delay, next)| now < *next + *delay * 2);
        plan.failed.retain(|pod| {
            let key = (set.uid().to_owned(), placement::target_node_name(pod).unwrap_or_default().to_owned());
            let (delay, next) = failures.get(&key).copied().unwrap_or((Duration::ZERO, now));
            if next > now {
                soonest = Some(soonest.map_or(next - now, |before| before.min(next - now)));
                return false;
            }
            let delay = BACKOFF.next(delay).max(BACKOFF.initial);
            failures.insert(key, (delay, now + delay));
            true
        });
        (plan, soonest)
    }

    async fn execute(&self, set: &DaemonSet, hash: &str, plan: Plan) -> Result<(), Error> {
        for (pods, word, end, kind, reason) in [
            (&plan.failed, "failed", "kill", EventType::Warning, "FailedDaemonPod"),
            (&plan.succeeded, "succeeded", "delete", EventType::Normal, "SucceededDaemonPod"),
        ] {
            for pod in pods {
                let node = placement::target_node_name(pod).unwrap_or_default();
                let message =
                    format!("Found {word} daemon pod {} on node {node}, will try to {end} it", pod.key());
                self.ctx.recorder.event(client::reference(set), kind, reason, message);
            }
        }
        let template = placement::template(set, hash);
        let (_, failure) = batch::slow_start(plan.create.len(), &template, |at| {
            let mut pod = pods::from_template(&template, set.controller_reference(), set.namespace());
            unknown_fields::inherit(&mut pod, "/spec", set, unknown_fields::POD_SPEC);
            placement::pin_to_node(pod.spec.get_or_insert_default(), &plan.create[at]);
            async move { pod_control::create_for(&self.ctx, set, &pod).await }
        })
        .await;
        let to_delete = plan.failed.iter().chain(&plan.succeeded).chain(&plan.delete).take(MAX_BURST);
        let deleted = batch::all(to_delete.map(|pod| pod_control::delete_for(&self.ctx, set, pod))).await;
        failure.map_or(deleted, Err)
    }
}
