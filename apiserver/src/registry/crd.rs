//! CustomResourceDefinitions: their conditions, and the finalizer that holds one until its objects are gone.

use serde_json::{Value, json};

/// Holds a CRD until its objects are gone.
pub(crate) const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// What a delete makes of a CRD: it waits for its objects to go.
pub(super) fn mark_deleted(crd: &mut Value, now: &str) {
    crd["metadata"]["deletionTimestamp"] = now.into();
    let mut finalizers = crd["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.into());
    }
    crd["metadata"]["finalizers"] = finalizers.into();
    let condition = (
        "True",
        "InstanceDeletionPending",
        "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
    );
    set_condition(&mut crd["status"], "Terminating", condition, now);
}

/// Sets a condition; its time moves only if its status changes.
pub(crate) fn set_condition(
    status: &mut Value,
    kind: &str,
    (value, reason, message): (&str, &str, &str),
    now: &str,
) {
    if !status["conditions"].is_array() {
        status["conditions"] = json!([]);
    }
    let mut condition = json!({"type": kind, "status": value, "lastTransitionTime": now, "reason": reason, "message": message});
    let conditions = status["conditions"].as_array_mut().expect("it was just made a list");
    match conditions.iter_mut().find(|known| known["type"] == kind) {
        Some(known) => {
            if known["status"] == value {
                condition["lastTransitionTime"] = known["lastTransitionTime"].clone();
            }
            if let (Some(generation), Some(condition)) =
                (known.get("observedGeneration"), condition.as_object_mut())
            {
                condition.insert("observedGeneration".to_owned(), generation.clone());
            }
            *known = condition;
        }
        None => conditions.push(condition),
    }
}
