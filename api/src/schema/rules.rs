//! The compiled `x-kubernetes-validations` that a CRD's schema caches. Validation compiles and evaluates them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::cause::Cause;
use crate::cel::Program;

/// The rules of a schema, compiled when they are first needed.
#[derive(Clone, Default)]
pub(crate) struct Rules(pub(crate) Arc<OnceLock<Option<Node>>>);

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Rules")
    }
}

/// The rules for a part of a schema and for what it contains; parts without any are left out.
#[derive(Debug, Default)]
pub(crate) struct Node {
    pub(crate) rules: Vec<Rule>,
    pub(crate) fields: BTreeMap<String, Node>,
    /// For items of a list or values of a map.
    pub(crate) inner: Option<Box<Node>>,
}

#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) compiled: Compiled,
    /// The path to the field that messages name.
    pub(crate) field: String,
    /// What the rule does not hold for, in the words of its writer.
    pub(crate) text: String,
    pub(crate) message: String,
    pub(crate) reason: Cause,
    /// Whether it is evaluated without an old value, too.
    pub(crate) is_optional: bool,
}

/// A rule's expressions, or why they are none.
#[derive(Debug)]
pub(crate) struct Compiled {
    pub(crate) rule: Result<Program, String>,
    pub(crate) message: Option<Result<Program, String>>,
}
