//! Compiles and evaluates `x-kubernetes-validations`, the CEL rules of custom resources.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;

use super::super::field::{ErrorList, FieldCursor, add, is_full};
use super::super::warnings::MAX_WARNINGS;
use super::embedded::is_embedded;
use super::list_types::{OldItems, is_unchanged};
use super::paths;
use crate::cel::{self, BUDGET, Declared, Environment, Program, RunError, Type, Variables};
use crate::json::JsonExt;
pub(super) use crate::schema::rules::Compiled;
use crate::schema::rules::{Node, Rule, Rules};
use crate::{Cause, FieldError};

/// The maximum length of the result of a `messageExpression`.
const MAX_MESSAGE_BYTES: usize = 5 * 1024;

impl Compiled {
    pub(super) fn new(rule: &Value, declared: &Declared) -> Self {
        let old = if rule["optionalOldSelf"] == true {
            Type::optional(declared.of.clone())
        } else {
            declared.of.clone()
        };
        let variables =
            BTreeMap::from([("self".to_owned(), declared.of.clone()), ("oldSelf".to_owned(), old)]);
        let environment = Environment { variables, has_patches: false };
        let compile = |field: &str, expected: &str, prefix: &str, mismatch: &str| {
            let text = rule[field].str();
            let program = Program::compile(text, &environment)
                .map_err(|msg| format!("{prefix}compilation failed: {msg}"))?;
            let is_valid = program.result().to_string() == expected;
            if is_valid { Ok(program) } else { Err(mismatch.to_owned()) }
        };
        let program = compile("rule", "bool", "", "cel expression must evaluate to a bool");
        let has_message =
            program.is_ok() && rule["messageExpression"].as_str().is_some_and(|text| !text.is_empty());
        let message = has_message.then(|| {
            compile(
                "messageExpression",
                "string",
                "messageExpression ",
                "messageExpression must evaluate to a string",
            )
        });
        Self { rule: program, message }
    }

    pub(super) fn uses_old(&self) -> bool {
        self.rule.as_ref().is_ok_and(|program| program.mentions("oldSelf"))
    }
}

impl Node {
    fn new(schema: &Value, declared: &Declared) -> Option<Self> {
        let rules = schema["x-kubernetes-validations"].items().iter();
        let rules = rules.map(|rule| Rule::new(rule, schema, declared)).collect();
        let mut fields = BTreeMap::new();
        for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
            let node = match declared.field(name) {
                Some(declared) => Self::new(schema, declared),
                None => Declared::new(schema, false).and_then(|declared| Self::new(schema, &declared)),
            };
            if let Some(node) = node {
                fields.insert(name.clone(), node);
            }
        }
        let inner =
            [&schema["items"], &schema["additionalProperties"]].into_iter().find(|inner| inner.is_object());
        let inner =
            inner.zip(declared.item()).and_then(|(schema, item)| Self::new(schema, item)).map(Box::new);
        let node = Self { rules, fields, inner };
        let is_empty = node.rules.is_empty() && node.fields.is_empty() && node.inner.is_none();
        (!is_empty).then_some(node)
    }
}

impl Rule {
    fn new(rule: &Value, schema: &Value, declared: &Declared) -> Self {
        let text = |name: &str| rule[name].str().trim().to_owned();
        let (message, source) = (text("message"), text("rule"));
        let reason = match rule["reason"].as_str() {
            Some("FieldValueForbidden") => Cause::Forbidden,
            Some("FieldValueRequired") => Cause::Required,
            Some("FieldValueDuplicate") => Cause::Duplicate,
            _ => Cause::Invalid,
        };
        Self {
            compiled: Compiled::new(rule, declared),
            field: paths::resolve(&text("fieldPath"), schema, true).map(|(path, _)| path).unwrap_or_default(),
            message: if message.is_empty() { format!("failed rule: {source}") } else { message.clone() },
            text: if message.is_empty() { source } else { message },
            reason,
            is_optional: rule["optionalOldSelf"] == true,
        }
    }
}

impl Rules {
    fn node(&self, schema: &Value) -> Option<&Node> {
        self.0.get_or_init(|| Node::new(schema, &Declared::new(schema, true)?)).as_ref()
    }

    /// Whether the schema has any rules.
    pub(super) fn any(&self, schema: &Value) -> bool {
        self.node(schema).is_some()
    }

    /// Evaluates the rules. A violation in an unchanged value is ratcheted: it goes to `warn` instead of `errs`.
    pub(super) fn check(
        &self,
        schema: &Value,
        new: &Value,
        old: Option<&Value>,
        errs: &mut ErrorList,
        warn: &mut dyn FnMut(String),
    ) {
        let Some(node) = self.node(schema) else { return };
        let same = old.map(|old| (schema, new, old));
        let mut evaluator = Evaluator { errs, warn, budget: BUDGET, warnings: 0, unchanged: HashMap::new() };
        evaluator.evaluate(node, &FieldCursor::root(new), schema, old, Correlation { same, is_exact: true });
    }
}

/// Evaluates the rules for a default value, as an unchanged and as a new value, charging `budget`.
pub(super) fn check_default(default: &FieldCursor, schema: &Value, budget: &mut u64, errs: &mut ErrorList) {
    let declared = Declared::new(schema, is_embedded(schema));
    let Some(node) = declared.and_then(|declared| Node::new(schema, &declared)) else { return };
    let before = errs.len();
    for old in [Some(default.value), None] {
        let mut evaluator =
            Evaluator { errs, warn: &mut drop, budget: *budget, warnings: 0, unchanged: HashMap::new() };
        if evaluator.errs.len() == before {
            evaluator.evaluate(&node, default, schema, old, Correlation { same: None, is_exact: false });
        }
        *budget = evaluator.budget;
    }
}

/// The nearest enclosing value that has a counterpart in the old object, for ratcheting.
#[derive(Clone, Copy)]
struct Correlation<'v> {
    /// The value's schema, the value, and its counterpart.
    same: Option<(&'v Value, &'v Value, &'v Value)>,
    /// Whether that is the current value itself.
    is_exact: bool,
}

impl<'v> Correlation<'v> {
    fn inside(self, schema: &'v Value, new: &'v Value, old: Option<&'v Value>) -> Self {
        match old.filter(|_| self.is_exact) {
            Some(old) => Self { same: Some((schema, new, old)), is_exact: true },
            None => Self { is_exact: false, ..self },
        }
    }
}

struct Evaluator<'c> {
    errs: &'c mut ErrorList,
    warn: &'c mut dyn FnMut(String),
    /// The remaining cost budget.
    budget: u64,
    /// The number of warnings so far.
    warnings: usize,
    /// Whether the value at an address equals its old counterpart; many rules may ask that of one large list.
    unchanged: HashMap<*const Value, bool>,
}

/// Ends the evaluation: a cost limit or the limit on errors was reached.
struct Abort;

struct Scope<'a> {
    current: cel::Value<'a>,
    old: Option<cel::Value<'a>>,
}

impl<'a> Variables<'a> for Scope<'a> {
    fn get(&self, name: &str) -> Result<cel::Value<'a>, String> {
        match (name, &self.old) {
            ("self", _) => Ok(self.current.clone()),
            (_, Some(old)) => Ok(old.clone()),
            _ => Err("no such attribute(s): oldSelf".to_owned()),
        }
    }
}

impl Evaluator<'_> {
    /// Evaluates the rules of a value and its descendants.
    fn evaluate<'v>(
        &mut self,
        node: &Node,
        cursor: &FieldCursor<'v, '_>,
        schema: &'v Value,
        old: Option<&'v Value>,
        unchanged: Correlation<'v>,
    ) -> Option<Abort> {
        if cursor.value.is_null() {
            return None;
        }
        let old = old.filter(|old| !old.is_null());
        for rule in &node.rules {
            if is_full(self.errs) || self.evaluate_rule(rule, cursor, schema, old, unchanged).is_err() {
                return Some(Abort);
            }
        }
        match cursor.value {
            Value::Array(items) => {
                let (inner, schema_of_items) = (node.inner.as_deref()?, &schema["items"]);
                let before = OldItems::new(schema, old);
                items.iter().enumerate().find_map(|(index, item)| {
                    let old = before.get(schema, item);
                    self.evaluate(
                        inner,
                        &cursor.item(index),
                        schema_of_items,
                        old,
                        unchanged.inside(schema_of_items, item, old),
                    )
                })
            }
            Value::Object(fields) => fields.iter().find_map(|(name, value)| {
                let old = old.and_then(|old| old.get(name));
                let schema = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
                let unchanged = unchanged.inside(schema, value, old);
                match (node.fields.get(name), &node.inner) {
                    (Some(node), _) => self.evaluate(node, &cursor.member(name), schema, old, unchanged),
                    (None, Some(inner)) => self.evaluate(inner, &cursor.key(name), schema, old, unchanged),
                    _ => None,
                }
            }),
            _ => None,
        }
    }

    fn evaluate_rule<'v>(
        &mut self,
        rule: &Rule,
        cursor: &FieldCursor<'v, '_>,
        schema: &'v Value,
        old: Option<&'v Value>,
        unchanged: Correlation<'v>,
    ) -> Result<(), Abort> {
        let kind = schema["type"].str();
        let path =
            || Some(cursor.to_string()).filter(|path| !path.is_empty()).unwrap_or_else(|| "<nil>".to_owned());
        let general = |msg: String| FieldError::new(Cause::Invalid, path(), Some(&kind.into()), &msg);
        let uses_old = rule.compiled.uses_old();
        let is_skipped = uses_old && old.is_none() && !rule.is_optional;
        let program = match &rule.compiled.rule {
            Ok(program) => program,
            Err(msg) => {
                add(self.errs, || general(format!("rule compile error: {msg}")));
                return Ok(());
            }
        };
        let old = old.map(|old| cel::Value::of(old, schema));
        let old = if rule.is_optional { Some(cel::Value::optional(old)) } else { old };
        let scope = Scope { current: cel::Value::of(cursor.value, schema), old };
        let (result, cost) = if is_skipped { (Ok(cel::Value::Bool(true)), 0) } else { program.run(&scope) };
        // Rules times values is a product of two lists, so every evaluation costs at least one.
        let cost = cost.max(1);
        if cost > self.budget {
            let msg = "validation failed due to running out of cost budget, no further validation rules will be run";
            add(self.errs, || general(msg.to_owned()));
            self.budget = 0;
            return Err(Abort);
        }
        self.budget -= cost;
        match result {
            Ok(cel::Value::Bool(true)) => return Ok(()),
            Ok(_) => {}
            Err(error @ RunError::TooExpensive) => {
                let msg = "no further validation rules will be run due to call cost exceeds limit for rule";
                add(self.errs, || general(format!("'{error}': {msg}: {}", rule.text)));
                return Err(Abort);
            }
            Err(RunError::Failed(msg)) if msg.starts_with("no such overload") => {
                let what =
                    "call arguments did not match a supported operator, function or macro signature for rule";
                add(self.errs, || general(format!("'{msg}': {what}: {}", rule.text)));
                return Ok(());
            }
            Err(RunError::Failed(msg)) => {
                add(self.errs, || general(format!("{msg} evaluating rule: {}", rule.text)));
                return Ok(());
            }
        }
        let is_ratcheted = !uses_old
            && unchanged.same.is_some_and(|(schema, new, old)| {
                *self
                    .unchanged
                    .entry(std::ptr::from_ref(new))
                    .or_insert_with(|| is_unchanged(schema, new, old))
            });
        if is_ratcheted && self.warnings >= MAX_WARNINGS {
            return Ok(());
        }
        let message = self.message(rule, &scope).unwrap_or_else(|| rule.message.clone());
        let field = match (cursor.to_string(), rule.field.as_str()) {
            (_, "") => path(),
            (parent, field) if parent.is_empty() => field.to_owned(),
            (parent, field) => format!("{parent}.{field}"),
        };
        let shows_value =
            matches!(rule.reason, Cause::Invalid | Cause::Duplicate) && !matches!(kind, "object" | "array");
        let message = if rule.reason == Cause::Duplicate { "" } else { message.as_str() };
        let error = FieldError::new(rule.reason, field, shows_value.then_some(cursor.value), message);
        if is_ratcheted {
            self.warnings += 1;
            (self.warn)(error.to_string());
        } else {
            add(self.errs, || error);
        }
        Ok(())
    }

    /// Evaluates the rule's `messageExpression`; `None` if there is none or its result is unusable.
    fn message(&mut self, rule: &Rule, scope: &Scope<'_>) -> Option<String> {
        let (result, cost) = rule.compiled.message.as_ref()?.as_ref().ok()?.run(scope);
        self.budget = self.budget.saturating_sub(cost);
        let cel::Value::String(text) = result.ok()? else { return None };
        let text = text.trim();
        (!text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n')).then(|| text.to_owned())
    }
}
