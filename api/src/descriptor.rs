//! What describes a resource: names, schema, subresources, columns and strategy.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::Value;

use crate::columns::Column;
use crate::schema::Type;
use crate::{FieldError, Schema};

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

/// Adds what is wrong with an object; `old` is the stored one of an update.
pub type Validate = fn(subresource: &str, new: &Value, old: Option<&Value>, faults: &mut Vec<FieldError>);

/// The rules of a kind that its schema cannot say. All functions are pure.
#[derive(Clone, Copy, Debug)]
pub struct Strategy {
    /// Sets computed fields and drops what a writer may not set, before validation. `old` is the
    /// stored object of an update. `subresource` is empty for the object itself; the engine has by
    /// then already kept `status` apart from the rest.
    pub prepare: fn(subresource: &str, new: &mut Value, old: Option<&Value>),
    /// Adds what is wrong with the object.
    pub validate: Validate,
    /// Warnings for the writer, as about deprecated fields.
    pub warnings: fn(new: &Value, old: Option<&Value>) -> Vec<String>,
    /// Whether `metadata.generation` counts changes of the spec.
    pub has_generation: bool,
    /// Whether an update may create the object.
    pub creates_on_update: bool,
    /// Whether an update needs no resourceVersion.
    pub updates_unconditionally: bool,
    /// What everybody who uses the kind is told, if it is deprecated.
    pub deprecated: Option<&'static str>,
}

impl Strategy {
    /// A kind without rules of its own: stored as sent, no generation.
    pub const PLAIN: Self = Self {
        prepare: |_, _, _| {},
        validate: |_, _, _, _| {},
        warnings: |_, _| Vec::new(),
        has_generation: false,
        creates_on_update: false,
        updates_unconditionally: true,
        deprecated: None,
    };

    /// The same with a generation that counts changes of the spec.
    pub const COUNTED: Self = Self { has_generation: true, ..Self::PLAIN };
}
