//! Validates the keywords of a CRD's schema, and compiles its CEL rules and checks their estimated cost.

use std::fmt::Display;

use serde_json::Value;

use super::super::compare::string_set;
use super::super::field::{ErrorList, FieldCursor, add, add_all, is_full};
use super::paths;
use super::rules::Compiled;
use crate::cel::Declared;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
/// The maximum estimated cost of one rule, and of all rules of a schema.
const MAX_RULE_COST: u64 = 10_000_000;
const MAX_SCHEMA_COST: u64 = 100_000_000;
/// How many of the most expensive rules an error names.
const MAX_NAMED_RULES: usize = 4;
const ADVICE: &str = "(try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)";

/// Validates a schema. CEL rules are compiled only if it is structural.
pub(super) fn validate(schema: &FieldCursor, is_structural: bool, errs: &mut ErrorList) {
    let mut validator = Validator::default();
    let context = Context {
        cardinality: Some(1),
        has_rules: is_structural,
        is_root: true,
        in_metadata: false,
        no_defaults: None,
        uncorrelatable: None,
    };
    validator.validate_subschema(schema, &context);
    add_all(errs, validator.errs);
    add_all(errs, validator.rules);
    if validator.total > MAX_SCHEMA_COST {
        for (field, _) in validator.expensive {
            let msg =
                "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            add(errs, || crate::FieldError::new(crate::Cause::Forbidden, field, None, msg));
        }
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        schema.forbidden(errs, &cost_message(what, validator.total, MAX_SCHEMA_COST));
    }
}

fn cost_message(what: &str, cost: u64, limit: u64) -> String {
    let factor = cost as f64 / limit as f64;
    let factor = match () {
        () if factor > 100.0 => "more than 100x".to_owned(),
        () if factor < 1.5 => format!("{factor:.6}x"),
        () => format!("{factor:.1}x"),
    };
    format!("{what} exceeds budget by factor of {factor} {ADVICE}")
}

#[derive(Default)]
struct Validator {
    errs: ErrorList,
    /// The errors of CEL rules, which are reported after all others.
    rules: ErrorList,
    total: u64,
    /// The most expensive rules, in descending order.
    expensive: Vec<(String, u64)>,
}

/// What a subschema inherits from its ancestors.
#[derive(Clone)]
struct Context<'a> {
    /// The maximum number of values of this subschema; `None` if it is unbounded.
    cardinality: Option<u64>,
    has_rules: bool,
    is_root: bool,
    in_metadata: bool,
    /// Why defaults are forbidden here, if they are.
    no_defaults: Option<String>,
    /// The path of the outermost list whose items cannot be correlated with old ones.
    uncorrelatable: Option<&'a dyn Display>,
}

impl Validator {
    fn validate_subschema(&mut self, cursor: &FieldCursor, context: &Context<'_>) {
        if is_full(&self.errs) || is_full(&self.rules) {
            return;
        }
        let schema = cursor.value;
        let before = self.errs.len();
        self.validate_keywords(cursor, context);
        let limit = |name: &str| schema[name].as_i64().map(|limit| u64::try_from(limit).unwrap_or_default());
        let max = match schema["type"].as_str() {
            Some("object") if !schema["additionalProperties"].is_null() => limit("maxProperties"),
            Some("array") => limit("maxItems"),
            _ => Some(1),
        };
        let cardinality = context.cardinality.zip(max).map(|(one, other)| one.saturating_mul(other));
        let inner = Context { cardinality, is_root: false, ..context.clone() };

        let (others, fields) = (cursor.member("additionalProperties"), cursor.member("properties"));
        if !fields.is_empty() && others.is_set() && *others.value != Value::Bool(true) {
            others.forbidden(&mut self.errs, "additionalProperties and properties are mutual exclusive");
        }
        if others.value.is_object() {
            let mut inner = inner.clone();
            if context.in_metadata {
                inner.no_defaults =
                    Some(" inside additionalProperties applying to object metadata".to_owned());
            }
            self.validate_subschema(&others, &inner);
        }
        let is_resource = context.is_root || schema["x-kubernetes-embedded-resource"] == true;
        for (name, field) in fields.entries() {
            let mut inner = inner.clone();
            if is_resource && matches!(name, "metadata" | "kind" | "apiVersion") {
                inner.in_metadata = true;
                if context.is_root {
                    inner.no_defaults = Some(format!(" in top-level {name}"));
                }
            }
            self.validate_subschema(&field, &inner);
        }
        let limits = Context { has_rules: false, ..inner.clone() };
        if cursor.member("not").is_set() {
            self.validate_subschema(&cursor.member("not"), &limits);
        }
        for keyword in ["allOf", "oneOf", "anyOf"] {
            cursor.member(keyword).items().for_each(|schema| self.validate_subschema(&schema, &limits));
        }
        cursor
            .member("definitions")
            .entries()
            .for_each(|(_, schema)| self.validate_subschema(&schema, &limits));
        let items = cursor.member("items");
        let has_keys = schema["x-kubernetes-list-type"] == "map";
        let of_items =
            if has_keys { inner.uncorrelatable } else { Some(inner.uncorrelatable.unwrap_or(cursor)) };
        let inner = Context { uncorrelatable: of_items, ..inner };
        if items.value.is_object() {
            self.validate_subschema(&items, &inner);
        }
        items.items().for_each(|schema| self.validate_subschema(&schema, &inner));
        for (_, schema) in cursor.member("dependencies").entries().filter(|(_, it)| it.value.is_object()) {
            self.validate_subschema(&schema, &limits);
        }
        self.validate_merge_types(cursor);
        self.validate_rule_fields(cursor);
        if self.errs.len() == before && context.has_rules && !is_full(&self.errs) {
            self.compile(cursor, context);
        }
    }

    fn validate_keywords(&mut self, cursor: &FieldCursor, context: &Context<'_>) {
        let errs = &mut self.errs;
        let kind = cursor.member("type");
        if !kind.is_empty() && !TYPES.contains(&kind.str()) {
            kind.not_supported(errs, &TYPES);
        }
        if let Some(reason) = context.no_defaults.as_ref().filter(|_| cursor.member("default").is_set()) {
            cursor.member("default").forbidden(errs, &format!("must not be set{reason}"));
        }
        for name in ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"] {
            let keyword = cursor.member(name);
            if keyword.is_set()
                && (!keyword.is_empty() || matches!(name, "additionalItems" | "dependencies" | "$ref"))
            {
                keyword.forbidden(errs, &format!("{name} is not supported"));
            }
        }
        if kind.str() == "null" {
            kind.forbidden(errs, "type cannot be set to null, use nullable as an alternative");
        }
        if cursor.member("items").value.is_array() {
            cursor.member("items").forbidden(errs, "items must be a schema object and not an array");
        }
        if context.in_metadata && cursor.value["x-kubernetes-embedded-resource"] == true {
            cursor
                .member("x-kubernetes-embedded-resource")
                .forbidden(errs, "must not be used inside of resource meta");
        }
        if cursor.member("uniqueItems").is_true() {
            let msg = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            cursor.member("uniqueItems").forbidden(errs, msg);
        }
    }

    /// Validates the list type and map type extensions.
    fn validate_merge_types(&mut self, cursor: &FieldCursor) {
        let errs = &mut self.errs;
        let (kind, items) = (cursor.member("type"), cursor.member("items"));
        if cursor.value["x-kubernetes-preserve-unknown-fields"] == false {
            cursor.member("x-kubernetes-preserve-unknown-fields").invalid(errs, "must be true or undefined");
        }
        let (map_type, list_type) =
            (cursor.member("x-kubernetes-map-type"), cursor.member("x-kubernetes-list-type"));
        for (merges, expected, allowed) in [
            (&map_type, "object", &["atomic", "granular"][..]),
            (&list_type, "array", &["atomic", "set", "map"][..]),
        ] {
            if merges.is_set() && kind.str() != expected {
                let name =
                    if expected == "object" { "x-kubernetes-map-type" } else { "x-kubernetes-list-type" };
                let msg = format!("must be {expected} if {name} is specified");
                if kind.is_empty() { kind.required(errs, &msg) } else { kind.invalid(errs, &msg) }
            } else if list_type.str() == "set" && expected == "array" && items.value.is_object() {
                validate_set_items(&items, errs);
            }
            merges.may_be_one_of(allowed, errs);
        }
        let keys = cursor.member("x-kubernetes-list-map-keys");
        if !keys.is_empty() && list_type.str() != "map" {
            let msg = "must be map if x-kubernetes-list-map-keys is non-empty";
            if list_type.is_set() { list_type.invalid(errs, msg) } else { list_type.required(errs, msg) }
        }
        if list_type.str() == "map" {
            validate_map_items(&keys, &items, errs);
        }
        if matches!(list_type.str(), "set" | "map") && items.value["nullable"] == true {
            let msg = format!("cannot be nullable when x-kubernetes-list-type is {}", list_type.str());
            items.member("nullable").forbidden(errs, &msg);
        }
        if list_type.str() == "map" {
            validate_key_fields(&keys, &items, errs);
        }
    }

    /// Validates the fields of `x-kubernetes-validations`, without compiling them.
    fn validate_rule_fields(&mut self, cursor: &FieldCursor) {
        let errs = &mut self.errs;
        let breaks = |text: &str| text.contains(['\n', '\r']);
        for rule in cursor.member("x-kubernetes-validations").items() {
            let (text, message, path) =
                (rule.member("rule"), rule.member("message"), rule.member("fieldPath"));
            let (source, formatted) = (text.str().trim(), message.str().trim());
            if source.is_empty() {
                text.required(errs, "rule is not specified");
            } else if !message.is_empty() && formatted.is_empty() {
                message.invalid(errs, "must be non-empty if specified");
            } else if breaks(formatted) {
                message.invalid(errs, "must not contain line breaks");
            } else if breaks(source) && formatted.is_empty() {
                message.required(errs, "message must be specified if rule contains line breaks");
            }
            let expression = rule.member("messageExpression");
            if !expression.is_empty() && expression.str().trim().is_empty() {
                expression.required(errs, "messageExpression must be non-empty if specified");
            }
            rule.member("reason").may_be_one_of(&REASONS, errs);
            if !path.is_empty() && path.str().trim().is_empty() {
                path.invalid(errs, "must be non-empty if specified");
            }
            if breaks(path.str()) {
                path.invalid(errs, "must not contain line breaks");
            }
            if !path.is_empty() && paths::resolve(path.str(), cursor.value, true).is_err() {
                path.invalid(errs, "must be a valid path");
            }
        }
    }

    fn compile(&mut self, cursor: &FieldCursor, context: &Context<'_>) {
        let rules = cursor.member("x-kubernetes-validations");
        if rules.is_empty() {
            return;
        }
        let is_resource = context.is_root || cursor.value["x-kubernetes-embedded-resource"] == true;
        let Some(declared) = Declared::new(cursor.value, is_resource) else { return };
        let times = context.cardinality.unwrap_or(declared.cardinality());
        for rule in rules.items() {
            if is_full(&self.rules) {
                return;
            }
            let compiled = Compiled::new(rule.value, &declared);
            let (text, expression) = (rule.member("rule"), rule.member("messageExpression"));
            match &compiled.rule {
                Ok(program) => {
                    let cost = program.worst_cost(Some(&declared)).saturating_mul(times);
                    self.add_cost(&text, "estimated rule cost", cost);
                }
                Err(msg) => rule.as_field("rule").invalid(&mut self.rules, msg),
            }
            match &compiled.message {
                Some(Ok(program)) => {
                    let cost = program.worst_cost(Some(&declared));
                    self.add_cost(&expression, "estimated messageExpression cost", cost);
                }
                Some(Err(msg)) => rule.as_field("messageExpression").invalid(&mut self.rules, msg),
                None => {}
            }
            let optional = rule.member("optionalOldSelf");
            match (&context.uncorrelatable, compiled.uses_old()) {
                (Some(within), true) => {
                    let msg = "oldSelf cannot be used on the uncorrelatable portion of the schema within";
                    text.invalid(&mut self.rules, &format!("{msg} {within}"));
                }
                (_, false) if optional.is_set() => {
                    optional.invalid(&mut self.rules, "may not be set if oldSelf is not used in rule");
                }
                _ => {}
            }
        }
    }

    fn add_cost(&mut self, cursor: &FieldCursor, what: &str, cost: u64) {
        if cost > MAX_RULE_COST {
            cursor.forbidden(&mut self.rules, &cost_message(what, cost, MAX_RULE_COST));
        }
        self.total = self.total.saturating_add(cost);
        let rank = self.expensive.partition_point(|(_, other)| *other >= cost);
        if cost >= MAX_SCHEMA_COST / 100 && rank < MAX_NAMED_RULES {
            self.expensive.insert(rank, (cursor.to_string(), cost));
            self.expensive.truncate(MAX_NAMED_RULES);
        }
    }
}

/// The items of a set must be atomic.
fn validate_set_items(items: &FieldCursor, errs: &mut ErrorList) {
    let msg = "must be atomic as item of a list with x-kubernetes-list-type=set";
    let (list_type, map_type) =
        (items.member("x-kubernetes-list-type"), items.member("x-kubernetes-map-type"));
    match items.value["type"].as_str() {
        Some("array") if list_type.is_set() && list_type.str() != "atomic" => list_type.invalid(errs, msg),
        Some("object") if map_type.str() != "atomic" => {
            map_type.invalid_as(errs, &list_type.value.to_string(), msg)
        }
        _ => {}
    }
}

fn validate_map_items(keys: &FieldCursor, items: &FieldCursor, errs: &mut ErrorList) {
    keys.required_if_empty(errs, "must not be empty if x-kubernetes-list-type is map");
    if !items.is_set() {
        items.required(errs, "must have a schema if x-kubernetes-list-type is map");
        return;
    }
    let kind = items.member("type");
    if kind.str() != "object" {
        let msg = "must be object if parent array's x-kubernetes-list-type is map";
        kind.or_empty().invalid(errs, msg);
        return;
    }
    let fields = items.member("properties");
    for (key, is_repeat) in keys.items_with_repeats().map(|(key, is_repeat)| (key.str(), is_repeat)) {
        let field = fields.key(key);
        if !field.is_set() {
            keys.invalid(errs, "entries must all be names of item properties");
        } else if matches!(field.value["type"].as_str(), Some("array" | "object")) {
            let msg = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            field.member("type").with_value(kind.value).invalid(errs, msg);
        }
        if is_repeat {
            keys.invalid(errs, "must not contain duplicate entries");
        }
    }
}

/// The keys of a map list must be required or defaulted, and not nullable.
fn validate_key_fields(keys: &FieldCursor, items: &FieldCursor, errs: &mut ErrorList) {
    let fields = items.member("properties");
    let required = string_set(&items.value["required"]);
    for key in keys.strs() {
        let field = fields.key(key);
        let is_required = required.contains(key);
        if field.is_set() && !is_required && !field.member("default").is_set() {
            let msg = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            field.member("default").required(errs, msg);
        }
        if field.value["nullable"] == true {
            let msg = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            field.member("nullable").forbidden(errs, msg);
        }
    }
}
