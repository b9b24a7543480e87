//! The former names of released items. Each module re-exports its own.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use serde_json::Value;

use crate::apply::{conversion_error, unstructured_error};
use crate::cel::Opaque;
use crate::decode::time_error;
use crate::validation::name_error;
use crate::volume::{is_accessible_from, is_bound_to};

/// Renamed to [`conversion_error`].
#[deprecated(since = "0.3.0", note = "renamed to `conversion_error`")]
pub fn misfit(config: &Value, msg: &str) -> String {
    conversion_error(config, msg)
}

/// Renamed to [`unstructured_error`].
#[deprecated(since = "0.3.0", note = "renamed to `unstructured_error`")]
pub fn unreadable(config: &Value, msg: &str) -> String {
    unstructured_error(config, msg)
}

/// Renamed to [`Opaque`].
#[deprecated(since = "0.3.0", note = "renamed to `Opaque`")]
pub type Thing = Opaque;

impl crate::cel::policy::Expression {
    /// Renamed to [`Self::error`].
    #[deprecated(since = "0.3.0", note = "renamed to `error`")]
    pub fn fault(&self) -> Option<&str> {
        self.error()
    }
}

impl crate::decode::DecodeError {
    /// Renamed to [`Self::rejection_message`].
    #[deprecated(since = "0.3.0", note = "renamed to `rejection_message`")]
    pub fn refusal(&self, body: &[u8], version: &str, kind: &str) -> String {
        self.rejection_message(body, version, kind)
    }
}

/// Renamed to [`time_error`].
#[deprecated(since = "0.3.0", note = "renamed to `time_error`")]
pub fn time_fault(text: &str) -> Option<String> {
    time_error(text)
}

/// Renamed to [`name_error`].
#[deprecated(since = "0.3.0", note = "renamed to `name_error`")]
pub fn name_fault(name: &str) -> Option<String> {
    name_error(name)
}

/// Renamed to [`is_bound_to`].
#[deprecated(since = "0.3.0", note = "renamed to `is_bound_to`")]
pub fn is_meant_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    is_bound_to(volume, claim)
}

/// Renamed to [`is_accessible_from`].
#[deprecated(since = "0.3.0", note = "renamed to `is_accessible_from`")]
pub fn is_reached(volume: &PersistentVolume, node: &Node) -> bool {
    is_accessible_from(volume, node)
}
