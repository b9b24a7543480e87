//! Compiled regular expressions, kept from one table to the next, and the budget that bounds their memory.

use std::collections::{HashMap, HashSet};

use crate::table::{Anchoring, MAX_REGEX_BYTES, Pattern};

/// An expression that compiles to no more than this costs 1; any other costs `LARGE_COST`.
const SMALL_BYTES: usize = 16 << 10;
const LARGE_COST: usize = 16;
/// The cost of the distinct expressions of one namespace, and what one route may add to it.
const MAX_NAMESPACE_COST: usize = 4096;
const MAX_ROUTE_COST: usize = 512;
/// The longest expression; twice what Gateway API's CRDs accept.
const MAX_LENGTH: usize = 8192;
/// A search keeps the positions of every group for every state.
const MAX_GROUPS: usize = 64;

struct Compiled {
    pattern: Option<Pattern>,
    cost: usize,
    /// The namespaces that use it in the latest table.
    users: HashSet<String>,
}

/// The cost of one route's expressions so far.
#[derive(Default)]
pub(super) struct RouteCost {
    /// Of those that no older object of the namespace has.
    paid: usize,
    total: usize,
}

#[derive(Default)]
pub(super) struct Patterns {
    /// Whether the order of the objects may decide which expressions are rejected.
    pub is_at_limit: bool,
    compiled: HashMap<(String, Anchoring), Compiled>,
    /// The cost so far of each namespace, since the last pruning.
    spent: HashMap<String, usize>,
}

impl Patterns {
    /// Drops the expressions that the latest table does not use. Call it before each whole build.
    pub(super) fn prune(&mut self) {
        self.compiled.retain(|_, entry| !std::mem::take(&mut entry.users).is_empty());
        self.spent.clear();
        self.is_at_limit = false;
    }

    /// Compiles an expression, or reuses it.
    pub(super) fn get(
        &mut self,
        expression: &str,
        anchoring: Anchoring,
        namespace: &str,
        route: &mut RouteCost,
    ) -> Result<Pattern, String> {
        if expression.len() > MAX_LENGTH {
            return Err(format!("a regular expression is longer than {MAX_LENGTH} bytes"));
        }
        let spent = self.spent.entry(namespace.to_owned()).or_default();
        let key = (expression.to_owned(), anchoring);
        let is_paid = self.compiled.get(&key).is_some_and(|entry| entry.users.contains(namespace));
        if !is_paid && (route.paid >= MAX_ROUTE_COST || *spent >= MAX_NAMESPACE_COST) {
            return Err(format!(
                "a route may have {MAX_ROUTE_COST} regular expressions and a namespace {MAX_NAMESPACE_COST}; a large \
                 one counts as {LARGE_COST}"
            ));
        }
        let compiled = self.compiled.entry(key).or_insert_with(|| {
            let (pattern, cost) = match Pattern::within(expression, anchoring, SMALL_BYTES) {
                Err(regex::Error::CompiledTooBig(_)) => {
                    (Pattern::within(expression, anchoring, MAX_REGEX_BYTES), LARGE_COST)
                }
                small => (small, 1),
            };
            Compiled {
                pattern: pattern.ok().filter(|pattern| pattern.groups() <= MAX_GROUPS),
                cost,
                users: HashSet::new(),
            }
        });
        if !is_paid {
            compiled.users.insert(namespace.to_owned());
            *spent += compiled.cost;
            route.paid += compiled.cost;
        }
        route.total += compiled.cost;
        self.is_at_limit |= route.total >= MAX_ROUTE_COST || *spent >= MAX_NAMESPACE_COST;

        compiled.pattern.clone().ok_or_else(|| {
            format!("{expression:?} is invalid, too large, or has look-around or over {MAX_GROUPS} groups")
        })
    }
}
