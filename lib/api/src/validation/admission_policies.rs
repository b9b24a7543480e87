//! Validation of validating and mutating admission policies and their bindings.

use std::collections::BTreeSet;

use serde_json::Value;

use super::conditions;
use super::field::{ErrorList, FieldCursor, is_full};
use super::formats::{dns_1035_label, dns_subdomain, path_segment, qualified_name};
use super::metadata::{self, validate_selector};
use super::webhooks::{validate_match_conditions, validate_rule};
use crate::cel::policy::{Compiler, Purpose};
use crate::json::JsonExt;

const MAX_AUDIT_ANNOTATIONS: usize = 20;
const MAX_VALUE_EXPRESSION_BYTES: usize = 5 * 1024;

pub(crate) fn validate_validating_policy(
    subresource: &str,
    new: &Value,
    _: Option<&Value>,
    errs: &mut ErrorList,
) {
    let object = FieldCursor::root(new);
    if subresource == "status" {
        for warning in object.field("status.typeChecking.expressionWarnings").items() {
            warning.field("warning").must_be_set(errs);
            warning.field("fieldRef").must_be_set(errs);
        }
        conditions::validate(&object.field("status.conditions"), errs);
        return;
    }
    let spec = object.field("spec");
    validate_common(&object, &spec, |_, _| (), errs);
    let (has_params, has_variables) = (spec.field("paramKind").is_set(), !spec.field("variables").is_empty());
    let compiler =
        if has_variables { Compiler::with_variables(has_params) } else { Compiler::new(has_params) };
    let compiler = compile_variables(&spec, compiler, errs);
    let (validations, annotations) = (spec.field("validations"), spec.field("auditAnnotations"));
    if validations.is_empty() && annotations.is_empty() {
        for list in [&validations, &annotations] {
            list.required(errs, "validations or auditAnnotations must contain at least one item");
        }
    }
    validations.items().for_each(|it| validate_validation(&it, &compiler, errs));
    if annotations.len() > MAX_AUDIT_ANNOTATIONS {
        annotations
            .invalid(errs, &format!("must not have more than {MAX_AUDIT_ANNOTATIONS} auditAnnotations"));
    }
    let mut keys = BTreeSet::new();
    for annotation in annotations.items() {
        if is_full(errs) {
            break;
        }
        let (key, value) = (annotation.field("key"), annotation.field("valueExpression"));
        let owner = object.field("metadata.name");
        if owner.is_empty() {
            key.invalid(errs, "requires metadata.name be non-empty");
        } else {
            key.with_value(&format!("{}/{}", owner.str(), key.str()).into()).may_be(qualified_name, errs);
        }
        if value.str().trim().is_empty() {
            value.required(errs, "valueExpression is not specified");
        } else if value.str().trim().len() > MAX_VALUE_EXPRESSION_BYTES {
            value.required(errs, &format!("must not exceed {MAX_VALUE_EXPRESSION_BYTES} bytes in length"));
        } else if let Some(error) = compiler.read(value.str().trim(), Purpose::Annotation).error() {
            value.invalid(errs, error);
        }
        key.must_be_unique(&mut keys, errs);
    }
}

pub(crate) fn validate_mutating_policy(_: &str, new: &Value, _: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let spec = object.field("spec");
    validate_common(&object, &spec, validate_mutating_operations, errs);
    let compiler = compile_variables(&spec, Compiler::with_variables(spec.field("paramKind").is_set()), errs);
    let mutations = spec.field("mutations");
    mutations.required_if_empty(errs, "mutations must contain at least one item");
    for mutation in mutations.items() {
        let kind = mutation.field("patchType");
        let (field, other, name, purpose) = match kind.str() {
            "" => {
                kind.required(errs, "");
                continue;
            }
            "JSONPatch" => ("jsonPatch", "applyConfiguration", "JSONPatch", Purpose::Patches),
            "ApplyConfiguration" => {
                ("applyConfiguration", "jsonPatch", "ApplyConfiguration", Purpose::Configuration)
            }
            _ => {
                kind.not_supported(errs, &["ApplyConfiguration", "JSONPatch"]);
                continue;
            }
        };
        let (field, other_field) = (mutation.field(field), mutation.field(other));
        if !field.is_set() {
            field.required(errs, &format!("must be specified when patchType is {name}"));
        } else {
            validate_expression(&field.field("expression"), &compiler, purpose, errs);
        }
        if other_field.is_set() {
            let bad_value = Value::from(format!("{{{other}}}"));
            other_field
                .with_value(&bad_value)
                .invalid(errs, &format!("must not be specified when patchType is {name}"));
        }
    }
    spec.field("reinvocationPolicy").must_be_one_of(&["IfNeeded", "Never"], errs);
}

/// Validates what both kinds of policy share. `rules` adds a kind's own checks of `resourceRules`.
fn validate_common(
    object: &FieldCursor,
    spec: &FieldCursor,
    rules: fn(&FieldCursor, &mut ErrorList),
    errs: &mut ErrorList,
) {
    metadata::validate_generic(object, dns_subdomain, errs);
    spec.field("failurePolicy").must_be_set_to(&["Fail", "Ignore"], errs);
    if spec.field("paramKind").is_set() {
        validate_param_kind(&spec.field("paramKind"), errs);
    }
    let constraints = spec.field("matchConstraints");
    if constraints.is_set() {
        validate_match_resources(&constraints, errs);
        constraints.field("resourceRules").must_be_set(errs);
        rules(&constraints.field("resourceRules"), errs);
    } else {
        constraints.required(errs, "");
    }
    let compiler = Compiler::new(spec.field("paramKind").is_set());
    validate_match_conditions(&spec.field("matchConditions"), &compiler, errs);
}

/// A mutating policy cannot match DELETE.
fn validate_mutating_operations(rules: &FieldCursor, errs: &mut ErrorList) {
    for rule in rules.items() {
        let operations = rules.field("operations");
        let named = rule.value["operations"].items().iter();
        named.for_each(|it| {
            operations.with_value(it).may_be_one_of(&["*", "CONNECT", "CREATE", "UPDATE"], errs)
        });
    }
}

/// Requires an expression that compiles to the type of its purpose.
fn validate_expression(cursor: &FieldCursor, compiler: &Compiler, purpose: Purpose, errs: &mut ErrorList) {
    let text = cursor.str().trim();
    if text.is_empty() {
        cursor.required(errs, "");
    } else if let Some(error) = compiler.read(text, purpose).error() {
        cursor.with_value(&text.into()).invalid(errs, error);
    }
}

fn validate_param_kind(of: &FieldCursor, errs: &mut ErrorList) {
    let (version, kind) = (of.field("apiVersion"), of.field("kind"));
    let parts: Vec<_> = version.str().split('/').collect();
    let part = |text: &str, format: fn(&str) -> Vec<String>, errs: &mut ErrorList| {
        let msgs = format(text);
        if !msgs.is_empty() {
            version.with_value(&text.into()).invalid(errs, &msgs.join(","));
        }
    };
    match parts[..] {
        [""] => version.required(errs, ""),
        [only] => part(only, dns_1035_label, errs),
        [group, name] => {
            if !group.is_empty() {
                part(group, dns_subdomain, errs);
            }
            if name.is_empty() {
                version.invalid(errs, "version must be specified");
            } else {
                part(name, dns_1035_label, errs);
            }
        }
        _ => version.invalid(errs, &format!("unexpected GroupVersion string: {}", version.str())),
    }
    if kind.must_be_set(errs) {
        let msgs = dns_1035_label(&kind.str().to_lowercase());
        if !msgs.is_empty() {
            let msg = format!("may have mixed case, but should otherwise match: {}", msgs.join(","));
            kind.invalid(errs, &msg);
        }
    }
}

fn validate_match_resources(resources: &FieldCursor, errs: &mut ErrorList) {
    resources.field("matchPolicy").must_be_set_to(&["Equivalent", "Exact"], errs);
    for field in ["namespaceSelector", "objectSelector"] {
        let field = resources.field(field);
        if field.is_set() { validate_selector(&field, errs) } else { field.required(errs, "") }
    }
    for field in ["resourceRules", "excludeResourceRules"] {
        resources.field(field).items().for_each(|it| validate_rule(&it, errs));
    }
}

fn compile_variables(spec: &FieldCursor, mut compiler: Compiler, errs: &mut ErrorList) -> Compiler {
    for variable in spec.field("variables").items() {
        let (name, expression) = (variable.field("name"), variable.field("expression"));
        if name.str().trim().is_empty() {
            name.required(errs, "name is not specified");
        } else if !is_identifier(name.str()) {
            name.invalid(errs, "must be a valid CEL identifier");
        }
        if expression.str().trim().is_empty() {
            expression.required(errs, "expression is not specified");
        } else if let Some(error) = compiler.variable(name.str(), expression.str()).error() {
            expression.invalid(errs, error);
        }
    }
    compiler
}

fn is_identifier(text: &str) -> bool {
    let is_word = |ch: char| ch.is_ascii_alphanumeric() || ch == '_';
    !text.starts_with(|first: char| first.is_ascii_digit())
        && text.chars().all(is_word)
        && !crate::cel::RESERVED_WORDS.contains(&text)
}

fn validate_validation(it: &FieldCursor, compiler: &Compiler, errs: &mut ErrorList) {
    let (expression, message, computed) =
        (it.field("expression"), it.field("message"), it.field("messageExpression"));
    if expression.str().trim().is_empty() {
        expression.required(errs, "expression is not specified");
    } else if let Some(error) = compiler.read(expression.str(), Purpose::Condition).error() {
        expression.invalid(errs, error);
    }
    let is_blank = |text: &FieldCursor| !text.is_empty() && text.str().trim().is_empty();
    if is_blank(&computed) {
        computed.invalid(errs, "must be non-empty if specified");
    } else if !computed.is_empty()
        && let Some(error) = compiler.read(computed.str(), Purpose::Message).error()
    {
        computed.invalid(errs, error);
    }
    if is_blank(&message) {
        message.invalid(errs, "must be non-empty if specified");
    } else if message.str().trim().contains(['\n', '\r']) {
        message.invalid(errs, "must not contain line breaks");
    }
    it.field("reason").may_be_one_of(&["Forbidden", "Invalid", "RequestEntityTooLarge"], errs);
}

pub(crate) fn validate_validating_binding(_: &str, new: &Value, _: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    validate_binding(&object, errs);
    let actions = object.field("spec.validationActions");
    for (action, is_repeat) in actions.items_with_repeats() {
        action.may_be_one_of(&["Audit", "Deny", "Warn"], errs);
        if is_repeat {
            action.duplicate(errs);
        }
    }
    let has = |name: &str| actions.strs().any(|action| action == name);
    if has("Deny") && has("Warn") {
        let msg = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        actions.invalid(errs, msg);
    }
    actions.required_if_empty(errs, "at least one validation action is required");
}

pub(crate) fn validate_mutating_binding(_: &str, new: &Value, _: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    validate_binding(&object, errs);
    validate_mutating_operations(&object.field("spec.matchResources.resourceRules"), errs);
}

fn validate_binding(object: &FieldCursor, errs: &mut ErrorList) {
    metadata::validate_generic(object, dns_subdomain, errs);
    let spec = object.field("spec");
    spec.field("policyName").must_be(dns_subdomain, errs);
    let reference = spec.field("paramRef");
    if reference.is_set() {
        let (name, selected, absent) = (
            reference.field("name"),
            reference.field("selector"),
            reference.field("parameterNotFoundAction"),
        );
        if !name.is_empty() {
            name.may_be(path_segment, errs);
            if selected.is_set() {
                name.forbidden(errs, "name and selector are mutually exclusive");
            }
        }
        if selected.is_set() {
            validate_selector(&selected, errs);
            if !name.is_empty() {
                selected.forbidden(errs, "name and selector are mutually exclusive");
            }
        } else if name.is_empty() {
            reference.required(errs, "one of name or selector must be specified");
        }
        absent.must_be_one_of(&["Deny", "Allow"], errs);
    }
    if spec.field("matchResources").is_set() {
        validate_match_resources(&spec.field("matchResources"), errs);
    }
}
