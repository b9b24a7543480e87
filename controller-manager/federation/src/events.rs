//! Warning events on the hub about templates and policies whose reconcile panicked or overran.

use client::{EventType, ReconcileFailure, Recorder};
use k8s_openapi::api::core::v1::ObjectReference;

use crate::kinds::Id;

/// Records the event on a template. Without `uid`, the event refers to it by name alone.
pub(crate) fn report(recorder: &Recorder, id: &Id, uid: Option<String>, failure: ReconcileFailure) {
    warn(recorder, reference(id, uid), failure);
}

pub(crate) fn reference(id: &Id, uid: Option<String>) -> ObjectReference {
    ObjectReference {
        api_version: Some(id.kind().api_version()),
        kind: Some(id.kind().name.to_owned()),
        namespace: Some(id.namespace.clone()),
        name: Some(id.name.clone()),
        uid,
        ..Default::default()
    }
}

pub(crate) fn warn(recorder: &Recorder, object: ObjectReference, failure: ReconcileFailure) {
    recorder.event(object, EventType::Warning, failure.reason(), format!("federation-controller: {failure}"));
}
