//! Finds the autoscalers whose target may select a pod, without reading the others of its namespace.

use std::collections::{BTreeSet, HashMap};

use api::selector::{Labels, Operator};
use client::Key;

use crate::object_meta::Map;

/// Each autoscaler is listed under the values of one label that its selector requires, or else under its namespace.
#[derive(Default)]
pub(super) struct SelectorIndex {
    autoscalers: HashMap<String, BTreeSet<Key>>,
    /// Each autoscaler's keys in `autoscalers`.
    entries: HashMap<Key, Vec<String>>,
}

impl SelectorIndex {
    /// Replaces or removes an autoscaler's selector.
    pub(super) fn set(&mut self, key: &Key, selector: Option<&Labels>) {
        for entry in self.entries.remove(key).unwrap_or_default() {
            if self.autoscalers.get_mut(&entry).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
                self.autoscalers.remove(&entry);
            }
        }
        let Some(selector) = selector else { return };

        // The least used label keeps the lists short where all workloads share another.
        let required = selector.requirements().iter().filter(|term| term.operator == Operator::In);
        let choices = required.map(|term| {
            Vec::from_iter(term.values.iter().map(|value| entry(&key.namespace, &term.key, value)))
        });
        let size = |entries: &Vec<String>| -> usize {
            entries.iter().filter_map(|entry| self.autoscalers.get(entry)).map(BTreeSet::len).sum()
        };
        let entries = choices.min_by_key(size).unwrap_or_else(|| vec![key.namespace.clone()]);

        for entry in &entries {
            self.autoscalers.entry(entry.clone()).or_default().insert(key.clone());
        }
        self.entries.insert(key.clone(), entries);
    }

    /// All autoscalers of a namespace whose selector matches these labels, and some whose selector does not.
    pub(super) fn candidates(&self, namespace: &str, labels: &Map) -> BTreeSet<Key> {
        let entries = labels.iter().map(|(label, value)| entry(namespace, label, value));
        let found = entries.chain([namespace.to_owned()]).filter_map(|entry| self.autoscalers.get(&entry));
        found.flatten().cloned().collect()
    }
}

fn entry(namespace: &str, label: &str, value: &str) -> String {
    [namespace, "/", label, "=", value].concat()
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn no_selector_that_matches_is_missed_and_none_is_left_behind() {
        let mut random = StdRng::seed_from_u64(23);
        let mut index = SelectorIndex::default();
        let mut selectors = HashMap::new();
        for _ in 0..500 {
            let key = Key::new("ns", random.random_range(0..20).to_string());
            let terms = ["a=0", "a=1", "b in (0,2)", "b=1", "a!=1", "b", "!a"];
            let count = random.random_range(0..3);
            let text = Vec::from_iter(terms.sample(&mut random, count).copied()).join(",");
            let selector = (count > 0).then(|| Labels::parse(&text).unwrap());
            index.set(&key, selector.as_ref());
            selectors.insert(key, selector);

            let labels =
                Map::from(["a", "b"].map(|label| (label.to_owned(), random.random_range(0..3).to_string())));
            let found = index.candidates("ns", &labels);
            for (key, selector) in &selectors {
                let matches = selector.as_ref().is_some_and(|selector| selector.matches(&labels));
                assert!(!matches || found.contains(key), "{selector:?} {labels:?}");
            }
        }

        selectors.keys().for_each(|key| index.set(key, None));
        assert!(index.autoscalers.is_empty() && index.entries.is_empty());
    }

    #[test]
    fn a_label_that_all_workloads_share_brings_no_more_candidates() {
        let mut index = SelectorIndex::default();
        for name in (0..200).map(|number| number.to_string()) {
            index
                .set(&Key::new("ns", &name), Some(&Labels::parse(&format!("app=shop,part={name}")).unwrap()));
        }

        let labels =
            [("app", "shop"), ("part", "7")].map(|(label, value)| (label.to_owned(), value.to_owned()));
        assert!(index.candidates("ns", &labels.into()).len() <= 2);
    }
}
