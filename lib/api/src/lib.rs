//! The rules of the Kubernetes API as pure functions: no clock, no async, and no I/O but for reading time zone data.
//!
//! Objects are `serde_json::Value` trees. A [`Resource`] describes a kind: schema, scope, subresources, columns and
//! strategy. One engine handles built-in kinds and custom resources alike.
//!
//! - `resource`, `descriptor`, `schema`: kinds, their strategies and type trees
//! - `decode`, `yaml`, `protobuf`: serializers
//! - `defaults`, `validation`, `cel`, `limits`: what an object must satisfy
//! - `apply`, `patch`: server-side apply and patches
//! - `printing`, `columns`, `openapi`: tables and OpenAPI documents
//! - `pod`, `node`, `volume`, `quota`, `selector`: rules that several components share

pub mod apply;
pub mod cel;
pub mod decode;
pub mod defaults;
pub mod duration;
pub mod field;
pub mod json;
pub mod jsonpath;
pub mod kubeconfig;
pub mod limits;
pub mod local_volume;
pub mod node;
pub mod openapi;
pub mod patch;
pub mod pod;
pub mod printing;
pub mod protobuf;
pub mod quantity;
pub mod quota;
pub mod resource;
pub mod schedule;
pub mod schema;
pub mod selector;
pub mod time;
pub mod unknown;
pub mod validation;
pub mod volume;
pub mod yaml;

mod app_armor;
mod cause;
mod codec;
mod columns;
mod descriptions;
mod descriptor;
mod formats;
mod go_format;
mod qos;
mod releases;

use serde_json::Value;

pub use cause::Cause;
pub use descriptor::Resource;
pub use field::FieldError;
pub use formats::{URL_COMPONENT, malformed_escape, percent_encode, quoted};
pub use release::{Gate, Release};
pub use resource::builtin;
pub use schema::Schema;

/// Splits an `apiVersion`; the core group's name is empty.
pub fn group_version(api_version: &str) -> kube_core::GroupVersion {
    api_version.parse().unwrap_or_else(|_| kube_core::GroupVersion::gv("", api_version))
}

/// The nesting depth of a value's arrays and objects; zero for a scalar.
pub fn depth(value: &Value) -> usize {
    let deepest = match value {
        Value::Array(items) => items.iter().map(depth).max(),
        Value::Object(fields) => fields.values().map(depth).max(),
        _ => return 0,
    };
    1 + deepest.unwrap_or_default()
}
