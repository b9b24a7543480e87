//! The implementations of CEL functions. Each accepts values of any type and fails with "no such overload" on others.

mod alphabet;
mod authorizer;
mod convert;
mod format;
mod go_syntax;
mod lists;
mod network;
mod operators;
mod optional;
pub(super) mod pattern;
mod quantity_semver;
pub(super) mod strings;
pub(super) mod time;
mod url;

use std::net::IpAddr;

use ipnet::IpNet;

pub use authorizer::{Check, Decision, Subject};

use super::value::Value;
use crate::quantity::Quantity;

/// A function's result, or its error message.
pub(super) type EvalResult<'a> = Result<Value<'a>, String>;
/// A library function. It may move values out of its arguments.
pub(super) type Function = for<'a> fn(&mut [Value<'a>]) -> EvalResult<'a>;

/// A value of an opaque type that Kubernetes adds to CEL.
#[derive(Debug)]
pub enum Opaque {
    /// A resource quantity.
    Quantity(Quantity),
    /// A semantic version.
    Semver(quantity_semver::Version),
    /// A URL.
    Url(url::Url),
    /// An IP address.
    Ip(IpAddr),
    /// A CIDR range.
    Cidr(IpNet),
    /// A named string format, as `format.dns1123Label()`.
    Format(strings::Format),
    /// The `authorizer` variable, for one user.
    Authorizer(Subject),
    /// An authorization check that is being built.
    Check(Check),
    /// The result of an authorization check.
    Decision(Decision),
}

impl Opaque {
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Url(_) => "kubernetes.URL",
            Self::Ip(_) => "net.IP",
            Self::Cidr(_) => "net.CIDR",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Authorizer(_) => "kubernetes.authorization.Authorizer",
            Self::Check(check) => check.type_name(),
            Self::Decision(_) => "kubernetes.authorization.Decision",
        }
    }

    /// The total length of the strings in the value, in bytes.
    pub(super) fn text_bytes(&self) -> usize {
        let account =
            |subject: &Subject| subject.service_account.as_ref().map_or(0, |(a, b)| a.len() + b.len());
        match self {
            Self::Semver(version) => version.text_bytes(),
            Self::Url(url) => url.text_bytes(),
            Self::Authorizer(subject) => account(subject),
            Self::Check(Check {
                subject,
                path,
                group,
                resource,
                subresource,
                namespace,
                name,
                verb,
                field_selector,
                label_selector,
            }) => {
                let parts = [
                    path,
                    group,
                    resource,
                    subresource,
                    namespace,
                    name,
                    verb,
                    field_selector,
                    label_selector,
                ];
                account(subject) + parts.iter().map(|part| part.len()).sum::<usize>()
            }
            _ => 0,
        }
    }

    pub(super) fn equals(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Quantity(a), Self::Quantity(b)) => a == b,
            (Self::Semver(a), Self::Semver(b)) => a == b,
            (Self::Url(a), Self::Url(b)) => a == b,
            (Self::Ip(a), Self::Ip(b)) => a == b,
            (Self::Cidr(a), Self::Cidr(b)) => a == b,
            (Self::Format(a), Self::Format(b)) => a.name == b.name,
            (Self::Check(a), Self::Check(b)) => a == b,
            _ => false,
        }
    }
}

/// The first argument, if it is of an opaque type.
fn receiver<'v>(args: &'v [Value<'_>]) -> Option<&'v Opaque> {
    if let Some(Value::Thing(opaque)) = args.first() { Some(opaque) } else { None }
}

/// The error for arguments that match no overload.
pub(super) fn no_overload<'a>() -> EvalResult<'a> {
    Err("no such overload".to_owned())
}

/// Looks up a function's implementation. The interpreter itself evaluates `&&`, `||` and `?:`.
pub(super) fn find(name: &str) -> Function {
    let all = [
        operators::FUNCTIONS,
        convert::FUNCTIONS,
        optional::FUNCTIONS,
        strings::FUNCTIONS,
        lists::FUNCTIONS,
        time::FUNCTIONS,
        quantity_semver::FUNCTIONS,
        network::FUNCTIONS,
        url::FUNCTIONS,
        authorizer::FUNCTIONS,
    ];
    let found = all.iter().copied().flatten().find(|(known, _)| *known == name);
    found.map_or(|_| no_overload(), |(_, function)| *function)
}

/// Whether a string is an RFC 3339 timestamp or date.
pub(crate) fn is_timestamp(text: &str) -> bool {
    time::parse(text).is_some()
}

/// Whether a string is an absolute URL or path.
pub(crate) fn is_uri(text: &str) -> bool {
    url::Url::parse(text).is_ok()
}
