//! The target of a call (resource, namespace, name), and its options.

use std::fmt;

use k8s_openapi::Resource;

/// Namespace and name of an object; the namespace is empty for cluster-scoped ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl Key {
    /// A key from its parts.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// The parts of a Kubernetes request path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Target {
    /// Empty for the core group.
    pub group: String,
    /// The API version, such as `v1`.
    pub version: String,
    /// Plural and lower case, as `pods`.
    pub resource: String,
    /// Empty for cluster scope or all namespaces.
    pub namespace: String,
    /// Empty for the collection.
    pub name: String,
    /// The subresource, such as `status`; empty for the object itself.
    pub subresource: String,
}

impl Target {
    /// The collection of a built-in kind.
    pub fn of<K: Resource>() -> Self {
        Self {
            group: K::GROUP.to_owned(),
            version: K::VERSION.to_owned(),
            resource: K::URL_PATH_SEGMENT.to_owned(),
            ..Self::default()
        }
    }

    /// Restricts the target to one namespace.
    pub fn in_namespace(mut self, namespace: &str) -> Self {
        namespace.clone_into(&mut self.namespace);
        self
    }

    /// Addresses one object of the collection.
    pub fn named(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// Addresses a subresource of the object.
    #[allow(clippy::should_implement_trait)]
    pub fn sub(mut self, subresource: &str) -> Self {
        subresource.clone_into(&mut self.subresource);
        self
    }

    /// The request path, as `/apis/apps/v1/namespaces/default/deployments/web/scale`.
    pub fn path(&self) -> String {
        // RBAC names may hold nearly any character, and `a?b` must not address `a`.
        let segment = |name: &str| escape(name).replace("%3A", ":");
        let mut path = if self.group.is_empty() {
            format!("/api/{}", self.version)
        } else {
            format!("/apis/{}/{}", self.group, self.version)
        };
        if !self.namespace.is_empty() {
            path.push_str("/namespaces/");
            path.push_str(&segment(&self.namespace));
        }
        for part in [&self.resource, &segment(&self.name), &self.subresource] {
            if !part.is_empty() {
                path.push('/');
                path.push_str(part);
            }
        }
        path
    }
}

/// Which objects of a collection, and as of when.
#[derive(Clone, Debug, Default)]
pub struct ListOptions {
    /// The label selector, such as `app=web,tier!=db`; empty selects all.
    pub labels: String,
    /// The field selector, such as `spec.nodeName=n1`; empty selects all.
    pub fields: String,
    /// The resourceVersion. Empty asks for a consistent read, and "0" for any cached state.
    pub resource_version: String,
    /// The most objects in a page; 0 for all at once.
    pub limit: i64,
    /// The continue token of the previous page.
    pub continue_token: String,
}

/// Options of a write.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteOptions<'a> {
    /// Who owns the written fields; the server derives one from the user agent when empty.
    pub field_manager: &'a str,
    /// Runs admission and validation, but stores nothing.
    pub dry_run: bool,
    /// `Strict`, `Warn` or `Ignore` for unknown and duplicate fields; empty leaves it to the server.
    pub field_validation: &'a str,
    /// With server-side apply: take over fields that others own.
    pub force: bool,
}

impl WriteOptions<'_> {
    pub(crate) fn query(&self) -> String {
        let mut parts = Vec::new();
        if !self.field_manager.is_empty() {
            parts.push(format!("fieldManager={}", escape(self.field_manager)));
        }
        if self.dry_run {
            parts.push("dryRun=All".to_owned());
        }
        if !self.field_validation.is_empty() {
            parts.push(format!("fieldValidation={}", self.field_validation));
        }
        if self.force {
            parts.push("force=true".to_owned());
        }
        parts.join("&")
    }
}

/// The patch type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    /// RFC 6902.
    Json,
    /// RFC 7386.
    Merge,
    /// Lists merge by their keys; built-in kinds only.
    Strategic,
    /// Server-side apply; the body may be YAML.
    Apply,
}

impl PatchKind {
    /// The `Content-Type` of this patch type.
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json-patch+json",
            Self::Merge => "application/merge-patch+json",
            Self::Strategic => "application/strategic-merge-patch+json",
            Self::Apply => "application/apply-patch+yaml",
        }
    }
}

/// Escapes a value for a query string.
pub fn escape(text: &str) -> String {
    api::percent_encode(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::Deployment;

    #[test]
    fn a_name_stays_one_path_segment() {
        let target = Target::of::<Deployment>().in_namespace("a/b").named("c:d e?f#g");
        assert_eq!(target.path(), "/apis/apps/v1/namespaces/a%2Fb/deployments/c:d%20e%3Ff%23g");
    }

    #[test]
    fn paths_are_those_of_the_kubernetes_api() {
        let web = Target::of::<Deployment>().in_namespace("default").named("web").sub("scale");
        assert_eq!(web.path(), "/apis/apps/v1/namespaces/default/deployments/web/scale");
        assert_eq!(Target::of::<k8s_openapi::api::core::v1::Node>().path(), "/api/v1/nodes");
    }
}
