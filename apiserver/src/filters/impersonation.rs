//! Impersonation by the `Impersonate-*` headers.
//!
//! Constrained impersonation (KEP-5284) limits what the impersonator may do: each [`Mode`] has its own verbs. The
//! unconstrained verb `impersonate` is tried last.

use std::collections::HashMap;

use api::validation::{dns_label, dns_subdomain};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;

use crate::audit::AuditContext;
use crate::auth::Authorizer;
use crate::error::Error;
use crate::request::{Access, User, query};

const EXTRA: &str = "impersonate-extra-";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// An impersonation mode, with its own RBAC verbs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// A service account acts as the node that its pod runs on.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    UserInfo,
    /// Unconstrained.
    Legacy,
}

const MODES: [Mode; 5] =
    [Mode::AssociatedNode, Mode::ArbitraryNode, Mode::ServiceAccount, Mode::UserInfo, Mode::Legacy];

/// Size of the mode cache, which is cleared when full.
const CACHE_CAPACITY: usize = 10_000;

/// The mode that last succeeded for each user. It is tried first, and its error is the one returned.
#[derive(Default)]
pub(crate) struct ImpersonationModeCache(Mutex<HashMap<String, Mode>>);

impl ImpersonationModeCache {
    fn modes(&self, requester: &User) -> impl Iterator<Item = Mode> {
        let known = self.0.lock().get(&requester.name).copied();
        known.into_iter().chain(MODES.into_iter().filter(move |mode| Some(*mode) != known))
    }

    fn remember(&self, requester: &User, mode: Mode) {
        let mut known = self.0.lock();
        if known.len() >= CACHE_CAPACITY {
            known.clear();
        }
        known.insert(requester.name.clone(), mode);
    }
}

/// The impersonated user, or `requester` without such headers. Fails if the impersonation is not allowed.
pub(super) async fn impersonate(
    authorizer: &Authorizer,
    cache: &ImpersonationModeCache,
    requester: User,
    headers: &HeaderMap,
    request: &Access,
    audit: &AuditContext,
) -> Result<User, Error> {
    let Some(mut target) = impersonated_user(headers)? else { return Ok(requester) };
    let mut first = None;
    let mut constraint = None;
    let modes: Vec<_> = cache.modes(&requester).filter(|mode| mode.applies(&target, &requester)).collect();
    for mode in modes {
        match require_all(authorizer, &requester, mode.permissions(&target, request)).await {
            Ok(()) => {
                cache.remember(&requester, mode);
                constraint = mode.constraint();
                if matches!(mode, Mode::AssociatedNode | Mode::ArbitraryNode) {
                    target.groups = vec!["system:nodes".to_owned()];
                }
                first = None;
                break;
            }
            Err(rejection) => first = first.or(Some(rejection)),
        }
    }
    if let Some(rejection) = first {
        return Err(rejection);
    }
    if let (Some((namespace, _)), true) = (account(&target.name), target.groups.is_empty()) {
        target.groups =
            vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")];
    }
    let own =
        if target.name == "system:anonymous" { "system:unauthenticated" } else { "system:authenticated" };
    if !target.is_in(own) && !target.is_in("system:unauthenticated") {
        target.groups.push(own.to_owned());
    }
    audit.impersonate(&target, constraint);
    Ok(target)
}

/// Decodes a header as UTF-8. Skipping an invalid one would make the client act as itself.
fn text(value: &HeaderValue) -> Result<String, Error> {
    let text = std::str::from_utf8(value.as_bytes());
    text.map(str::to_owned)
        .map_err(|_| Error::BadRequest("an Impersonate-* header is not valid UTF-8".to_owned()))
}

fn impersonated_user(headers: &HeaderMap) -> Result<Option<User>, Error> {
    let first = |name: &str| headers.get(name).map_or(Ok(String::new()), text);
    let mut user = User {
        name: first("impersonate-user")?,
        uid: first("impersonate-uid")?,
        groups: headers.get_all("impersonate-group").iter().map(text).collect::<Result<_, _>>()?,
        ..User::default()
    };
    for (key, value) in headers {
        if let Some(key) = key.as_str().strip_prefix(EXTRA) {
            user.extra.entry(query::decode(key, false)).or_default().push(text(value)?);
        }
    }
    if !user.name.is_empty() {
        return Ok(Some(user));
    }
    if user == User::default() {
        return Ok(None);
    }
    // Upstream prints its own structure; clients match this text.
    let list = |items: &[String]| match items {
        [] => "[]string(nil)".to_owned(),
        _ => format!(
            "[]string{{{}}}",
            items.iter().map(|item| format!("{item:?}")).collect::<Vec<_>>().join(", ")
        ),
    };
    let extra = match user.extra.is_empty() {
        true => "map[string][]string(nil)".to_owned(),
        false => {
            let pairs = user.extra.iter().map(|(key, values)| format!("{key:?}:{}", list(values)));
            format!("map[string][]string{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
    };
    let shown = format!(
        "&user.DefaultInfo{{Name:\"\", UID:{:?}, Groups:{}, Extra:{extra}}}",
        user.uid,
        list(&user.groups)
    );
    Err(Error::BadRequest(format!("requested {shown} without impersonating a user name")))
}

/// Fails unless the client has all the permissions.
async fn require_all(
    authorizer: &Authorizer,
    requester: &User,
    permissions: Vec<Access>,
) -> Result<(), Error> {
    for access in permissions {
        authorizer.require(requester, &access).await?;
    }
    Ok(())
}

fn account(name: &str) -> Option<(&str, &str)> {
    let (namespace, name) = name.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    (dns_label(namespace).is_empty() && dns_subdomain(name).is_empty()).then_some((namespace, name))
}

fn node(name: &str) -> Option<&str> {
    name.strip_prefix("system:node:").filter(|node| dns_subdomain(node).is_empty())
}

/// Constrained impersonation takes only lowercase, domain-prefixed keys, and no empty values.
fn is_valid_extra((key, values): (&String, &Vec<String>)) -> bool {
    let is_path = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"/-._~%!$&'()*+,;=:".contains(&byte)
    };
    let is_key = |(domain, path): (&str, &str)| {
        dns_subdomain(domain).is_empty() && !path.is_empty() && path.bytes().all(is_path)
    };
    key.split_once('/').is_some_and(is_key) && values.iter().all(|value| !value.is_empty())
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode => "arbitrary-node",
            Self::ServiceAccount => "serviceaccount",
            Self::UserInfo => "user-info",
            Self::Legacy => "",
        }
    }

    /// The verb that allows impersonating a user in this mode; `None` if it is unconstrained.
    fn constraint(self) -> Option<String> {
        (self != Self::Legacy).then(|| format!("impersonate:{}", self.name()))
    }

    fn applies(self, target: &User, requester: &User) -> bool {
        let has_only_name = target.uid.is_empty() && target.groups.is_empty() && target.extra.is_empty();
        let node = node(&target.name);
        match self {
            Self::AssociatedNode => has_only_name && node.is_some() && node == requester.associated_node(),
            Self::ArbitraryNode => has_only_name && node.is_some(),
            Self::ServiceAccount => has_only_name && account(&target.name).is_some(),
            // Impersonating `system:masters` requires the unconstrained verb.
            Self::UserInfo => {
                node.is_none()
                    && account(&target.name).is_none()
                    && !target.is_in("system:masters")
                    && !target.is_in("")
                    && target.extra.iter().all(is_valid_extra)
            }
            Self::Legacy => true,
        }
    }

    /// Everything the client must be allowed, in the order of the checks.
    fn permissions(self, target: &User, request: &Access) -> Vec<Access> {
        let (verb, group) = match self.constraint() {
            Some(verb) => (verb, AUTHENTICATION),
            None => ("impersonate".to_owned(), ""),
        };
        let permission = |group: &str, resource: &str, name: &str| Access {
            name: name.to_owned(),
            ..Access::new(&verb, group, "v1", resource)
        };
        let mut permissions = Vec::new();
        if self != Self::Legacy {
            permissions.push(Access {
                verb: format!("impersonate-on:{}:{}", self.name(), request.verb).into(),
                ..request.clone()
            });
        }
        let node = node(&target.name).filter(|_| self != Self::Legacy);
        permissions.push(match (account(&target.name), node) {
            (Some((namespace, name)), _) => {
                Access { namespace: namespace.to_owned(), ..permission(group, "serviceaccounts", name) }
            }
            (_, Some(_)) if self == Self::AssociatedNode => permission(group, "nodes", "*"),
            (_, Some(node)) => permission(group, "nodes", node),
            _ => permission(group, "users", &target.name),
        });
        if !target.uid.is_empty() {
            permissions.push(permission(AUTHENTICATION, "uids", &target.uid));
        }
        permissions.extend(target.groups.iter().map(|name| permission(group, "groups", name)));
        for (key, values) in &target.extra {
            let part = |value: &String| Access {
                subresource: key.clone(),
                ..permission(AUTHENTICATION, "userextras", value)
            };
            permissions.extend(values.iter().map(part));
        }
        permissions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_name_is_an_error_and_not_skipped() {
        let named = |name: &[u8]| {
            let value = HeaderValue::from_bytes(name).unwrap();
            impersonated_user(&HeaderMap::from_iter([("impersonate-user".parse().unwrap(), value)]))
        };
        assert_eq!(named("josé".as_bytes()).unwrap().unwrap().name, "josé");
        assert!(named(b"\xff").is_err());
    }

    #[test]
    fn constrained_modes_take_only_valid_names() {
        let user = |name: &str| User { name: name.to_owned(), ..User::default() };
        let extra = |key: &str, value: &str| User {
            extra: [(key.to_owned(), vec![value.to_owned()])].into(),
            ..user("a")
        };
        for (mode, target, applies) in [
            (Mode::ArbitraryNode, user("system:node:n1"), true),
            (Mode::ArbitraryNode, user("system:node:"), false),
            (Mode::ArbitraryNode, user("system:node:*"), false),
            (Mode::UserInfo, extra("example.com/team", "web"), true),
            (Mode::UserInfo, extra("example.com/team", ""), false),
            (Mode::UserInfo, extra("example.com/Team", "web"), false),
            (Mode::UserInfo, extra("", "web"), false),
            (Mode::UserInfo, User { groups: vec![String::new()], ..user("a") }, false),
        ] {
            assert_eq!(mode.applies(&target, &user("b")), applies, "{target:?}");
        }
    }
}
