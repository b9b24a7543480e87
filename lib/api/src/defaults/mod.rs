//! Defaulting: the counterpart of upstream's `SetDefaults_*` functions and CRD defaulting.
//!
//! Defaults belong to types: `values.txt` has the constant ones, `computed` those that depend on
//! other fields. One walk over the object serves every kind that contains a type.

mod computed;
mod custom;
mod plan;
pub(crate) mod size;
mod table;

use serde_json::Value;

use crate::schema::Struct;
use crate::{Resource, Schema};
use plan::Pass;

pub use custom::drop_nulls;

/// Fills in the defaults of a kind, as upstream does when it decodes a request. Idempotent.
/// An object past the size limits gets only some of them, and validation rejects it.
pub fn apply(resource: &Resource, object: &mut Value) {
    apply_to(&resource.schema, object);
}

/// Like [`apply`], for a kind that is not a resource of its own, such as `TokenRequest`.
pub fn apply_to(schema: &Schema, object: &mut Value) {
    if let Some(source) = &schema.source {
        custom::prune_and_default(object, source);
    } else if let Some(plan) = plan::for_type(&schema.root) {
        size::within_limit(object, |object| plan.walk(object, Pass::Fill));
    }
}

/// Like [`apply_to`], for the result of a server-side apply. Non-nullable nulls stay, for validation to reject.
pub fn apply_after_merge(schema: &Schema, object: &mut Value) {
    match &schema.source {
        Some(source) => custom::apply_defaults(object, source),
        None => apply_to(schema, object),
    }
}

/// Whether a field belongs to a disabled feature gate.
pub(crate) fn is_disabled(holder: &Struct, field: &str) -> bool {
    table::entry(holder.package, holder.name).is_some_and(|entry| entry.disabled.contains(&field))
}

/// Drops the fields of disabled feature gates (upstream's `dropDisabledFields`). Their writer still owns them.
pub fn drop_disabled(schema: &Schema, object: &mut Value) {
    if let Some(plan) = plan::for_type(&schema.root) {
        // An oversized part has no defaults, so it must stay oversized for validation to reject it.
        size::within_limit(object, |object| plan.walk(object, Pass::Drop));
    }
}
