//! The description of a served resource: names, schema, subresources, columns and strategy.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::Value;

use crate::columns::Column;
use crate::schema::Type;
use crate::{FieldError, Schema};

/// A kind as it is served: one entry for each group, version and resource.
#[derive(Clone, Debug)]
pub struct Resource {
    /// The API group; empty for the core group.
    pub group: String,
    /// The API version, as `v1`.
    pub version: String,
    /// The kind, as `Deployment`.
    pub kind: String,
    /// The resource name, as `deployments`.
    pub plural: String,
    /// The singular name, as `deployment`.
    pub singular: String,
    /// Short names, as `deploy`.
    pub short_names: Vec<String>,
    /// Categories, as `all`.
    pub categories: Vec<String>,
    /// Whether objects live in namespaces.
    pub namespaced: bool,
    /// Verbs of the resource itself, as discovery lists them.
    pub verbs: Vec<String>,
    /// Subresources, as `status`, `scale` and `log`.
    pub subresources: Vec<Subresource>,
    /// The type tree.
    pub schema: Arc<Schema>,
    /// The table columns; empty for the default of name and creation time.
    pub columns: Cow<'static, [Column]>,
    /// Fields usable in field selectors beside metadata.name and metadata.namespace, as JSON paths
    /// without the leading dot: `spec.nodeName`.
    pub selectable_fields: Arc<[String]>,
    /// The kind's create and update rules.
    pub strategy: &'static Strategy,
}

/// A subresource, as discovery lists it.
#[derive(Clone, Debug)]
pub struct Subresource {
    /// The name, as `status`.
    pub name: String,
    /// Group, version and kind of its request and response: `("autoscaling", "v1", "Scale")`.
    pub takes: (String, String, String),
    /// Verbs as discovery lists them.
    pub verbs: Vec<String>,
}

impl Resource {
    /// The `apiVersion`: `apps/v1`, or `v1` in the core group.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.clone()
        } else {
            [self.group.as_str(), "/", &self.version].concat()
        }
    }

    /// The kind; empty for a custom resource, which may be called `Job` or `Node` without sharing their rules.
    pub fn builtin_kind(&self) -> &str {
        if self.schema.source.is_some() { "" } else { &self.kind }
    }

    /// The Go zero value of a top-level field, such as `status`.
    pub fn blank(&self, field: &str) -> Value {
        self.schema.root.member(field).map(Type::zero).unwrap_or_default()
    }

    /// Whether the resource or subresource can be returned as a Table; reviews and similar kinds cannot.
    pub fn has_table(&self, subresource: &str) -> bool {
        let is_read = self.verbs.iter().any(|verb| verb == "get");
        let kind = self.subresource(subresource).map(|part| part.takes.2.as_str());
        let is_shown = !matches!(subresource, "approval" | "finalize");
        is_read && is_shown && kind.is_none_or(|kind| kind == self.kind || kind == "Scale")
    }

    /// Whether DELETE returns the object rather than a `Status` (upstream's `ReturnDeletedObject`).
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

    /// Looks up a subresource by name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }
}

/// Appends an object's field errors to `errs`; `old` is the stored object of an update.
pub type Validate = fn(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut Vec<FieldError>);

/// A kind's rules beyond its schema (upstream's `RESTCreateStrategy` and `RESTUpdateStrategy`). All functions are pure.
#[derive(Clone, Copy, Debug)]
pub struct Strategy {
    /// `PrepareForCreate` and `PrepareForUpdate`: sets computed fields and drops those that a client may not set,
    /// before validation. `old` is the stored object of an update, and `subresource` is empty for the object itself.
    /// The registry has already separated `status` from the rest.
    pub prepare: fn(subresource: &str, new: &mut Value, old: Option<&Value>),
    /// `Validate` and `ValidateUpdate`.
    pub validate: Validate,
    /// `WarningsOnCreate` and `WarningsOnUpdate`, as about deprecated fields.
    pub warnings: fn(new: &Value, old: Option<&Value>) -> Vec<String>,
    /// Whether `metadata.generation` counts changes of the spec.
    pub has_generation: bool,
    /// `AllowCreateOnUpdate`: whether an update may create the object.
    pub creates_on_update: bool,
    /// `AllowUnconditionalUpdate`: whether an update needs no resourceVersion.
    pub updates_unconditionally: bool,
    /// The deprecation warning for every request, if the kind is deprecated.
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

    /// Like [`Self::PLAIN`], with a generation that counts changes of the spec.
    pub(crate) const COUNTED: Self = Self { has_generation: true, ..Self::PLAIN };
}
