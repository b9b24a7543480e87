//! What the new API server says when an old object is created there. Its own defaults, validation and warnings decide.

use std::collections::BTreeSet;

use api::Resource;
use api::json::JsonExt;
use serde_json::Value;

use super::{Inventory, is_derived};
use crate::metadata::Metadata;
use crate::report::Report;

const MAX_LINES_PER_OBJECT: usize = 8;

#[derive(Default)]
pub(crate) struct Verdicts {
    rejections: Vec<String>,
    warnings: Vec<String>,
}

impl Verdicts {
    pub(crate) fn add(&mut self, resource: &Resource, stored: &Value) {
        // Kubelets create the nodes, and a Secret's values are not read.
        if matches!(resource.kind.as_str(), "Node" | "Secret") || stored.is_bundled() || is_derived(stored) {
            return;
        }
        let line = |text: String| format!("{}: {text:.400}", stored.title());

        let mut object = as_created(resource, stored);
        let with_alpha_fields = object.clone();
        api::defaults::drop_disabled(&resource.schema, &mut object);
        let dropped = (object != with_alpha_fields)
            .then(|| "its fields behind alpha feature gates are dropped".to_owned());
        (resource.strategy.prepare)("", &mut object, None);

        let errors = api::validation::validate(resource, "", &object, None);
        let errors = errors.iter().map(ToString::to_string).chain(removed_versions(resource, stored));
        self.rejections.extend(errors.take(MAX_LINES_PER_OBJECT).map(line));
        let warnings = dropped.into_iter().chain((resource.strategy.warnings)(&object, None));
        self.warnings.extend(warnings.take(MAX_LINES_PER_OBJECT).map(line));
    }
}

pub(crate) fn describe(inventory: &Inventory, report: &mut Report) {
    let text =
        "The old cluster has stored these, but the new one does not accept them. Correct their manifests.";
    report.section("Objects that are rejected", text, inventory.verdicts.rejections.iter().cloned());
    let text = "These apply, with a warning.";
    report.section("Objects that get a warning", text, inventory.verdicts.warnings.iter().cloned());
}

/// The object without what only an update can set.
fn as_created(resource: &Resource, stored: &Value) -> Value {
    const LATER: [(&str, &str); 6] = [
        ("", "status"),
        ("/metadata", "managedFields"),
        ("/metadata", "resourceVersion"),
        ("/metadata", "deletionTimestamp"),
        ("/metadata", "deletionGracePeriodSeconds"),
        ("/spec", "ephemeralContainers"),
    ];

    let mut object = stored.clone();
    for (pointer, field) in LATER {
        if let Some(fields) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
            fields.remove(field);
        }
    }
    object["apiVersion"] = resource.api_version().into();
    api::defaults::apply(resource, &mut object);
    object
}

/// An error for each version in which a client has written the object, and that is no longer served.
fn removed_versions(resource: &Resource, stored: &Value) -> impl Iterator<Item = String> {
    let managers =
        stored["metadata"]["managedFields"].items().iter().filter(|entry| entry["subresource"].is_null());
    let mut versions = BTreeSet::from_iter(managers.map(|entry| entry["apiVersion"].str()));
    for served in api::builtin().iter().filter(|served| served.kind == resource.kind) {
        versions.remove(served.api_version().as_str());
    }

    let current = resource.api_version();
    versions
        .into_iter()
        .map(move |version| format!("it was written as {version}, which is not served: use {current}"))
}
