//! Replica sets and replication controllers: as many pods of a template as asked for.
//!
//! Reads the owner, its pods, and the pods of its sibling replica sets (where to scale down first).

mod kinds;
mod plan;
pub(super) mod rank;
mod status;

use std::sync::Arc;

use client::{Api, Cache, Change, Error, Index, Informer, Key, Next, Object, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use self::kinds::{Replicated, Wanted};
use self::plan::Scale;
use crate::pod_control::PodControl;
use crate::setup::{Caches, Setup};
use crate::{batch, claim, live, pods};

const WORKERS: usize = 5;

/// Adds the controller of replica sets.
pub(super) fn add(setup: &mut Setup) {
    let caches = setup.caches.clone();
    let siblings = caches.replica_sets_by_owner.clone();
    let queue = watch(&mut setup.informers.replica_sets, &mut setup.informers.pods);
    run(setup, queue, caches.replica_sets.clone(), Some(siblings));
}

/// Adds the controller of replication controllers.
pub(super) fn add_replication_controllers(setup: &mut Setup) {
    let queue = watch(&mut setup.informers.replication_controllers, &mut setup.informers.pods);
    let owners = setup.caches.replication_controllers.clone();
    run(setup, queue, owners, None);
}

/// Handlers that ask for an owner when it or one of its pods changes.
fn watch<O: Replicated>(owners: &mut Informer<O>, pods: &mut Informer<Pod>) -> WorkQueue<Key> {
    let queue = WorkQueue::new();
    let (changed, cache) = (queue.clone(), owners.cache());
    owners.tell(move |change| changed.add(change.object().key()));
    let changed = queue.clone();
    pods.tell(move |change| owners_of(change, &cache).for_each(|key| changed.add(key)));
    queue
}

/// The owners that a changed pod has or had; for an orphan, those that might take it.
fn owners_of<O: Replicated>(change: &Change<Pod>, owners: &Cache<O>) -> impl Iterator<Item = Key> {
    let named = [&change.old, &change.new].into_iter().flatten().filter_map(|pod| {
        let owner =
            pod.controller().filter(|owner| owner.kind == O::KIND && owner.api_version == O::API_VERSION)?;
        Some(Key::new(pod.namespace(), &owner.name))
    });
    let mut keys: Vec<_> = named.collect();
    if let Some(orphan) =
        change.new.as_ref().filter(|pod| pod.controller().is_none() && !pod.is_terminating())
    {
        let selecting = owners.in_namespace(orphan.namespace()).into_iter().filter(|owner| {
            orphan
                .metadata
                .labels
                .as_ref()
                .is_some_and(|labels| owner.wanted().is_ok_and(|it| it.selector.matches(labels)))
        });
        keys.extend(selecting.map(|owner| owner.key()));
    }
    keys.into_iter()
}

fn run<O: Replicated>(
    setup: &mut Setup,
    queue: WorkQueue<Key>,
    owners: Cache<O>,
    siblings: Option<Index<O>>,
) {
    let controller = Arc::new(Controller {
        api: setup.client.api(),
        pods: PodControl::new(setup, O::COMPONENT),
        caches: setup.caches.clone(),
        owners,
        siblings,
    });
    setup.run(O::COMPONENT, WORKERS, &queue, move |key| {
        let controller = controller.clone();
        async move { controller.sync(&key).await }
    });
}

struct Controller<O> {
    api: Api<O>,
    pods: PodControl,
    caches: Arc<Caches>,
    owners: Cache<O>,
    /// Owners by the uid of their own owner, if their kind has any.
    siblings: Option<Index<O>>,
}

impl<O: Replicated> Controller<O> {
    async fn sync(&self, key: &Key) -> Result<Next, Error> {
        let Some(owner) = self.owners.get(key) else { return Ok(Next::Wait) };
        // Validation lets no selector pass that cannot be read; there is nothing to try again.
        let Ok(wanted) = owner.wanted() else { return Ok(Next::Wait) };
        let mut candidates = self.caches.pods_by_owner.get(owner.uid());
        let is_ending =
            |pod: &&Arc<Pod>| pod.is_terminating() && !pods::is_finished(pod) && wanted.selects(pod);
        let terminating = candidates.iter().filter(is_ending).count();
        candidates.retain(|pod| pods::is_active(pod));
        candidates.extend(
            self.caches.orphan_pods.get(owner.namespace()).into_iter().filter(|pod| pods::is_active(pod)),
        );
        let claims = claim::plan(&*owner, &wanted.selector, candidates);
        let active = claim::execute(&self.api, &*owner, &self.pods.api, &self.caches.pods, claims).await?;

        let scale = if owner.is_terminating() {
            Scale::Keep
        } else {
            plan::plan(
                wanted.replicas,
                wanted.min_ready_seconds,
                &active,
                &self.related(&owner),
                Timestamp::now(),
            )
        };
        let failure = match scale {
            Scale::Keep => None,
            Scale::Up(count) => self.create(&owner, count).await,
            Scale::Down(_) => match self.scale_down(&owner, &wanted).await {
                Err(error) if error.is_conflict() => return Err(error),
                result => result.err(),
            },
        };
        let now = Timestamp::now();
        let status = status::status(&*owner, &wanted, &active, terminating, failure.as_ref(), now);
        if status != owner.status() {
            self.owners.observe(&self.api.update_status(&owner.with_status(status)).await?);
        }
        match failure {
            Some(error) => Err(error),
            None => Ok(status::next_look(&active, wanted.min_ready_seconds, now)),
        }
    }

    /// Picks from the live pods: the cache may still count some that have failed or are deleted already.
    async fn scale_down(&self, owner: &O, wanted: &Wanted<'_>) -> Result<(), Error> {
        let mut active = live::pods_of(&self.pods.client, owner, &wanted.selector).await?;
        active.retain(|pod| pods::is_active(pod));
        match plan::plan(
            wanted.replicas,
            wanted.min_ready_seconds,
            &active,
            &self.related(owner),
            Timestamp::now(),
        ) {
            Scale::Down(surplus) => batch::all(surplus.iter().map(|pod| self.pods.delete(owner, pod))).await,
            Scale::Keep | Scale::Up(_) => Ok(()),
        }
    }

    /// Pods of all owners that belong to the same deployment.
    fn related(&self, owner: &O) -> Vec<Arc<Pod>> {
        let siblings = match (&self.siblings, owner.controller()) {
            (Some(siblings), Some(parent)) => siblings.get(&parent.uid),
            _ => Vec::new(),
        };
        let uids = siblings.iter().map(|sibling| sibling.uid()).chain([owner.uid()]);
        let mut uids: Vec<_> = uids.collect();
        uids.sort_unstable();
        uids.dedup();
        uids.into_iter().flat_map(|uid| self.caches.pods_by_owner.get(uid)).collect()
    }

    async fn create(&self, owner: &O, count: usize) -> Option<Error> {
        let Ok(wanted) = owner.wanted() else { return None };
        let pod = pods::from_template(wanted.template, owner.controller_reference(), owner.namespace());
        batch::slow_start(count, |_| self.pods.create(owner, &pod)).await.1
    }
}
