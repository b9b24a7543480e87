//! What somebody may do. Questions are put together here; who runs the expression answers them.

use super::{Function, Outcome, Thing, no_overload};
use crate::cel::value::Value;
use crate::formats;

/// Who is asked about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// Namespace and name of a service account; `None` for whoever makes the request.
    pub service_account: Option<(String, String)>,
}

/// Whether somebody may do something.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// Who.
    pub subject: Subject,
    /// A path that is no resource; empty otherwise.
    pub path: String,
    /// API group.
    pub group: String,
    /// As `pods`; empty until it is known.
    pub resource: String,
    /// As `status`.
    pub subresource: String,
    /// Empty for all.
    pub namespace: String,
    /// Empty for all.
    pub name: String,
    /// What to do.
    pub verb: String,
}

/// The answer to a check.
#[derive(Clone, Debug, Default)]
pub struct Decision {
    /// Whether it is allowed.
    pub allowed: bool,
    /// Why, if that is known.
    pub reason: String,
    /// What kept the authorizer from deciding.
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

macro_rules! refine {
    ($name:literal, $field:ident) => {
        ($name, |args| match args {
            [Value::Thing(thing), Value::String(text)] => match &**thing {
                Thing::Check(check) => {
                    let mut check = check.clone();
                    check.$field = text.to_string();
                    Ok(Value::thing(Thing::Check(check)))
                }
                _ => no_overload(),
            },
            _ => no_overload(),
        })
    };
}

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("path", |args| begin(args, |check, path| check.path = path, "path must not be empty")),
    ("group", |args| begin(args, |check, group| check.group = group, "")),
    ("serviceAccount", |args| match args {
        [Value::Thing(_), Value::String(namespace), Value::String(name)] => {
            if !formats::dns_subdomain(name).is_empty() {
                return Err("Invalid service account name".to_owned());
            }
            if !formats::dns_label(namespace).is_empty() {
                return Err("Invalid service account namespace".to_owned());
            }
            let service_account = Some((namespace.to_string(), name.to_string()));
            Ok(Value::thing(Thing::Authorizer(Subject { service_account })))
        }
        _ => no_overload(),
    }),
    ("resource", |args| match args {
        [Value::Thing(thing), Value::String(resource)] => match &**thing {
            Thing::Check(_) if resource.trim().is_empty() => Err("resource must not be empty".to_owned()),
            Thing::Check(check) => {
                Ok(Value::thing(Thing::Check(Check { resource: resource.to_string(), ..check.clone() })))
            }
            _ => no_overload(),
        },
        _ => no_overload(),
    }),
    refine!("subresource", subresource),
    refine!("namespace", namespace),
    refine!("name", name),
    // RBAC knows no selectors: they cannot make a difference.
    ("fieldSelector", |args| Ok(args[0].clone())),
    ("labelSelector", |args| Ok(args[0].clone())),
    ("allowed", |args| decision(args, |decision| Value::Bool(decision.allowed))),
    ("reason", |args| decision(args, |decision| Value::text(decision.reason.clone()))),
    ("errored", |args| decision(args, |decision| Value::Bool(decision.error.is_some()))),
    ("error", |args| decision(args, |decision| Value::text(decision.error.clone().unwrap_or_default()))),
];

fn begin<'a>(args: &[Value<'a>], set: fn(&mut Check, String), fault: &str) -> Outcome<'a> {
    let [Value::Thing(thing), Value::String(text)] = args else { return no_overload() };
    let Thing::Authorizer(subject) = &**thing else { return no_overload() };
    if !fault.is_empty() && text.trim().is_empty() {
        return Err(fault.to_owned());
    }
    let mut check = Check { subject: subject.clone(), ..Check::default() };
    set(&mut check, text.to_string());
    Ok(Value::thing(Thing::Check(check)))
}

fn decision<'a>(args: &[Value<'a>], part: fn(&Decision) -> Value<'a>) -> Outcome<'a> {
    match args {
        [Value::Thing(thing)] => match &**thing {
            Thing::Decision(decision) => Ok(part(decision)),
            _ => no_overload(),
        },
        _ => no_overload(),
    }
}
