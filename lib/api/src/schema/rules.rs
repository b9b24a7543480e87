//! The compiled `x-kubernetes-validations` that a CRD's schema caches. Validation compiles and evaluates them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::cause::Cause;
use crate::cel::Program;

/// A schema's rules, compiled on first use.
#[derive(Clone, Default)]
pub(crate) struct Rules(pub(crate) Arc<OnceLock<Option<Node>>>);

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Rules")
    }
}

/// The rules of a schema node and its descendants; nodes without any are omitted.
#[derive(Debug, Default)]
pub(crate) struct Node {
    pub(crate) rules: Vec<Rule>,
    pub(crate) fields: BTreeMap<String, Node>,
    /// The rules of a list's items or a map's values.
    pub(crate) inner: Option<Box<Node>>,
}

#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) compiled: Compiled,
    /// The `fieldPath` that errors name.
    pub(crate) field: String,
    /// The rule's message, or else its source, for evaluation errors.
    pub(crate) text: String,
    pub(crate) message: String,
    pub(crate) reason: Cause,
    /// `optionalOldSelf`: whether the rule is evaluated without an old value too.
    pub(crate) is_optional: bool,
}

/// A rule's compiled `rule` and `messageExpression`, or their compilation errors.
#[derive(Debug)]
pub(crate) struct Compiled {
    pub(crate) rule: Result<Program, String>,
    pub(crate) message: Option<Result<Program, String>>,
}
