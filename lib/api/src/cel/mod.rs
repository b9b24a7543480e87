//! The Common Expression Language (CEL) as Kubernetes uses it: CRD validation rules, admission policies, match
//! conditions and device selectors. The counterpart of cel-go and `k8s.io/apiserver/pkg/cel`.
//!
//! The `cel` crate only parses. Type checking, cost estimation and evaluation are implemented here, directly on JSON
//! values and with upstream's messages.

mod ast;
mod checker;
mod containers;
mod cost;
mod decl_type;
pub mod device;
mod environment;
mod escape;
mod estimate;
mod functions;
mod interpreter;
mod issue;
mod library;
mod meter;
mod nesting;
mod parse;
pub mod policy;
#[cfg(test)]
mod tests;
mod types;
mod value;

pub use containers::{List, Map};
pub use decl_type::Declared;
pub use environment::Environment;
pub(crate) use escape::RESERVED as RESERVED_WORDS;
pub use interpreter::{RunError, Variables};
pub use library::pattern::validate as validate_pattern;
pub(crate) use library::pattern::{Pattern, cached as cached_pattern, cost as pattern_cost};
pub use library::{Check, Decision, Opaque, Subject};
pub(crate) use library::{is_timestamp, is_uri};
pub use types::{Object, Type};
pub use value::{Key, Value};

use std::collections::BTreeSet;
use std::sync::Arc;

use ast::{Kind, Node};

/// The cost limit of one evaluation (upstream's `PerCallLimit`).
const CALL_LIMIT: u64 = 1_000_000;
/// The cost budget of all rules for one object or policy binding (upstream's `RuntimeCELCostBudget`).
pub const BUDGET: u64 = 10_000_000;

/// A compiled, type-checked expression.
#[derive(Debug)]
pub struct Program {
    root: Node,
    /// The variables that the expression references.
    variables: BTreeSet<Arc<str>>,
    /// The depth of the tree.
    depth: usize,
}

impl Program {
    /// Parses and type-checks an expression. The error lists every issue.
    pub fn compile(text: &str, environment: &Environment) -> Result<Self, String> {
        Self::compile_in(parse::Dialect::Standard, text, environment)
    }

    fn compile_in(dialect: parse::Dialect, text: &str, environment: &Environment) -> Result<Self, String> {
        nesting::check(text).map_err(|issue| issue::render(text, vec![issue]))?;
        nesting::with_parser_stack(text, || {
            let checked = parse::parse(dialect, text)
                .and_then(|(tree, info)| checker::check(&tree, &info, environment));
            let (mut root, depth) = checked.map_err(|issues| issue::render(text, issues))?;
            let mut variables = BTreeSet::new();
            root.visit(&mut |node| {
                if let Kind::Variable(name) = &node.kind {
                    variables.insert(name.clone());
                }
            });
            Ok(Self { root, variables, depth })
        })
    }

    /// The expression's result type.
    pub fn result(&self) -> &Type {
        &self.root.of
    }

    /// Whether the expression references a variable.
    pub fn mentions(&self, variable: &str) -> bool {
        self.variables.contains(variable)
    }

    /// The estimated maximum cost, given that the expression's variables are declared as `root`.
    pub fn worst_cost(&self, root: Option<&Declared>) -> u64 {
        nesting::with_stack(self.depth, || estimate::estimate(&self.root, root))
    }

    /// Evaluates the expression. Also returns the cost: cel-go's, or more where that understates the work.
    pub fn run<'a>(&self, variables: &dyn Variables<'a>) -> (Result<Value<'a>, RunError>, u64) {
        let mut run = interpreter::Interpreter::new(variables, CALL_LIMIT);
        let result = nesting::with_stack(self.depth, || run.value(&self.root));
        (result, run.cost())
    }
}

/// Whether a string matches a Go regular expression; a malformed pattern matches nothing.
pub(crate) fn matches(pattern: &str, text: &str) -> bool {
    library::pattern::is_match(pattern, text).unwrap_or_default()
}
