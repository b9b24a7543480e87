//! The desired elements of a table's sets and maps, by owner, and their changes since the last transaction.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::sync::Arc;

/// The source of an element: an object, or a part of the proxy.
pub type Owner = client::Key;

/// The name of a set or map, and a key in it.
type ElementId = (&'static str, String);

/// An element of a set or map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    /// The set or map.
    pub set: &'static str,
    /// The key as nft writes it: parts joined with " . ".
    pub key: String,
    /// The value of a map's element; empty in a set.
    pub value: String,
}

impl Element {
    /// An element of a map.
    pub fn new(set: &'static str, key: impl Into<String>, value: impl Into<String>) -> Self {
        Self { set, key: key.into(), value: value.into() }
    }

    /// An element of a set.
    pub fn member(set: &'static str, key: impl Into<String>) -> Self {
        Self::new(set, key, "")
    }
}

/// The desired elements of one table. If several owners want the same key, the first by name has it until it lets go.
#[derive(Debug, Default)]
pub(super) struct Elements {
    owned: HashMap<Owner, Vec<ElementId>>,
    /// The values by owner, sorted. Nearly every key has one owner.
    desired: BTreeMap<ElementId, Vec<(Arc<Owner>, String)>>,
    /// The kernel's value of each key that was touched since the last commit.
    before: BTreeMap<ElementId, Option<String>>,
}

impl Elements {
    /// Replaces everything that `owner` wants.
    pub(super) fn set(&mut self, owner: &Owner, elements: Vec<Element>) {
        let new: BTreeMap<ElementId, String> =
            elements.into_iter().map(|one| ((one.set, one.key), one.value)).collect();
        let position =
            |claims: &[(Arc<Owner>, String)]| claims.binary_search_by(|(one, _)| (**one).cmp(owner));
        for id in self.owned.remove(owner).into_iter().flatten().filter(|id| !new.contains_key(id)) {
            self.touch(&id);
            if let Some(claims) = self.desired.get_mut(&id)
                && let Ok(at) = position(claims)
            {
                claims.remove(at);
                if claims.is_empty() {
                    self.desired.remove(&id);
                }
            }
        }
        if new.is_empty() {
            return;
        }
        let (shared, mut ids) = (Arc::new(owner.clone()), Vec::with_capacity(new.len()));
        for (id, value) in new {
            let known = self.desired.get(&id).and_then(|claims| Some(&claims[position(claims).ok()?].1));
            if known != Some(&value) {
                self.touch(&id);
                let claims = self.desired.entry(id.clone()).or_insert_with(|| Vec::with_capacity(1));
                match position(claims) {
                    Ok(at) => claims[at].1 = value,
                    Err(at) => claims.insert(at, (shared.clone(), value)),
                }
            }
            ids.push(id);
        }
        self.owned.insert(owner.clone(), ids);
    }

    fn effective(&self, id: &ElementId) -> Option<&String> {
        self.desired.get(id)?.first().map(|(_, value)| value)
    }

    fn touch(&mut self, id: &ElementId) {
        if !self.before.contains_key(id) {
            let now = self.effective(id).cloned();
            self.before.insert(id.clone(), now);
        }
    }

    /// The key and value of each desired element of one set.
    pub(super) fn of(&self, set: &'static str) -> impl Iterator<Item = (&String, &String)> {
        let own = self.desired.range((set, String::new())..).take_while(move |(id, _)| id.0 == set);
        own.filter_map(|((_, key), claims)| Some((key, &claims.first()?.1)))
    }

    /// The difference to the kernel's state, as removals and additions by set. The changes count as applied, so a
    /// caller that fails to apply them must replace the whole table.
    pub(super) fn take_changes(&mut self) -> Changes {
        let mut changes = Changes::default();
        for (id, before) in std::mem::take(&mut self.before) {
            let now = self.effective(&id);
            if before.as_ref() == now {
                continue;
            }
            let (set, key) = (id.0, &id.1);
            if let Some(value) = &before {
                changes.removed.entry(set).or_default().push((key.clone(), value.clone()));
            }
            if let Some(value) = now {
                changes.added.entry(set).or_default().push((key.clone(), value.clone()));
            }
        }
        changes
    }
}

/// Key and value of each element, by set.
pub(super) type BySet = BTreeMap<&'static str, Vec<(String, String)>>;

/// The element changes of one transaction.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    /// Elements to delete.
    pub removed: BySet,
    /// Elements to add.
    pub added: BySet,
}

impl Changes {
    /// The nft commands for a table such as `ip windlass-services`.
    pub(super) fn commands(&self, table: &str) -> String {
        let mut text = String::new();
        for (verb, sets) in [("delete", &self.removed), ("add", &self.added)] {
            for (set, elements) in sets {
                write_elements(&mut text, &format!("{verb} element {table} {set}"), elements);
            }
        }
        text
    }
}

/// Writes `head { a, b : c }`.
pub(super) fn write_elements(text: &mut String, head: &str, elements: &[(String, String)]) {
    let _ = write!(text, "{head} {{ ");
    for (index, (key, value)) in elements.iter().enumerate() {
        let colon = if value.is_empty() { "" } else { " : " };
        text.extend([if index == 0 { "" } else { ", " }, key, colon, value]);
    }
    text.push_str(" }\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(name: &str) -> Owner {
        Owner::new("default", name)
    }

    #[test]
    fn a_key_wanted_twice_passes_to_the_next_owner_in_one_step() {
        let mut elements = Elements::default();
        elements.set(&owner("a"), vec![Element::new("services", "10.0.0.1", "goto a")]);
        elements.set(&owner("b"), vec![Element::new("services", "10.0.0.1", "goto b")]);
        assert_eq!(
            elements.take_changes().commands("ip t"),
            "add element ip t services { 10.0.0.1 : goto a }\n"
        );
        elements.set(&owner("a"), vec![]);
        assert_eq!(
            elements.take_changes().commands("ip t"),
            "delete element ip t services { 10.0.0.1 : goto a }\nadd element ip t services { 10.0.0.1 : goto b }\n"
        );
    }

    #[test]
    fn an_element_added_and_removed_between_commits_is_no_change() {
        let mut elements = Elements::default();
        elements.set(&owner("a"), vec![Element::member("ips", "10.0.0.1")]);
        elements.set(&owner("a"), vec![]);
        assert_eq!(elements.take_changes(), Changes::default());
    }
}
