//! The served versions of all CRDs, indexed so that a lookup or a change touches one group.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::Custom;

/// Custom resources by group and plural.
#[derive(Default)]
pub(super) struct CustomResources {
    groups: HashMap<String, BTreeMap<String, Vec<Custom>>>,
    count: usize,
}

impl CustomResources {
    /// The served versions of a resource.
    pub(super) fn versions(&self, group: &str, plural: &str) -> &[Custom] {
        self.groups.get(group).and_then(|plurals| plurals.get(plural)).map_or(&[], Vec::as_slice)
    }

    /// The resources of a group, in the order of their plurals.
    pub(super) fn of_group<'a>(&'a self, group: &str) -> impl Iterator<Item = &'a Custom> + use<'a> {
        self.groups.get(group).into_iter().flat_map(BTreeMap::values).flatten()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Custom> {
        self.groups.values().flat_map(BTreeMap::values).flatten()
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn insert(&mut self, custom: Custom) {
        let plurals = self.groups.entry(custom.resource.group.clone()).or_default();
        plurals.entry(custom.resource.plural.clone()).or_default().push(custom);
        self.count += 1;
    }

    /// Undoes the [`Self::insert`] of this very resource. Its successor has the same names.
    pub(super) fn remove(&mut self, custom: &Custom) {
        let resource = &custom.resource;
        let Some(plurals) = self.groups.get_mut(&resource.group) else { return };
        let Some(versions) = plurals.get_mut(&resource.plural) else { return };

        self.count -= versions.extract_if(.., |served| Arc::ptr_eq(&served.resource, resource)).count();
        if versions.is_empty() {
            plurals.remove(&resource.plural);
        }
        if plurals.is_empty() {
            self.groups.remove(&resource.group);
        }
    }
}
