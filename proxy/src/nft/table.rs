//! The desired state of one table, and the commands that bring the kernel's copy up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use super::elements::{Changes, Elements, write_elements};
use super::{Element, Family, Owner, Transaction, affinity, clear, wire};
use netlink::Message;

/// The kernel rewrites a concatenated interval set for each element that it removes, without yielding the CPU, while
/// a whole set is dropped at once. Up to this many removals cost less than filling the set again.
const MAX_INTERVAL_REMOVALS: usize = 2;
/// More removals are still made one by one while their number times the set's size, summed over the sets, is at most
/// this. A step takes up to 12 µs for IPv4 and 37 µs for IPv6.
const MAX_INTERVAL_REMOVAL_STEPS: usize = 25_000;

/// A set or map as declared: `set` or `map`, its name, and what stands between its braces.
pub(crate) type SetDeclaration = (&'static str, &'static str, String);

/// The desired state of a table. Chains and sets are only ever added; elements are also removed.
#[derive(Debug)]
pub(crate) struct Table {
    family: Family,
    name: &'static str,
    sets: Vec<SetDeclaration>,
    /// Sets that are left out, with the rules that read them, until one of them gets an element.
    dormant: BTreeSet<&'static str>,
    chains: BTreeMap<String, Vec<String>>,
    /// Rules that libnftables cannot compile, so `chains` lacks them.
    encoded_rules: Vec<Message>,
    elements: Elements,
    /// The kernel's copy is unknown, and must be replaced as a whole.
    needs_replacement: bool,
}

impl Table {
    /// An empty table, whose first transaction replaces the kernel's copy.
    pub(crate) fn new(
        family: Family,
        name: &'static str,
        sets: Vec<SetDeclaration>,
        chains: Vec<(&str, Vec<String>)>,
    ) -> Self {
        let chains = chains.into_iter().map(|(name, rules)| (name.to_owned(), rules)).collect();
        Self {
            family,
            name,
            sets,
            dormant: BTreeSet::new(),
            chains,
            encoded_rules: Vec::new(),
            elements: Elements::default(),
            needs_replacement: true,
        }
    }

    /// Keeps these sets, and the rules that read them, out of the kernel until one of them gets an element.
    pub(crate) fn with_dormant_sets(self, dormant: BTreeSet<&'static str>) -> Self {
        Self { dormant, ..self }
    }

    /// The table's IP family.
    pub(crate) fn family(&self) -> Family {
        self.family
    }

    /// The family and name, such as `ip windlass-services`.
    pub(crate) fn full_name(&self) -> String {
        format!("{} {}", self.family.word(), self.name)
    }

    /// Ensures that a chain exists; its rules never change. A new chain costs a replacement of the whole table, because
    /// nft 1.0 cannot add a rule that reads ports from an existing map.
    pub(crate) fn need_chain(&mut self, name: String, rules: impl FnOnce() -> Vec<String>) {
        self.chains.entry(name).or_insert_with(|| {
            self.needs_replacement = true;
            rules()
        });
    }

    /// Ensures that an IPv6 table has a chain that records each client's endpoint in the affinity map for `timeout`.
    pub(crate) fn need_affinity_chain(&mut self, name: String, timeout: Duration) {
        if !self.chains.contains_key(&name) {
            self.encoded_rules.extend(affinity::rules(self.name, &name, timeout));
            self.need_chain(name, Vec::new);
        }
    }

    /// Replaces everything that `owner` wants in the table.
    pub(crate) fn set(&mut self, owner: &Owner, elements: Vec<Element>) {
        if elements.iter().any(|element| self.dormant.contains(element.set)) {
            self.dormant.clear();
            self.needs_replacement = true;
        }
        self.elements.set(owner, elements);
        if self.needs_replacement {
            self.elements.forget_changes();
        }
    }

    /// Marks the kernel's copy as unknown, so that the next transaction replaces it.
    pub(crate) fn invalidate(&mut self) {
        self.needs_replacement = true;
    }

    /// Adds the pending changes to a transaction. They count as applied: after a failure call [`Table::invalidate`].
    pub(crate) fn take_changes(&mut self, transaction: &mut Transaction) {
        let mut changes = self.elements.take_changes();
        if std::mem::take(&mut self.needs_replacement) {
            if self.sets.iter().any(|(_, name, _)| *name == clear::AFFINITY) {
                transaction.with_affinity.push((self.family, self.name));
            }
            transaction.encoded_rules.extend_from_slice(&self.encoded_rules);
            return transaction.push(&self.replacement(), None);
        }
        let slow = self.slow_removals(&changes);
        if !slow.is_empty() {
            changes.removed.retain(|set, _| !slow.contains(set));
            changes.added.retain(|set, _| !slow.contains(set));
            transaction.push(&self.recreation(&slow), None);
        }
        let plain = changes.removed.keys().chain(changes.added.keys()).all(|set| !self.is_interval(set));
        let messages = if plain { wire::messages(self.family, self.name, &changes) } else { None };
        transaction.push(&changes.commands(&self.full_name()), messages);
    }

    fn is_interval(&self, set: &str) -> bool {
        self.sets.iter().any(|(_, name, body)| *name == set && body.contains("interval"))
    }

    /// The sets that are faster to recreate than to remove from.
    fn slow_removals(&self, changes: &Changes) -> BTreeSet<&'static str> {
        let (mut slow, mut budget) = (BTreeSet::new(), MAX_INTERVAL_REMOVAL_STEPS);
        for (&set, removed) in &changes.removed {
            if removed.len() > MAX_INTERVAL_REMOVALS && self.is_interval(set) && removed[0].0.contains(" . ")
            {
                let size = removed.len() + self.elements.of(set).count();
                match budget.checked_sub(removed.len().saturating_mul(size)) {
                    Some(rest) => budget = rest,
                    None => _ = slow.insert(set),
                }
            }
        }
        slow
    }

    /// The commands that replace `sets` alone. A set can be deleted only after the rules that read it.
    fn recreation(&self, sets: &BTreeSet<&'static str>) -> String {
        let table = self.full_name();
        let is_reader = |rules: &[String]| rules.iter().any(|rule| reads_any(rule, sets));
        let readers = self.chains.iter().filter(|(_, rules)| is_reader(rules));
        let flushes = readers.map(|(chain, _)| format!("flush chain {table} {chain}\n"));
        let deletions = sets.iter().map(|set| format!("delete set {table} {set}\n"));
        flushes.chain(deletions).chain([self.definition(sets, is_reader)]).collect()
    }

    /// Some sets and chains in nft's language. Elements may name chains and rules name sets, so the sets are declared
    /// before the chains and filled after them.
    fn definition(&self, sets: &BTreeSet<&'static str>, has_chain: impl Fn(&[String]) -> bool) -> String {
        let mut text = format!("table {} {{\n", self.full_name());
        for (kind, name, body) in self.sets.iter().filter(|(_, name, _)| sets.contains(name)) {
            let _ = writeln!(text, "  {kind} {name} {{ {body} }}");
        }
        // A rule may jump to a chain that is declared later: nft sorts that out within a table.
        for (name, rules) in self.chains.iter().filter(|(_, rules)| has_chain(rules)) {
            let _ = writeln!(text, "  chain {name} {{");
            for rule in rules.iter().filter(|rule| !reads_any(rule, &self.dormant)) {
                let _ = writeln!(text, "    {rule}");
            }
            text.push_str("  }\n");
        }
        text.push_str("}\n");
        for set in sets {
            let elements: Vec<_> = self.elements.of(set).collect();
            if !elements.is_empty() {
                write_elements(&mut text, &format!("add element {} {set}", self.full_name()), &elements);
            }
        }
        text
    }

    /// The commands that replace the kernel's copy of the table with this one.
    pub(crate) fn replacement(&self) -> String {
        format!("{}{self}", Self::removal(self.family, self.name))
    }

    /// The commands that remove the table, whether it exists or not.
    pub(crate) fn removal(family: Family, name: &str) -> String {
        let word = family.word();
        format!("add table {word} {name}\ndelete table {word} {name}\n")
    }
}

/// The whole table in nft's language.
impl std::fmt::Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sets = self.sets.iter().map(|(_, name, _)| *name).filter(|name| !self.dormant.contains(name));
        f.write_str(&self.definition(&sets.collect(), |_| true))
    }
}

fn reads_any(rule: &str, sets: &BTreeSet<&'static str>) -> bool {
    rule.split(' ').filter_map(|word| word.strip_prefix('@')).any(|set| sets.contains(set))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_removals_from_a_large_interval_set_replace_that_set() {
        for (flags, before, after, is_replaced) in [
            ("flags interval;", 5_000, 0, true),
            ("flags interval;", 20_000, 19_800, true),
            ("flags interval;", 20_000, 19_998, false),
            ("flags interval;", 2_000, 1_000, true),
            ("flags interval;", 150, 0, false),
            ("", 5_000, 0, false),
        ] {
            let sets = vec![("set", "s", format!("type inet_proto . inet_service; {flags}"))];
            let mut table = Table::new(Family::ALL[0], "t", sets, Vec::new());
            let [_, text] = [before, after].map(|count| {
                let elements = (0..count).map(|port| Element::member("s", format!("6 . {port}")));
                table.set(&Owner::new("a", "b"), elements.collect());
                let mut transaction = Transaction::default();
                table.take_changes(&mut transaction);
                transaction.commands
            });
            let found = (text.contains("delete set"), text.contains("delete element"));
            assert_eq!(found, (is_replaced, !is_replaced), "{flags} {before} to {after}");
        }
    }
}
