//! Expands, compares and prints RBAC policy rules (upstream's `BreakdownRule`, `Covers` and `CompactRules`).

use std::collections::{HashMap, HashSet};
use std::fmt;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::commands::get::null_as_empty;

/// Bytes that the rules of one table may expand to. A rule is the product of four lists.
const MAX_EXPANDED_BYTES: usize = 2 << 20;

/// Bytes that the changed rules of a role may expand to when `auth reconcile` compares them.
const MAX_COMPARED_BYTES: usize = 16 << 20;
/// The expanded bytes of the changed rules times the entries of the rules that they are compared with.
const MAX_COMPARISON_COST: usize = 8_000_000_000;

/// A `PolicyRule`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Hash, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Rule {
    #[serde(deserialize_with = "null_as_empty")]
    verbs: Vec<String>,
    #[serde(deserialize_with = "null_as_empty")]
    api_groups: Vec<String>,
    #[serde(deserialize_with = "null_as_empty")]
    resources: Vec<String>,
    #[serde(deserialize_with = "null_as_empty")]
    resource_names: Vec<String>,
    #[serde(deserialize_with = "null_as_empty", rename = "nonResourceURLs")]
    urls: Vec<String>,
}

/// Formats a list as Go prints it.
pub(super) fn bracketed(list: &[String]) -> String {
    format!("[{}]", list.join(" "))
}

impl Rule {
    /// Estimates the size of [`Self::atoms`] without building them.
    fn expanded_bytes(&self) -> usize {
        let product = |lists: &[&Vec<String>]| {
            let atoms = lists.iter().fold(1, |atoms: usize, list| atoms.saturating_mul(list.len().max(1)));
            let average =
                |list: &&Vec<String>| 1 + list.iter().map(String::len).sum::<usize>() / list.len().max(1);
            atoms.saturating_mul(lists.iter().map(average).sum())
        };
        product(&[&self.verbs, &self.api_groups, &self.resources, &self.resource_names])
            .saturating_add(product(&[&self.verbs, &self.urls]))
    }

    /// Breaks the rule down into rules with at most one entry per list.
    fn atoms(&self) -> Vec<Self> {
        let singleton = |text: &String| vec![text.clone()];
        let names = if self.resource_names.is_empty() {
            vec![Vec::new()]
        } else {
            self.resource_names.iter().map(singleton).collect()
        };
        let mut atoms = Vec::new();
        for (group, resource) in self
            .api_groups
            .iter()
            .flat_map(|group| self.resources.iter().map(move |resource| (group, resource)))
        {
            for (verb, names) in
                self.verbs.iter().flat_map(|verb| names.iter().map(move |names| (verb, names)))
            {
                atoms.push(Self {
                    verbs: singleton(verb),
                    api_groups: singleton(group),
                    resources: singleton(resource),
                    resource_names: names.clone(),
                    urls: Vec::new(),
                });
            }
        }
        for url in &self.urls {
            atoms.extend(self.verbs.iter().map(|verb| Self {
                verbs: singleton(verb),
                urls: singleton(url),
                ..Self::default()
            }));
        }
        atoms
    }

    fn covers(&self, atom: &Self) -> bool {
        let has = |granted: &[String], requested: &[String], matches: fn(&str, &str) -> bool| {
            requested
                .iter()
                .all(|wanted| granted.iter().any(|own| own == wanted || own == "*" || matches(own, wanted)))
        };
        let is_any_subresource = |own: &str, wanted: &str| {
            wanted.split_once('/').is_some_and(|(_, sub)| own.strip_prefix("*/") == Some(sub))
        };
        let is_prefix =
            |own: &str, wanted: &str| own.strip_suffix('*').is_some_and(|prefix| wanted.starts_with(prefix));
        has(&self.verbs, &atom.verbs, |_, _| false)
            && has(&self.api_groups, &atom.api_groups, |_, _| false)
            && has(&self.resources, &atom.resources, is_any_subresource)
            && has(&self.urls, &atom.urls, is_prefix)
            && (self.resource_names.is_empty()
                || atom.resource_names.first().is_some_and(|name| self.resource_names.contains(name)))
    }

    /// The cells of `can-i --list`.
    pub(crate) fn row(&self) -> Vec<String> {
        let resource = self.resources.first().map_or("", String::as_str);
        let (name, subresource) = resource.split_at(resource.find('/').unwrap_or(resource.len()));
        let group = self.api_groups.first().map_or("", String::as_str);
        let dot = if group.is_empty() { "" } else { "." };
        vec![
            format!("{name}{dot}{group}{subresource}"),
            bracketed(&self.urls),
            bracketed(&self.resource_names),
            bracketed(&self.verbs),
        ]
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [verbs, groups, resources, names, urls] =
            [&self.verbs, &self.api_groups, &self.resources, &self.resource_names, &self.urls]
                .map(|list| bracketed(list));
        write!(
            f,
            "{{Verbs:{verbs} APIGroups:{groups} Resources:{resources} ResourceNames:{names} NonResourceURLs:{urls}}}"
        )
    }
}

/// The permissions that `wanted` grants and `present` does not. Fails if the comparison is too expensive.
pub(super) fn uncovered(present: &[Rule], wanted: &[Rule]) -> Result<Vec<Rule>> {
    let unchanged: HashSet<_> = present.iter().collect();
    let changed = wanted.iter().filter(|rule| !unchanged.contains(rule));
    let lists = present
        .iter()
        .flat_map(|rule| [&rule.verbs, &rule.api_groups, &rule.resources, &rule.resource_names, &rule.urls]);
    let entries = present.len() + lists.map(Vec::len).sum::<usize>();
    let limit = MAX_COMPARED_BYTES.min(MAX_COMPARISON_COST / entries.max(1));
    changed.clone().try_fold(limit, |left, rule| left.checked_sub(rule.expanded_bytes())).with_context(|| {
        format!("rules: the changed rules expand to more than {limit} bytes of single permissions; split the role, or use `wlctl apply`")
    })?;
    Ok(changed.flat_map(Rule::atoms).filter(|atom| !present.iter().any(|rule| rule.covers(atom))).collect())
}

/// Compacts rules to one per resource and name, in kubectl's order. A rule that would expand too far stays one.
pub(crate) fn compact(rules: &[Rule]) -> Vec<Rule> {
    let (mut compacted, mut positions, mut seen) = (Vec::<Rule>::new(), HashMap::new(), HashSet::new());
    let mut budget = MAX_EXPANDED_BYTES;
    for rule in rules {
        let Some(left) = budget.checked_sub(rule.expanded_bytes()) else {
            let [api_groups, resources] =
                [&rule.api_groups, &rule.resources].map(|list| vec![list.join(",")]);
            compacted.push(Rule { api_groups, resources, ..rule.clone() });
            continue;
        };
        budget = left;
        for atom in rule.atoms() {
            let mut at = compacted.len();
            if atom.urls.is_empty() {
                let key = [&atom.api_groups, &atom.resources, &atom.resource_names].map(Vec::clone);
                at = *positions.entry(key).or_insert(at);
            }
            if seen.insert((at, atom.verbs[0].clone())) {
                match compacted.get_mut(at) {
                    Some(rule) => rule.verbs.extend(atom.verbs),
                    None => compacted.push(atom),
                }
            }
        }
    }
    compacted.sort_by_cached_key(ToString::to_string);
    compacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_cover_and_names_narrow() {
        let rule = |text: &str| api::yaml::from_str::<Rule>(&format!("{{verbs: [get], {text}}}")).unwrap();
        for (present, wanted, is_covered) in [
            ("apiGroups: ['*'], resources: ['*']", "apiGroups: [apps], resources: [a, b/c]", true),
            ("apiGroups: [''], resources: ['*/scale']", "apiGroups: [''], resources: [a/scale]", true),
            ("apiGroups: [''], resources: [a]", "apiGroups: [''], resources: ['*']", false),
            ("apiGroups: [''], resources: [a], resourceNames: [x]", "apiGroups: [''], resources: [a]", false),
            ("apiGroups: [''], resources: [a]", "apiGroups: [''], resources: [a], resourceNames: [x]", true),
            ("nonResourceURLs: [/a/*]", "nonResourceURLs: [/a/b]", true),
            ("apiGroups: ['*'], resources: ['*']", "nonResourceURLs: [/a]", false),
        ] {
            assert_eq!(
                uncovered(&[rule(present)], &[rule(wanted)]).unwrap().is_empty(),
                is_covered,
                "{present} / {wanted}"
            );
        }
    }

    #[test]
    fn a_rule_with_a_huge_product_stays_one_row() {
        let list = |count: usize| (0..count).map(|at| at.to_string()).collect::<Vec<_>>();
        let rule = |count| Rule {
            verbs: list(2),
            api_groups: list(count),
            resources: list(count),
            ..Rule::default()
        };
        let rows: Vec<_> = compact(&[rule(2), rule(2), rule(10_000)]).iter().map(Rule::row).collect();
        assert_eq!((rows.len(), rows[1].join(" ")), (5, "0.0 [] [] [0 1]".to_owned()));
        assert!(rows[0][0].starts_with("0,1,2,"));
    }

    #[test]
    fn a_huge_rule_is_rejected_unless_it_is_unchanged() {
        let list: Vec<_> = (0..10_000).map(|at| at.to_string()).collect();
        let huge =
            [Rule { verbs: list.clone(), api_groups: list.clone(), resources: list, ..Rule::default() }];
        assert_eq!(uncovered(&huge, &huge).unwrap(), []);
        let error = uncovered(&[], &huge).unwrap_err().to_string();
        assert!(error.starts_with("rules: ") && error.contains("16777216 bytes"), "{error}");
    }
}
