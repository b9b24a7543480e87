//! The registry: what the server knows about each kind.

pub mod app_armor;
mod builtin;
mod kinds;
mod prepare;
mod quality;
mod strategy;

use std::borrow::Cow;
use std::sync::Arc;

pub use builtin::builtin;
pub(crate) use quality::class as quality;
pub use strategy::{CUSTOM, Strategy, Validate};

use serde_json::Value;

use crate::Schema;
use crate::printing::Column;
use crate::schema::Type;

/// A kind as it is served: one entry for each group, version and resource.
#[derive(Clone, Debug)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    /// As `v1`.
    pub version: String,
    /// As `Deployment`.
    pub kind: String,
    /// As `deployments`.
    pub plural: String,
    /// As `deployment`.
    pub singular: String,
    /// As `deploy`.
    pub short_names: Vec<String>,
    /// As `all`.
    pub categories: Vec<String>,
    /// Whether objects live in namespaces.
    pub namespaced: bool,
    /// Verbs of the resource itself, as discovery lists them.
    pub verbs: Vec<String>,
    /// What lives below an object, as `status`, `scale`, `log`.
    pub subresources: Vec<Subresource>,
    /// The type tree.
    pub schema: Arc<Schema>,
    /// Columns of its tables after the name; empty for name and age alone.
    pub columns: Cow<'static, [Column]>,
    /// Fields usable in field selectors beside metadata.name and metadata.namespace, as JSON paths
    /// without the leading dot: `spec.nodeName`.
    pub selectable_fields: Arc<[String]>,
    /// What is particular about the kind.
    pub strategy: &'static Strategy,
}

/// Part of an object with a path of its own.
#[derive(Clone, Debug)]
pub struct Subresource {
    /// As `status`.
    pub name: String,
    /// Group, version and kind of what it takes and gives: `("autoscaling", "v1", "Scale")`.
    pub takes: (String, String, String),
    /// Verbs as discovery lists them.
    pub verbs: Vec<String>,
}

impl Resource {
    /// As `apps/v1`, or `v1` in the core group.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }

    /// The kind, or nothing for a custom one: those may be called `Job` or `Node` too, and share no rule with them.
    pub fn builtin_kind(&self) -> &str {
        if self.schema.source.is_some() { "" } else { &self.kind }
    }

    /// What upstream writes for a part of an object that nobody has set yet, as `status`.
    pub fn blank(&self, field: &str) -> Value {
        self.schema.root.member(field).map(Type::zero).unwrap_or_default()
    }

    /// Whether what the resource or its subresource answers can be shown as a table: reviews and the like cannot.
    pub fn has_table(&self, subresource: &str) -> bool {
        let is_read = self.verbs.iter().any(|verb| verb == "get");
        let kind = self.subresource(subresource).map(|part| part.takes.2.as_str());
        let is_shown = !matches!(subresource, "approval" | "finalize");
        is_read && is_shown && kind.is_none_or(|kind| kind == self.kind || kind == "Scale")
    }

    /// Whether deleting answers the object itself rather than a `Status`.
    pub fn returns_deleted(&self) -> bool {
        match self.group.as_str() {
            "" => matches!(
                self.plural.as_str(),
                "namespaces"
                    | "persistentvolumeclaims"
                    | "persistentvolumes"
                    | "pods"
                    | "podtemplates"
                    | "resourcequotas"
                    | "serviceaccounts"
                    | "services"
            ),
            "resource.k8s.io" => true,
            "storage.k8s.io" => self.plural != "csistoragecapacities",
            _ => false,
        }
    }

    /// The subresource of that name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }
}

/// The built-in resource with that group, version and plural name.
pub fn find(group: &str, version: &str, plural: &str) -> Option<&'static Arc<Resource>> {
    builtin().iter().find(|r| r.group == group && r.version == version && r.plural == plural)
}
