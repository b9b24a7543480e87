//! The audit annotations of webhook calls (upstream's `webhookAnnotator`).

use serde_json::{Map, Value, json};

use super::configuration::Webhook;
use crate::audit::PATCH_ANNOTATION_PREFIX;
use crate::request::Warnings;

/// Annotates one call of a webhook.
pub(super) struct Annotator<'a> {
    pub(super) warnings: &'a Warnings,
    pub(super) configuration: &'a str,
    pub(super) hook: &'a Webhook,
    /// 1 for a reinvocation.
    pub(super) round: u8,
    /// The position among all mutating webhooks, or among the validating ones that match.
    pub(super) index: usize,
}

impl Annotator<'_> {
    /// Records that a mutating webhook was called, and whether it changed the object.
    pub(super) fn mutation(&self, is_mutated: bool) {
        self.add(
            "mutation.webhook.admission.k8s.io/",
            format!(r#"{{{},"mutated":{is_mutated}}}"#, self.names()),
        );
    }

    /// Records the operations of a patch that was applied.
    pub(super) fn patch(&self, operations: Vec<Map<String, Value>>) {
        let patch = Value::from(operations);
        self.add(
            PATCH_ANNOTATION_PREFIX,
            format!(r#"{{{},"patch":{patch},"patchType":"JSONPatch"}}"#, self.names()),
        );
    }

    /// Records that a failed call was ignored. `phase` is `mutation` or `validating`.
    pub(super) fn failed_open(&self, phase: &str) {
        self.add(&format!("failed-open.{phase}.webhook.admission.k8s.io/"), self.hook.name.clone());
    }

    /// The first fields of a value. A `Value` would not keep upstream's order.
    fn names(&self) -> String {
        format!(r#""configuration":{},"webhook":{}"#, json!(self.configuration), json!(self.hook.name))
    }

    fn add(&self, prefix: &str, value: String) {
        self.warnings.annotate(format!("{prefix}round_{}_index_{}", self.round, self.index), value);
    }
}
