//! Validation of API objects: the counterpart of upstream's `pkg/apis/*/validation`.
//!
//! Each API type has a function that checks its fields in upstream's order and appends to an `ErrorList`. Types that
//! several kinds contain, such as pod templates, are checked by the same function for all of them.

pub(crate) mod admission_policies;
pub(crate) mod authorization;
pub(crate) mod autoscaling;
pub(crate) mod certificates;
pub(crate) mod classes;
mod compare;
mod conditions;
pub(crate) mod config;
mod containers;
pub mod custom;
mod device_selectors;
pub(crate) mod device_taints;
pub(crate) mod devices;
pub(crate) mod endpoints;
mod env;
pub(crate) mod events;
mod field;
pub(crate) mod flow_control;
mod job_policies;
mod job_status;
pub(crate) mod jobs;
pub(crate) mod limits;
mod metadata;
pub(crate) mod migrations;
pub(crate) mod networking;
pub(crate) mod nodes;
mod pem;
pub(crate) mod persistent_volumes;
pub(crate) mod pod_certificates;
mod pod_os;
mod pod_resize;
mod pod_status;
mod pod_update;
pub(crate) mod pods;
mod probes;
mod profiles;
mod public_keys;
pub(crate) mod quotas;
pub(crate) mod rbac;
mod references;
mod resource_claim_status;
pub(crate) mod resource_slices;
mod resources;
mod scheduling;
mod security;
pub(crate) mod services;
pub(crate) mod stateful_sets;
pub(crate) mod storage;
pub(crate) mod trust_bundles;
mod volume_sources;
mod volumes;
pub(crate) mod warnings;
pub(crate) mod webhooks;
pub(crate) mod workloads;

use field::{ErrorList, FieldCursor};
use serde_json::Value;

pub use autoscaling::set_hpa_scale_to_zero;
pub use formats::{
    config_key, dns_label, dns_subdomain, env_name, label_value, path_segment, qualified_name,
};
pub use pem::ca_bundle_error;
pub use services::families as service_families;

use crate::{FieldError, Release, Resource, formats};

/// client-go's error for a name that cannot be part of a request path; `None` if it can.
pub fn name_error(name: &str) -> Option<String> {
    if name.is_empty() {
        return Some("resource name may not be empty".to_owned());
    }
    let errs = formats::path_segment(name);
    (!errs.is_empty()).then(|| format!("invalid resource name {name:?}: [{}]", errs.join(" ")))
}

/// Returns the field errors of a create (`old` is `None`) or update:
/// metadata, types, the kind's own rules, immutable fields. Messages and their order are upstream's.
/// An object past a size limit gets that error alone, and errors past the first thousand are omitted.
pub fn validate(resource: &Resource, subresource: &str, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errs = limits::check(resource, new, old);
    if !errs.is_empty() {
        return errs;
    }
    if let Some(old) = old {
        metadata::validate_before_update(&FieldCursor::root(new), old, &mut errs);
    }
    (resource.strategy.validate)(subresource, new, old, &mut errs);
    if Release::V1_37.is_reached() {
        pods::validate_template_images(resource.builtin_kind(), new, old, &mut errs);
    }
    if old.is_none() && errs.is_empty() && resource.schema.source.is_none() {
        metadata::validate_meta(&FieldCursor::root(new).field("metadata"), formats::path_segment, &mut errs);
    }
    errs
}

/// The field errors of the labels and annotations that a Binding adds to its pod.
pub fn binding_metadata(binding: &Value) -> Vec<FieldError> {
    let mut errs = ErrorList::new();
    let binding = FieldCursor::root(binding);
    let annotations = binding.field("metadata.annotations");
    metadata::validate_labels(&binding.field("metadata.labels"), &mut errs);
    metadata::validate_annotations(&annotations, &mut errs);
    errs
}

/// Builds an `Invalid value` error for a field of `object`, for rules that are checked outside this crate.
pub fn invalid(object: &Value, field: &str, msg: &str) -> Vec<FieldError> {
    let mut errs = ErrorList::new();
    FieldCursor::root(object).field(field).invalid(&mut errs, msg);
    errs
}

#[cfg(test)]
mod tests;
