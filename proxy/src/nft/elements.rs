//! The desired elements of a table's sets and maps, by owner, and their changes since the last transaction.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write;
use std::sync::Arc;

/// The source of an element: an object, or a part of the proxy.
pub(crate) type Owner = client::Key;

/// The name of a set or map, and a key in it.
type ElementId = (&'static str, String);

/// An element of a set or map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Element {
    /// The set or map.
    pub set: &'static str,
    /// The key as nft writes it: parts joined with " . ".
    pub key: String,
    /// The value of a map's element; empty in a set.
    pub value: String,
}

impl Element {
    /// An element of a map.
    pub(crate) fn new(set: &'static str, key: impl Into<String>, value: impl Into<String>) -> Self {
        Self { set, key: key.into(), value: value.into() }
    }

    /// An element of a set.
    pub(crate) fn member(set: &'static str, key: impl Into<String>) -> Self {
        Self::new(set, key, "")
    }
}

/// An element that one owner wants.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    set: &'static str,
    key: Box<str>,
    /// `None` only in the lower bound of a search.
    owner: Option<Arc<Owner>>,
    value: Box<str>,
}

/// The desired elements of one table. If several owners want the same key, the first by name has it until it lets go.
#[derive(Debug, Default)]
pub(super) struct Elements {
    /// Each owner's claims, sorted.
    owned: HashMap<Arc<Owner>, Box<[Arc<Claim>]>>,
    desired: BTreeSet<Arc<Claim>>,
    /// The kernel's value of each key that was touched since the last commit.
    before: BTreeMap<ElementId, Option<String>>,
}

impl Elements {
    /// Replaces everything that `owner` wants.
    pub(super) fn set(&mut self, owner: &Owner, elements: Vec<Element>) {
        let new: BTreeMap<_, _> = elements.iter().map(|one| ((one.set, &*one.key), &*one.value)).collect();
        let (owner, old) =
            self.owned.remove_entry(owner).unwrap_or_else(|| (Arc::new(owner.clone()), Box::default()));
        let (mut old, mut claims) = (old.into_iter().peekable(), Vec::with_capacity(new.len()));
        for ((set, key), value) in new {
            let compare =
                |claim: &Arc<Claim>| (claim.set, &*claim.key, &*claim.value).cmp(&(set, key, value));
            while let Some(claim) = old.next_if(|claim| compare(claim).is_lt()) {
                self.remove(&claim);
            }
            claims.push(old.next_if(|claim| compare(claim).is_eq()).unwrap_or_else(|| {
                self.insert(Claim { set, key: key.into(), owner: Some(owner.clone()), value: value.into() })
            }));
        }
        old.for_each(|claim| self.remove(&claim));
        if !claims.is_empty() {
            self.owned.insert(owner, claims.into());
        }
    }

    fn insert(&mut self, claim: Claim) -> Arc<Claim> {
        let claim = Arc::new(claim);
        self.touch(&claim);
        self.desired.insert(claim.clone());
        claim
    }

    fn remove(&mut self, claim: &Claim) {
        self.touch(claim);
        self.desired.remove(claim);
    }

    /// The claims in a set, from `key` on.
    fn claims_from(&self, set: &'static str, key: &str) -> impl Iterator<Item = &Arc<Claim>> + use<'_> {
        let first = Claim { set, key: key.into(), ..Claim::default() };
        self.desired.range(first..).take_while(move |claim| claim.set == set)
    }

    fn effective(&self, (set, key): &ElementId) -> Option<&str> {
        self.claims_from(set, key).next().filter(|claim| *claim.key == **key).map(|claim| &*claim.value)
    }

    fn touch(&mut self, claim: &Claim) {
        let id = (claim.set, claim.key.to_string());
        if !self.before.contains_key(&id) {
            let now = self.effective(&id).map(str::to_owned);
            self.before.insert(id, now);
        }
    }

    /// The key and value of each desired element of one set.
    pub(super) fn of(&self, set: &'static str) -> impl Iterator<Item = (&str, &str)> {
        let mut previous = None;
        let all = self.claims_from(set, "").map(|claim| (&*claim.key, &*claim.value));
        all.filter(move |(key, _)| previous.replace(*key) != Some(*key))
    }

    /// Discards the difference to the kernel's state, for a table that will be replaced.
    pub(super) fn forget_changes(&mut self) {
        self.before.clear();
    }

    /// The difference to the kernel's state, as removals and additions by set. The changes count as applied, so a
    /// caller that fails to apply them must replace the whole table.
    pub(super) fn take_changes(&mut self) -> Changes {
        let mut changes = Changes::default();
        for (id, before) in std::mem::take(&mut self.before) {
            let now = self.effective(&id);
            if before.as_deref() == now {
                continue;
            }
            let (set, key) = (id.0, &id.1);
            if let Some(value) = &before {
                changes.removed.entry(set).or_default().push((key.clone(), value.clone()));
            }
            if let Some(value) = now {
                changes.added.entry(set).or_default().push((key.clone(), value.to_owned()));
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
pub(super) fn write_elements<T: AsRef<str>>(text: &mut String, head: &str, elements: &[(T, T)]) {
    let _ = write!(text, "{head} {{ ");
    for (index, (key, value)) in elements.iter().enumerate() {
        let (key, value) = (key.as_ref(), value.as_ref());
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
    fn only_the_elements_that_differ_are_changed() {
        let mut elements = Elements::default();
        let [_, commands] = [["a1", "b2", "c2", "d1", "f1"], ["e1", "d1", "c3", "b3", "b1"]].map(|pairs| {
            elements.set(&owner("a"), pairs.map(|pair| Element::new("m", &pair[..1], &pair[1..])).into());
            elements.take_changes().commands("ip t")
        });
        assert_eq!(
            commands,
            "delete element ip t m { a : 1, b : 2, c : 2, f : 1 }\nadd element ip t m { b : 1, c : 3, e : 1 }\n"
        );
        elements.set(&owner("b"), vec![Element::new("m", "c", "0")]);
        assert_eq!(Vec::from_iter(elements.of("m")), [("b", "1"), ("c", "3"), ("d", "1"), ("e", "1")]);
    }

    #[test]
    fn an_element_added_and_removed_between_commits_is_no_change() {
        let mut elements = Elements::default();
        elements.set(&owner("a"), vec![Element::member("ips", "10.0.0.1")]);
        elements.set(&owner("a"), vec![]);
        assert_eq!(elements.take_changes(), Changes::default());
    }
}
