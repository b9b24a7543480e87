//! The `authorizer` CEL library. It builds checks; the caller's `Variables::authorize` decides them.

use super::{EvalResult, Function, Opaque, no_overload};
use crate::cel::value::Value;
use crate::formats;

/// The user that an authorization check is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// Namespace and name of a service account; `None` for the requesting user.
    pub service_account: Option<(String, String)>,
}

/// The attributes of an authorization check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// The user.
    pub subject: Subject,
    /// The path of a non-resource request; empty otherwise.
    pub path: String,
    /// API group.
    pub group: String,
    /// The resource, as `pods`; empty until `resource()` is called.
    pub resource: String,
    /// The subresource, as `status`.
    pub subresource: String,
    /// The namespace; empty for all namespaces.
    pub namespace: String,
    /// The object's name; empty for all objects.
    pub name: String,
    /// The verb, as `get`.
    pub verb: String,
    /// The argument of `fieldSelector()`; empty for all objects.
    pub field_selector: String,
    /// The argument of `labelSelector()`; empty for all objects.
    pub label_selector: String,
}

/// The result of an authorization check.
#[derive(Clone, Debug, Default)]
pub struct Decision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The authorizer's reason, if it gave one.
    pub reason: String,
    /// The error that kept the authorizer from deciding.
    pub error: Option<String>,
}

impl Check {
    pub(super) fn type_name(&self) -> &'static str {
        match () {
            () if !self.path.is_empty() => "kubernetes.authorization.PathCheck",
            () if self.resource.is_empty() => "kubernetes.authorization.GroupCheck",
            () => "kubernetes.authorization.ResourceCheck",
        }
    }
}

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("path", |args| start_check(args, |check, path| check.path = path, "path must not be empty")),
    ("group", |args| start_check(args, |check, group| check.group = group, "")),
    ("serviceAccount", |args| match args {
        [Value::Thing(_), Value::String(namespace), Value::String(name)] => {
            if !formats::dns_subdomain(name).is_empty() {
                return Err("Invalid service account name".to_owned());
            }
            if !formats::dns_label(namespace).is_empty() {
                return Err("Invalid service account namespace".to_owned());
            }
            let service_account = Some((namespace.to_string(), name.to_string()));
            Ok(Value::opaque(Opaque::Authorizer(Subject { service_account })))
        }
        _ => no_overload(),
    }),
    ("resource", |args| match (super::receiver(args), &args[1]) {
        (Some(Opaque::Check(_)), Value::String(resource)) if resource.trim().is_empty() => {
            Err("resource must not be empty".to_owned())
        }
        (Some(Opaque::Check(check)), Value::String(resource)) => {
            Ok(Value::opaque(Opaque::Check(Check { resource: resource.to_string(), ..check.clone() })))
        }
        _ => no_overload(),
    }),
    ("subresource", |args| update(args, |check, text| check.subresource = text)),
    ("namespace", |args| update(args, |check, text| check.namespace = text)),
    ("name", |args| update(args, |check, text| check.name = text)),
    ("fieldSelector", |args| update(args, |check, text| check.field_selector = text)),
    ("labelSelector", |args| update(args, |check, text| check.label_selector = text)),
    ("allowed", |args| map_decision(args, |decision| Value::Bool(decision.allowed))),
    ("reason", |args| map_decision(args, |decision| Value::text(decision.reason.clone()))),
    ("errored", |args| map_decision(args, |decision| Value::Bool(decision.error.is_some()))),
    ("error", |args| map_decision(args, |decision| Value::text(decision.error.clone().unwrap_or_default()))),
];

fn start_check<'a>(args: &[Value<'a>], set: fn(&mut Check, String), if_empty: &str) -> EvalResult<'a> {
    let [Value::Thing(opaque), Value::String(text)] = args else { return no_overload() };
    let Opaque::Authorizer(subject) = &**opaque else { return no_overload() };
    if !if_empty.is_empty() && text.trim().is_empty() {
        return Err(if_empty.to_owned());
    }
    let mut check = Check { subject: subject.clone(), ..Check::default() };
    set(&mut check, text.to_string());
    Ok(Value::opaque(Opaque::Check(check)))
}

fn update<'a>(args: &[Value<'a>], set: fn(&mut Check, String)) -> EvalResult<'a> {
    let [Value::Thing(opaque), Value::String(text)] = args else { return no_overload() };
    let Opaque::Check(check) = &**opaque else { return no_overload() };
    let mut check = check.clone();
    set(&mut check, text.to_string());
    Ok(Value::opaque(Opaque::Check(check)))
}

fn map_decision<'a>(args: &[Value<'a>], part: fn(&Decision) -> Value<'a>) -> EvalResult<'a> {
    match super::receiver(args) {
        Some(Opaque::Decision(decision)) => Ok(part(decision)),
        _ => no_overload(),
    }
}
