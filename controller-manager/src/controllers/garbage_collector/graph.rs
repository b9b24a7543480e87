//! The ownership graph of all objects. Upstream: `GraphBuilder` and its `node`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use client::{Interner, Key, Target};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::object_meta::{self, CachedObject};

static NAMESPACES: Interner<str> = Interner::new();

/// The finalizer that keeps an owner until its blocking dependents are deleted.
pub(super) const FOREGROUND: &str = "foregroundDeletion";
/// The finalizer that keeps an owner until its dependents are orphaned.
pub(super) const ORPHAN: &str = "orphan";

/// A kind and its collection's path.
#[derive(Debug, PartialEq)]
pub(super) struct Collection {
    pub(super) target: Target,
    pub(super) kind: String,
}

/// What the collector knows of an object.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Item {
    pub(super) collection: Arc<Collection>,
    pub(super) namespace: Arc<str>,
    name: Box<str>,
    pub(super) uid: Arc<str>,
    pub(super) owners: Arc<[OwnerReference]>,
    pub(super) is_terminating: bool,
    /// Only [`FOREGROUND`] and [`ORPHAN`].
    pub(super) finalizers: Vec<&'static str>,
}

fn gc_finalizers(finalizers: &[String]) -> Vec<&'static str> {
    [FOREGROUND, ORPHAN].into_iter().filter(|name| finalizers.iter().any(|one| one == name)).collect()
}

impl Item {
    pub(super) fn new(collection: &Arc<Collection>, meta: &ObjectMeta) -> Self {
        Self {
            collection: collection.clone(),
            namespace: NAMESPACES.intern(meta.namespace.as_deref().unwrap_or_default()),
            name: meta.name.as_deref().unwrap_or_default().into(),
            uid: meta.uid.as_deref().unwrap_or_default().into(),
            owners: meta.owner_references.as_deref().unwrap_or_default().into(),
            is_terminating: meta.deletion_timestamp.is_some(),
            finalizers: gc_finalizers(meta.finalizers.as_deref().unwrap_or_default()),
        }
    }

    /// Builds the item for an object of the shared caches.
    pub(super) fn cached<K: CachedObject>(collection: &Arc<Collection>, object: &K) -> Self {
        let (identity, meta_ref) = (object.identity(), object.meta_ref());
        Self {
            collection: collection.clone(),
            namespace: NAMESPACES.intern(identity.namespace),
            name: identity.name.into(),
            uid: identity.uid.into(),
            owners: object.shared_owners(),
            is_terminating: meta_ref.is_terminating,
            finalizers: gc_finalizers(meta_ref.finalizers),
        }
    }

    /// The object's API path.
    pub(super) fn target(&self) -> Target {
        self.collection.target.clone().in_namespace(&self.namespace).named(&self.name)
    }

    /// The object's key in the work queue: its namespace and UID.
    pub(super) fn queue_key(&self) -> Key {
        Key::new(&*self.namespace, &*self.uid)
    }

    pub(super) fn reference(&self) -> ObjectReference {
        let Collection { target, kind } = &*self.collection;
        object_meta::reference(target, kind, &Key::new(&*self.namespace, &*self.name), self.uid.to_string())
    }

    /// An owner reference does not reach into another namespace.
    pub(super) fn can_own(&self, dependent: &Self) -> bool {
        self.namespace.is_empty() || self.namespace == dependent.namespace
    }

    fn waits_with(&self, finalizer: &str) -> bool {
        self.is_terminating && self.finalizers.contains(&finalizer)
    }

    /// Whether the object is in foreground deletion.
    pub(super) fn is_deleting_dependents(&self) -> bool {
        self.waits_with(FOREGROUND)
    }

    /// Whether the object is being deleted with the `Orphan` policy.
    pub(super) fn orphans_dependents(&self) -> bool {
        self.waits_with(ORPHAN)
    }

    /// Whether `reference`, which has this object's UID, also matches its group, kind, name and namespace.
    pub(super) fn matches_reference(&self, reference: &OwnerReference, dependent: &Self) -> bool {
        let group = reference.api_version.split_once('/').map_or("", |(group, _)| group);
        self.can_own(dependent)
            && self.collection.target.group == group
            && self.collection.kind == reference.kind
            && *self.name == reference.name
    }
}

/// All objects and their owner references. Each mutation returns the UIDs to enqueue.
#[derive(Debug, Default)]
pub(super) struct Graph {
    items: HashMap<Arc<str>, Arc<Item>>,
    dependents: HashMap<String, BTreeSet<Arc<str>>>,
    /// Owners whose deletion a watch reported, while they have dependents. Upstream: `absentOwnerCache`.
    deleted: HashMap<Arc<str>, Item>,
}

impl Graph {
    pub(super) fn get(&self, uid: &str) -> Option<&Arc<Item>> {
        self.items.get(uid)
    }

    pub(super) fn dependents(&self, uid: &str) -> impl Iterator<Item = &Arc<Item>> + Clone {
        self.dependents.get(uid).into_iter().flatten().filter_map(|uid| self.items.get(uid))
    }

    pub(super) fn count_dependents(&self, uid: &str) -> usize {
        self.dependents.get(uid).map_or(0, BTreeSet::len)
    }

    /// Adds or updates an object.
    pub(super) fn put(&mut self, item: Item) -> Vec<String> {
        if self.items.get(&item.uid).is_some_and(|before| **before == item) {
            return Vec::new();
        }
        let item = Arc::new(item);
        let before = self.items.remove(&item.uid);
        self.items.insert(item.uid.clone(), item.clone());
        for owner in before.iter().flat_map(|before| before.owners.iter()) {
            self.unlink(&owner.uid, &item.uid);
        }
        for owner in item.owners.iter() {
            self.dependents.entry(owner.uid.clone()).or_default().insert(item.uid.clone());
        }
        self.deleted.remove(&item.uid);
        if let Some(before) = &before {
            self.prune_deleted(&before.owners);
        }

        let mut to_enqueue = Vec::new();
        let owners = before.iter().flat_map(|before| before.owners.iter()).chain(item.owners.iter());
        // An owner in foreground deletion may no longer be blocked by this object.
        to_enqueue.extend(owners.filter(|owner| self.waits(&owner.uid)).map(|owner| owner.uid.clone()));
        if item.is_deleting_dependents() {
            to_enqueue.extend(self.dependents(&item.uid).map(|dependent| dependent.uid.to_string()));
        }
        if !self.is_settled(&item) {
            to_enqueue.push(item.uid.to_string());
        }
        to_enqueue
    }

    /// Whether the collector has nothing to do: all owners exist and stay, and no deletion finalizer is pending.
    pub(super) fn is_settled(&self, item: &Item) -> bool {
        let is_solid = |owner: &OwnerReference| {
            let known = self.get(&owner.uid);
            known.is_some_and(|known| known.matches_reference(owner, item) && !known.is_deleting_dependents())
        };
        !item.is_deleting_dependents() && !item.orphans_dependents() && item.owners.iter().all(is_solid)
    }

    /// The UIDs of all objects that are not settled, sorted.
    pub(super) fn unsettled(&self) -> Vec<String> {
        let unsettled = self.items.values().filter(|item| !self.is_settled(item));
        let mut uids: Vec<_> = unsettled.map(|item| item.uid.to_string()).collect();
        uids.sort_unstable();
        uids
    }

    /// Removes an object that a watch reported as deleted. Once its CRD is gone too, no read can confirm that.
    pub(super) fn record_deletion(&mut self, item: Item) -> Vec<String> {
        let to_enqueue = self.remove(&item.uid);
        if self.count_dependents(&item.uid) > 0 {
            self.deleted.insert(item.uid.clone(), item);
        }
        to_enqueue
    }

    /// Whether a watch reported the deletion of the owner that `reference` names.
    pub(super) fn was_deleted(&self, reference: &OwnerReference, dependent: &Item) -> bool {
        self.deleted
            .get(reference.uid.as_str())
            .is_some_and(|owner| owner.matches_reference(reference, dependent))
    }

    /// Removes an object that is deleted or no longer served.
    pub(super) fn remove(&mut self, uid: &str) -> Vec<String> {
        let Some(item) = self.items.remove(uid) else { return Vec::new() };
        for owner in item.owners.iter() {
            self.unlink(&owner.uid, uid);
        }
        self.prune_deleted(&item.owners);

        let waiting =
            item.owners.iter().filter(|owner| self.waits(&owner.uid)).map(|owner| owner.uid.clone());
        let mut to_enqueue: Vec<_> = waiting.collect();
        to_enqueue.extend(self.dependents(uid).map(|dependent| dependent.uid.to_string()));
        to_enqueue
    }

    /// Replaces all objects of a resource after a list.
    pub(super) fn replace(&mut self, resource: &Target, items: Vec<Item>) -> Vec<String> {
        let is_of = |Item { collection, .. }: &Item| {
            collection.target.resource == resource.resource && collection.target.group == resource.group
        };
        let fresh: BTreeSet<_> = items.iter().map(|item| item.uid.clone()).collect();
        let gone = self.items.values().filter(|item| is_of(item) && !fresh.contains(&item.uid));
        let gone: Vec<_> = gone.map(|item| item.uid.clone()).collect();
        let mut to_enqueue: Vec<_> = gone.iter().flat_map(|uid| self.remove(uid)).collect();
        to_enqueue.extend(items.into_iter().flat_map(|item| self.put(item)));
        to_enqueue
    }

    fn waits(&self, uid: &str) -> bool {
        self.items.get(uid).is_some_and(|item| item.is_deleting_dependents())
    }

    fn prune_deleted(&mut self, owners: &[OwnerReference]) {
        for owner in owners.iter().filter(|owner| !self.dependents.contains_key(&owner.uid)) {
            self.deleted.remove(owner.uid.as_str());
        }
    }

    fn unlink(&mut self, owner: &str, dependent: &str) {
        if let Some(dependents) = self.dependents.get_mut(owner) {
            dependents.remove(dependent);
            if dependents.is_empty() {
                self.dependents.remove(owner);
            }
        }
    }
}
