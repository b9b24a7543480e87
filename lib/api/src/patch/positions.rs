//! Finds the items of a list by their merge key.

use std::collections::HashMap;

use serde_json::Value;

/// The position of the first item with each merge key or, in a list without one, of each value.
pub(super) struct Positions<'k> {
    merge_key: Option<&'k str>,
    first: HashMap<Value, usize>,
    /// The first item that lacks the merge key.
    keyless: Option<usize>,
}

impl<'k> Positions<'k> {
    pub(super) fn of(items: &[Value], merge_key: Option<&'k str>) -> Self {
        let mut positions = Self { merge_key, first: HashMap::with_capacity(items.len()), keyless: None };
        for (at, item) in items.iter().enumerate() {
            positions.add(item, at);
        }
        positions
    }

    /// Records an item's position, unless an earlier item has its key.
    pub(super) fn add(&mut self, item: &Value, at: usize) {
        match self.key(item) {
            Some(key) => _ = self.first.entry(key.clone()).or_insert(at),
            None => _ = self.keyless.get_or_insert(at),
        }
    }

    /// The position of the first item with the same key.
    pub(super) fn find(&self, item: &Value) -> Option<usize> {
        self.key(item).map_or(self.keyless, |key| self.first.get(key).copied())
    }

    pub(super) fn contains(&self, item: &Value) -> bool {
        self.find(item).is_some()
    }

    fn key<'v>(&self, item: &'v Value) -> Option<&'v Value> {
        self.merge_key.map_or(Some(item), |key| item.get(key))
    }
}
