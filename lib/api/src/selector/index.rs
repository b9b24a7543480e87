//! An index of a long label selector by key, so that matching costs no more than reading an object's labels.

use std::collections::{BTreeMap, BTreeSet};

use super::{Operator, Requirement};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    rules: BTreeMap<String, Rule>,
    /// How many keys an object must have.
    required: usize,
}

/// All requirements of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Rule {
    is_required: bool,
    is_forbidden: bool,
    allowed: Option<BTreeSet<String>>,
    denied: BTreeSet<String>,
    above: Option<i64>,
    below: Option<i64>,
}

impl Index {
    pub(super) fn new(requirements: &[Requirement]) -> Self {
        let mut rules = BTreeMap::<String, Rule>::new();
        for Requirement { key, operator, values } in requirements {
            let rule = rules.entry(key.clone()).or_default();
            rule.is_required |= !matches!(operator, Operator::NotIn | Operator::DoesNotExist);
            let bound = || values.first().and_then(|value| value.parse::<i64>().ok());
            match operator {
                Operator::In => {
                    let is_allowed =
                        |value: &&String| rule.allowed.as_ref().is_none_or(|it| it.contains(*value));
                    rule.allowed = Some(values.iter().filter(is_allowed).cloned().collect());
                }
                Operator::NotIn => rule.denied.extend(values.iter().cloned()),
                Operator::Exists => {}
                Operator::DoesNotExist => rule.is_forbidden = true,
                Operator::Greater => rule.above = rule.above.into_iter().chain(bound()).max(),
                Operator::Less => rule.below = rule.below.into_iter().chain(bound()).min(),
            }
        }
        Self { required: rules.values().filter(|rule| rule.is_required).count(), rules }
    }

    /// How many keys the selector names.
    pub(super) fn keys(&self) -> usize {
        self.rules.len()
    }

    /// Whether it selects an object. `labels` must have every label of the object that the selector names.
    pub(super) fn matches<'a>(&self, labels: impl Iterator<Item = (&'a str, &'a str)>) -> bool {
        let mut required = 0;
        for (key, value) in labels {
            match self.rules.get(key) {
                Some(rule) if !rule.admits(value) => return false,
                Some(rule) => required += usize::from(rule.is_required),
                None => {}
            }
        }
        required == self.required
    }

    /// Like [`Self::matches`], but looks up each of the selector's keys, for an object with more labels than that.
    pub(super) fn matches_by<'a>(&'a self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.matches(self.rules.keys().filter_map(|key| Some((key.as_str(), label(key)?))))
    }
}

impl Rule {
    fn admits(&self, value: &str) -> bool {
        let number = || value.parse::<i64>().ok();
        !self.is_forbidden
            && self.allowed.as_ref().is_none_or(|allowed| allowed.contains(value))
            && !self.denied.contains(value)
            && self.above.is_none_or(|above| number().is_some_and(|number| number > above))
            && self.below.is_none_or(|below| number().is_some_and(|number| number < below))
    }
}
