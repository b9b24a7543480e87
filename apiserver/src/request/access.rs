//! The attributes of a request that authorizers see (upstream's `authorizer.Attributes`).

use std::borrow::Cow;

use super::User;
use crate::error::{Error, GroupResource};

/// A verb on a resource or on a non-resource path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Access {
    /// The RBAC verb; for non-resource requests, the HTTP method in lower case.
    pub(crate) verb: Cow<'static, str>,
    /// Empty for a resource request.
    pub(crate) path: String,
    /// Marks a non-resource request even if `path` is empty, as in a SubjectAccessReview.
    pub(crate) is_non_resource: bool,
    pub(crate) group: String,
    pub(crate) version: String,
    /// The plural resource name.
    pub(crate) resource: String,
    pub(crate) subresource: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The field selector of a list, watch or deletecollection.
    pub(crate) fields: String,
    /// The label selector of a list, watch or deletecollection.
    pub(crate) labels: String,
}

impl Access {
    /// A request for a whole resource, at cluster scope.
    pub(crate) fn new(verb: &str, group: &str, version: &str, resource: &str) -> Self {
        let [verb, group, version, resource] = [verb, group, version, resource].map(str::to_owned);
        Self { verb: verb.into(), group, version, resource, ..Self::default() }
    }

    /// Whether this is a resource request.
    pub(crate) fn is_resource(&self) -> bool {
        self.path.is_empty() && !self.is_non_resource
    }

    /// The resource as RBAC rules name it: `pods` or `pods/log`.
    pub(crate) fn combined(&self) -> Cow<'_, str> {
        if self.subresource.is_empty() {
            Cow::Borrowed(&self.resource)
        } else {
            Cow::Owned([&self.resource, "/", &self.subresource].concat())
        }
    }

    /// The equivalent REST path.
    pub(crate) fn url(&self) -> String {
        if !self.is_resource() {
            return self.path.clone();
        }
        let prefix = if self.group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", self.group) };
        let namespace = if self.namespace.is_empty() { [""; 2] } else { ["namespaces", &self.namespace] };
        let parts =
            [&self.version, namespace[0], namespace[1], &self.resource, &self.name, &self.subresource];
        let parts = parts.iter().filter(|part| !part.is_empty());
        parts.fold(prefix, |url, part| format!("{url}/{part}"))
    }

    /// The 403 error for this request.
    pub(crate) fn rejection(&self, user: &User, reason: &str) -> Error {
        let more = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        if !self.is_resource() {
            return Error::ForbiddenPath(format!(
                "User {:?} cannot {} path {:?}{more}",
                user.name, self.verb, self.path
            ));
        }
        let scope = match self.namespace.as_str() {
            "" => "at the cluster scope".to_owned(),
            namespace => format!("in the namespace {namespace:?}"),
        };
        let (verb, what, group) = (&self.verb, self.combined(), &self.group);
        let why = format!(
            "User {:?} cannot {verb} resource {what:?} in API group {group:?} {scope}{more}",
            user.name
        );
        Error::forbidden(GroupResource::new(group, &self.resource), &self.name, why)
    }
}
