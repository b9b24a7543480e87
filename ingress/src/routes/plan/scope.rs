//! Names the objects that a build or a pass of the leader covers.

use std::collections::BTreeSet;

use client::Key;

use crate::routes::cluster::GatewayApiKind;
use crate::routes::objects::{Object, Store};

/// The most objects that [`Scope::insert`] collects, as for a leader that never comes.
const MAX_COLLECTED: usize = 4096;

/// An object's key and kind, which is `None` for an Ingress.
pub(crate) type ObjectId = (Key, Option<GatewayApiKind>);

#[derive(Debug, Default)]
pub(crate) enum Scope {
    #[default]
    All,
    Only(BTreeSet<ObjectId>),
}

impl Scope {
    /// Adds an object. Too many widen the scope to all.
    pub(crate) fn insert(&mut self, id: ObjectId) {
        match self {
            Self::Only(ids) if ids.len() < MAX_COLLECTED => _ = ids.insert(id),
            _ => *self = Self::All,
        }
    }

    /// Returns the scope, and leaves an empty one.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Only(BTreeSet::new()))
    }

    /// The objects of `store`, which has those of `kind`, in the order of their keys.
    pub(crate) fn select<'a, B, S>(
        &'a self,
        kind: Option<GatewayApiKind>,
        store: &'a Store<B, S>,
    ) -> Vec<(&'a Key, &'a Object<B, S>)> {
        match self {
            Self::All => store.iter().collect(),
            Self::Only(ids) => {
                let keys = ids.iter().filter(|(_, of)| *of == kind);
                keys.filter_map(|(key, _)| Some((key, store.get(key)?))).collect()
            }
        }
    }

    /// The selected objects in the order that decides conflicts: the oldest first, then by namespace and name.
    pub(super) fn by_age<'a, B, S>(
        &'a self,
        kind: Option<GatewayApiKind>,
        store: &'a Store<B, S>,
    ) -> Vec<(&'a Key, &'a Object<B, S>)> {
        let mut all = self.select(kind, store);
        all.sort_by(|(_, one), (_, other)| one.created.cmp(&other.created));
        all
    }
}
