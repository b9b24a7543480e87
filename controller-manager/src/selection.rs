//! Label selectors as index lookups, in both directions: the objects that a selector selects, and the selectors
//! that select an object. Neither reads the rest of the namespace.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::selector::{Labels, Operator};
use client::{Cached, Index};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};

use crate::object_meta::{CachedObject, Map};

/// Marks the entries of a selector that requires several labels. No label's key begins with it.
const MULTI_LABEL: &str = "+";

/// How many of a selector's expressions, and how many values in each, [`may_select`] reads.
const MAX_TERMS_CHECKED: usize = 16;

fn entry(namespace: &str, mark: &str, key: &str, value: &str) -> String {
    [namespace, "/", mark, key, "=", value].concat()
}

/// The index keys for [`select`]: the object's namespace, and each of its labels within that namespace.
pub(crate) fn by_label<K: CachedObject>(object: &K) -> Vec<String> {
    let namespace = object.sort_key().0;
    let labels = object.meta_ref().labels.iter().map(|(key, value)| entry(namespace, "", key, value));
    labels.chain([namespace.to_owned()]).collect()
}

/// The keys of [`by_label`] for an object without a controller; none for other objects.
pub(crate) fn orphans_by_label<K: CachedObject>(object: &K) -> Vec<String> {
    if object.meta_ref().controller().is_none() { by_label(object) } else { Vec::new() }
}

/// The objects of a namespace that a selector selects, in the order of their names.
pub(crate) fn select<K: CachedObject>(index: &Index<K>, namespace: &str, selector: &Labels) -> Vec<Arc<K>> {
    let terms = selector.requirements().iter().filter(|term| term.operator == Operator::In);
    let entries =
        terms.map(|term| term.values.iter().map(|value| entry(namespace, "", &term.key, value)).collect());
    let size = |entries: &Vec<String>| entries.iter().map(|entry| index.count(entry)).sum::<usize>();
    if index.count(namespace) == 0 {
        return Vec::new();
    }
    let narrowest = entries.min_by_key(size).unwrap_or_else(|| vec![namespace.to_owned()]);
    let mut objects = union(index, &narrowest);
    objects.retain(|object| selector.matches(object.meta_ref().labels));
    objects
}

/// The objects of a namespace that have all `required` labels.
pub(crate) fn select_having<K: CachedObject>(
    index: &Index<K>,
    namespace: &str,
    required: &Map,
) -> Vec<Arc<K>> {
    let mut objects = index.get(&narrowest(index, namespace, Some(required)));
    objects.retain(|object| has_all(object.meta_ref().labels, required));
    objects
}

/// An upper bound for the number of objects that have these labels.
pub(crate) fn estimate<K: Cached>(index: &Index<K>, namespace: &str, required: Option<&Map>) -> usize {
    index.count(&narrowest(index, namespace, required))
}

pub(crate) fn has_all(labels: &Map, required: &Map) -> bool {
    required.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// False only if the selector does not select the labels. The cost does not grow with the selector, which matters in
/// an event handler: all namespaces wait for it.
pub(crate) fn may_select(selector: &LabelSelector, labels: &Map) -> bool {
    let may_match = |term: &LabelSelectorRequirement| {
        let (label, values) = (labels.get(&term.key), term.values.as_deref().unwrap_or_default());
        match term.operator.as_str() {
            _ if values.len() > MAX_TERMS_CHECKED => true,
            "In" => label.is_some_and(|label| values.contains(label)),
            "NotIn" => label.is_none_or(|label| !values.contains(label)),
            "Exists" => label.is_some(),
            _ => label.is_none(),
        }
    };
    selector.match_labels.as_ref().is_none_or(|required| has_all(labels, required))
        && selector.match_expressions.iter().flatten().take(MAX_TERMS_CHECKED).all(may_match)
}

/// An owner's dependents in an index by controller UID. References from other namespaces are ignored.
pub(crate) fn owned<K: Cached>(index: &Index<K>, namespace: &str, uid: &str) -> Vec<Arc<K>> {
    let mut objects = index.get(uid);
    objects.retain(|object| object.sort_key().0 == namespace);
    objects
}

/// The index keys for [`candidates`], for an object whose selector requires at least these labels.
pub(crate) fn by_selector(namespace: &str, required: Option<&Map>) -> Vec<String> {
    let mark = if required.is_some_and(|labels| labels.len() > 1) { MULTI_LABEL } else { "" };
    let mut entries: Vec<_> =
        required.into_iter().flatten().map(|(key, value)| entry(namespace, mark, key, value)).collect();
    if entries.is_empty() {
        entries.push(entry(namespace, "", "", ""));
    }
    entries.push(namespace.to_owned());
    entries
}

/// All objects whose selector selects these labels, and some whose selector does not.
pub(crate) fn candidates<K: Cached>(index: &Index<K>, namespace: &str, labels: &Map) -> Vec<Arc<K>> {
    if index.count(namespace) == 0 {
        return Vec::new();
    }
    let entries = |mark| labels.iter().map(move |(key, value)| entry(namespace, mark, key, value));
    // A selector of several labels is found under another one too, so the most common label can be skipped.
    let mut several: Vec<_> = entries(MULTI_LABEL).collect();
    several.sort_by_cached_key(|entry| index.count(entry));
    several.pop();
    union(index, &Vec::from_iter(entries("").chain(several).chain([entry(namespace, "", "", "")])))
}

fn narrowest<K: Cached>(index: &Index<K>, namespace: &str, required: Option<&Map>) -> String {
    let entries = required.into_iter().flatten().map(|(key, value)| entry(namespace, "", key, value));
    entries.min_by_key(|entry| index.count(entry)).unwrap_or_else(|| namespace.to_owned())
}

/// The objects with any of these values, each once and in the order of their keys.
pub(crate) fn union<K: Cached>(index: &Index<K>, values: &[String]) -> Vec<Arc<K>> {
    match values {
        [value] => index.get(value),
        _ => distinct(BTreeSet::from_iter(values).into_iter().flat_map(|value| index.get(value)).collect()),
    }
}

/// Each object once, in the order of their keys.
pub(crate) fn distinct<K: Cached>(mut objects: Vec<Arc<K>>) -> Vec<Arc<K>> {
    objects.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    objects.dedup_by(|a, b| a.sort_key() == b.sort_key());
    objects
}

#[cfg(test)]
mod tests {
    use client::{Cache, Object};
    use k8s_openapi::api::core::v1::ConfigMap;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    use super::*;
    use crate::tests::fixtures::parse;

    fn labels(random: &mut StdRng) -> Map {
        let label = |key: &str| {
            random
                .random_bool(0.6)
                .then(|| (key.to_owned(), (*["", "1", "2"].choose(random).unwrap()).to_owned()))
        };
        ["a", "b", "x/c"].into_iter().filter_map(label).collect()
    }

    /// Random objects with labels, and with a selector in `data`.
    fn objects(random: &mut StdRng) -> Cache<ConfigMap> {
        Cache::of((0..200).map(|at| {
            let namespace = ["m", "n"].choose(random);
            let metadata = json!({"name": at.to_string(), "namespace": namespace, "labels": labels(random)});
            parse(&json!({"metadata": metadata, "data": labels(random)}))
        }))
    }

    #[test]
    fn a_selector_finds_what_a_scan_finds() {
        let mut random = StdRng::seed_from_u64(17);
        let cache = objects(&mut random);
        let index = cache.index_many(by_label);
        let terms = ["a=1", "a=", "b=2", "b in (1,2,1)", "x/c in (2,3)", "a!=1", "x/c", "!b", "d=1"];
        let scan = |keep: &dyn Fn(&Map) -> bool| -> Vec<_> {
            cache.in_namespace("n").into_iter().filter(|one| keep(one.meta_ref().labels)).collect()
        };
        for count in (0..200).map(|round| round % 4) {
            let text = terms.sample(&mut random, count).copied().collect::<Vec<_>>().join(",");
            let selector = Labels::parse(&text).unwrap();
            assert_eq!(select(&index, "n", &selector), scan(&|labels| selector.matches(labels)), "{text}");
            let required = labels(&mut random);
            let having = scan(&|labels| has_all(labels, &required));
            assert_eq!(select_having(&index, "n", &required), having, "{required:?}");
            assert!(estimate(&index, "n", Some(&required)) >= having.len());
        }
    }

    #[test]
    fn no_selector_that_matches_is_missed() {
        let mut random = StdRng::seed_from_u64(18);
        let cache = objects(&mut random);
        let index = cache.index_many(|one| by_selector(one.namespace(), one.data.as_ref()));
        for _ in 0..200 {
            let labels = labels(&mut random);
            let (mut found, mut scanned) = (candidates(&index, "n", &labels), cache.in_namespace("n"));
            assert!(found.len() < scanned.len());
            for all in [&mut found, &mut scanned] {
                all.retain(|one| has_all(&labels, one.data.as_ref().unwrap()));
            }
            assert_eq!(found, scanned, "{labels:?}");
        }
    }

    #[test]
    fn may_select_rules_out_only_what_is_not_selected() {
        let labels = Map::from([("a".to_owned(), "1".to_owned())]);
        for (key, operator, values, expected) in [
            ("a", "In", vec!["1"], true),
            ("a", "In", vec!["2"], false),
            ("a", "In", vec!["2"; MAX_TERMS_CHECKED + 1], true),
            ("a", "NotIn", vec!["1"], false),
            ("b", "NotIn", vec!["1"], true),
            ("b", "Exists", vec![], false),
            ("b", "DoesNotExist", vec![], true),
        ] {
            let term = serde_json::json!({"key": key, "operator": operator, "values": values});
            let selector = crate::tests::fixtures::parse(&serde_json::json!({"matchExpressions": [term]}));
            assert_eq!(may_select(&selector, &labels), expected, "{term}");
        }
    }
}
