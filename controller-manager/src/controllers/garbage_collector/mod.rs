//! The garbage collector: deletes objects whose owners are gone, and carries out foreground and orphan deletion.
//! Upstream: `GarbageCollector` (`attemptToDeleteItem`, `orphanDependents`).
//!
//! Reads the metadata of all objects of all kinds.

mod connections;
mod graph;
mod monitors;
mod plan;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, Key, Next, PatchKind, Target, WriteOptions};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Preconditions, Status};
use serde_json::{Value, json};
use tracing::{debug, info};

use self::connections::Connections;
use self::graph::{Collection, Item, ORPHAN};
use self::monitors::Monitors;
use self::plan::{Action, OwnerState};
use crate::setup::Setup;
use crate::steps::Steps;
use crate::{discovery, live};

const NAME: &str = "garbage-collector-controller";
const WORKERS: usize = 20;
/// The requeue delay while the graph has not synced.
const UNSYNCED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The requeue delay of a dependent whose owner is not in the graph. If a relist skips that owner, no event reports
/// its deletion.
const UNWATCHED_OWNER_DELAY: Duration = Duration::from_secs(30);
const MAX_DELAY_FACTOR: usize = 30;

/// Missing owners that one sync confirms. Removing their references brings the next sync.
const MAX_MISSING_OWNERS: usize = 500;

pub(super) fn register(setup: &mut Setup) {
    setup.object_counts.enable();
    let monitors = Monitors::new(setup.object_counts.clone());
    setup.informers.visit(&monitors);
    let collector = Collector { client: setup.client.clone(), monitors: monitors.clone() };
    let graph = monitors.clone();
    let subject = move |_: &_, key: &Key| graph.read(|graph| Some(graph.get(&key.name)?.reference()));
    setup.workers(NAME, WORKERS, &monitors.queue).include_undecodable().sync_keys(
        subject,
        collector,
        Collector::sync,
    );
    let (client, drain) = (setup.client.clone(), setup.drain.clone());
    let flags = setup.flags.clone();
    let connect = move || Ok(flags.api.client("windlass-controller-manager")?);
    let connections = Connections::new(client.clone(), Box::new(connect));
    setup.when_synced(move || {
        drain.spawn_until_drain("garbage-discovery", monitors.watch_all(client, connections, drain.clone()));
    });
}

enum OwnerLookup {
    /// The graph has the owner, which is not in foreground deletion.
    Graph,
    Server(Target),
    /// The owner was deleted, and its kind is no longer served.
    Deleted,
}

struct Collector {
    client: Client,
    monitors: Monitors,
}

impl Collector {
    async fn sync(self: Arc<Self>, Key { name: uid, .. }: Key) -> Result<Next, Error> {
        let Some(known) = self.monitors.read(|graph| graph.get(&uid).cloned()) else { return Ok(Next::Wait) };
        if self.monitors.read(|graph| graph.is_settled(&known)) {
            return Ok(Next::Wait);
        }
        if !self.monitors.are_synced() {
            return Ok(Next::After(UNSYNCED_RETRY_DELAY));
        }

        // An owner's kind may stay unserved for good, and waiting for it needs no read.
        if !known.is_terminating && known.owners.iter().any(|owner| self.lookup(&known, owner).is_none()) {
            return Ok(Next::After(UNWATCHED_OWNER_DELAY));
        }

        // The graph may be stale, so the decision is made from the live object.
        let Some(meta) =
            self.read(&known.target()).await?.filter(|meta| meta.uid.as_deref() == Some(uid.as_str()))
        else {
            self.monitors.forget(&uid);
            return Ok(Next::Wait);
        };
        let item = Item::new(&known.collection, &meta);
        // A terminating object's plan ignores its owners, so one that cannot be read must not hold its finalizers.
        let references = if item.is_terminating { &[] } else { &*item.owners };
        let lookups: Option<Vec<_>> =
            references.iter().map(|reference| self.lookup(&item, reference)).collect();
        let Some(lookups) = lookups else { return Ok(Next::After(UNWATCHED_OWNER_DELAY)) };
        let (mut owners, mut missing, mut delays) = (Vec::new(), 0, Vec::new());
        for (reference, lookup) in item.owners.iter().zip(lookups) {
            let owner = match lookup {
                OwnerLookup::Server(target) if missing < MAX_MISSING_OWNERS => {
                    self.owner(&item, reference, &target).await?
                }
                OwnerLookup::Deleted => OwnerState::Absent,
                _ => OwnerState::Solid,
            };
            missing += usize::from(owner == OwnerState::Absent);
            if owner != OwnerState::Absent && self.monitors.read(|graph| graph.get(&reference.uid).is_none())
            {
                // A kind that cannot be listed stays unwatched, so an owner with many dependents is polled less often.
                let siblings = self.monitors.read(|graph| graph.count_dependents(&reference.uid));
                delays.push(UNWATCHED_OWNER_DELAY * siblings.clamp(1, MAX_DELAY_FACTOR) as u32);
            }
            owners.push(owner);
        }
        // Not under the graph's lock, which the informers of all kinds need.
        let dependents: Vec<_> = self.monitors.read(|graph| graph.dependents(&uid).cloned().collect());
        let action =
            plan::plan(&item, &owners, dependents.iter().map(|it| &**it).filter(|it| item.can_own(it)));
        debug!(target = item.target().path(), ?action, "garbage collector processed an object");
        self.execute(&item, &meta, action).await?;
        Ok(delays.into_iter().min().map_or(Next::Wait, Next::After))
    }

    async fn read(&self, target: &Target) -> Result<Option<ObjectMeta>, Error> {
        match self.client.get(target).await {
            Ok(json) => live::metadata(&json).map(Some),
            // A server that does not know the kind says "not found" as well, but names no object.
            Err(Error::Api(status)) if status.code == Some(404) && names_object(&status) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Where to look an owner up. `None` if a cluster-scoped object names a namespaced owner, or if the kind is not
    /// served and no watch reported the owner's deletion: the reference may be misspelled, or await its CRD's restore.
    fn lookup(&self, item: &Item, reference: &OwnerReference) -> Option<OwnerLookup> {
        let known = self.monitors.read(|graph| graph.get(&reference.uid).cloned());
        // The graph is trusted only where it keeps the dependent.
        if known
            .is_some_and(|owner| owner.matches_reference(reference, item) && !owner.is_deleting_dependents())
        {
            return Some(OwnerLookup::Graph);
        }
        let group = reference.api_version.split_once('/').map_or("", |(group, _)| group);
        let Some(resource) = self.monitors.resource(group, &reference.kind) else {
            return self
                .monitors
                .read(|graph| graph.was_deleted(reference, item))
                .then_some(OwnerLookup::Deleted);
        };
        if resource.namespaced && item.namespace.is_empty() {
            return None;
        }
        let namespace = if resource.namespaced { &*item.namespace } else { "" };
        Some(OwnerLookup::Server(resource.target.in_namespace(namespace).named(&reference.name)))
    }

    async fn owner(
        &self,
        item: &Item,
        reference: &OwnerReference,
        target: &Target,
    ) -> Result<OwnerState, Error> {
        let state = |owner: &Item| {
            if owner.is_deleting_dependents() { OwnerState::Waiting } else { OwnerState::Solid }
        };
        let was_deleted = || self.monitors.read(|graph| graph.was_deleted(reference, item));
        let meta = match self.read(target).await {
            // The owner's CRD was deleted since discovery.
            Err(error) if error.is_not_found_or_unserved() && was_deleted() => None,
            meta => meta?.filter(|meta| meta.uid.as_ref() == Some(&reference.uid)),
        };
        Ok(meta.map_or(OwnerState::Absent, |meta| state(&Item::new(&item.collection, &meta))))
    }

    async fn execute(&self, item: &Item, meta: &ObjectMeta, action: Action) -> Result<(), Error> {
        match action {
            Action::Keep => Ok(()),
            Action::Enqueue(dependents) => {
                let keys: Vec<_> = self.monitors.read(|graph| {
                    dependents.iter().filter_map(|uid| Some(graph.get(uid)?.queue_key())).collect()
                });
                keys.into_iter().for_each(|key| self.monitors.queue.add(key));
                Ok(())
            }
            Action::RemoveFinalizer(finalizer) => self.remove_finalizer(item, meta, finalizer).await,
            Action::Orphan(dependents) => {
                let mut steps = Steps::default();
                for dependent in dependents {
                    steps.record(self.orphan(&dependent, &item.uid).await)?;
                }
                steps.finish()?;

                self.orphan_unseen(item).await?;
                self.remove_finalizer(item, meta, ORPHAN).await
            }
            Action::RemoveOwners(dangling) => {
                let dangling: HashSet<_> = dangling.into_iter().collect();
                self.keep_owners(item, meta, |owner| !dangling.contains(&owner.uid)).await
            }
            Action::Delete { policy, unblock } => {
                if unblock && item.owners.iter().any(|owner| owner.block_owner_deletion == Some(true)) {
                    let mut owners = item.owners.to_vec();
                    owners.iter_mut().for_each(|owner| owner.block_owner_deletion = Some(false));
                    self.patch(item, meta, json!({"ownerReferences": owners})).await?;
                    // The delete needs the new resourceVersion.
                    self.monitors.queue.add(item.queue_key());
                    return Ok(());
                }
                self.delete(item, meta, policy).await
            }
        }
    }

    async fn remove_finalizer(&self, item: &Item, meta: &ObjectMeta, finalizer: &str) -> Result<(), Error> {
        let rest: Vec<_> = meta.finalizers.iter().flatten().filter(|one| *one != finalizer).collect();
        self.patch(item, meta, json!({"finalizers": rest})).await
    }

    async fn orphan(&self, dependent: &str, owner: &str) -> Result<(), Error> {
        let Some(known) = self.monitors.read(|graph| graph.get(dependent).cloned()) else { return Ok(()) };
        let Some(meta) = self.read(&known.target()).await? else { return Ok(()) };
        let item = Item::new(&known.collection, &meta);
        self.keep_owners(&item, &meta, |reference| reference.uid != owner).await
    }

    /// Orphans the dependents that the watches have not delivered yet; they would be collected with the owner dangling.
    async fn orphan_unseen(&self, owner: &Item) -> Result<(), Error> {
        let namespace = &*owner.namespace;
        for resource in
            self.monitors.listed().into_iter().filter(|one| one.namespaced || namespace.is_empty())
        {
            let (target, mut dependents) = (resource.target.in_namespace(namespace), Vec::new());
            let keep = |metadata: ObjectMeta| {
                if metadata.owner_references.iter().flatten().any(|reference| reference.uid == *owner.uid) {
                    dependents.push(metadata);
                }
            };
            match live::scan_metadata(&self.client, &target, keep).await {
                Err(error) if !discovery::was_removed(&self.client, &target, &error).await? => {
                    return Err(error);
                }
                _ => {}
            }
            let collection = Arc::new(Collection { target, kind: resource.kind });
            for meta in dependents {
                let item = Item::new(&collection, &meta);
                self.keep_owners(&item, &meta, |reference| reference.uid != *owner.uid).await?;
            }
        }
        Ok(())
    }

    async fn keep_owners(
        &self,
        item: &Item,
        meta: &ObjectMeta,
        keep: impl Fn(&OwnerReference) -> bool,
    ) -> Result<(), Error> {
        let rest: Vec<_> = item.owners.iter().filter(|owner| keep(owner)).collect();
        if rest.len() == item.owners.len() {
            return Ok(());
        }
        self.patch(item, meta, json!({"ownerReferences": rest})).await
    }

    /// Patches the metadata. A merge patch replaces whole lists, so it is conditional on the resourceVersion.
    async fn patch(&self, item: &Item, meta: &ObjectMeta, mut change: Value) -> Result<(), Error> {
        change["uid"] = json!(meta.uid);
        change["resourceVersion"] = json!(meta.resource_version);
        let patch = json!({"metadata": change}).to_string();
        live::ignore_not_found(
            self.client.patch(&item.target(), PatchKind::Merge, patch.into(), &WriteOptions::default()).await,
        )
    }

    async fn delete(&self, item: &Item, meta: &ObjectMeta, policy: &str) -> Result<(), Error> {
        info!(target = item.target().path(), policy, "deleting an object whose owners are gone");
        let only_if =
            Preconditions { uid: meta.uid.clone(), resource_version: meta.resource_version.clone() };
        live::delete(&self.client, &item.target(), only_if, policy).await
    }
}

fn names_object(status: &Status) -> bool {
    status.details.as_ref().and_then(|details| details.name.as_ref()).is_some_and(|name| !name.is_empty())
}
