//! `DefaultStorageClass` and `DefaultIngressClass`.

use std::cmp::Reverse;
use std::sync::Arc;

use api::json::JsonExt;
use serde_json::Value;

use super::{Attributes, Context, Operation, Outcome, Plugin};
use crate::storage::Object;

/// Sets the default class on objects of one kind.
pub(super) struct DefaultClass {
    /// Group and plural of the objects that name a class, and of the classes.
    objects: (&'static str, &'static str),
    classes: (&'static str, &'static str),
    field: &'static str,
    /// The legacy annotation that names a class.
    legacy_annotation: &'static str,
    /// Annotations that mark the default class.
    default_annotations: &'static [&'static str],
}

pub(super) const STORAGE: DefaultClass = DefaultClass {
    objects: ("", "persistentvolumeclaims"),
    classes: ("storage.k8s.io", "storageclasses"),
    field: "storageClassName",
    legacy_annotation: "volume.beta.kubernetes.io/storage-class",
    default_annotations: &[
        "storageclass.kubernetes.io/is-default-class",
        "storageclass.beta.kubernetes.io/is-default-class",
    ],
};

pub(super) const INGRESS: DefaultClass = DefaultClass {
    objects: ("networking.k8s.io", "ingresses"),
    classes: ("networking.k8s.io", "ingressclasses"),
    field: "ingressClassName",
    legacy_annotation: "kubernetes.io/ingress.class",
    default_annotations: &["ingressclass.kubernetes.io/is-default-class"],
};

impl Plugin for DefaultClass {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(self.objects.0, self.objects.1) && attributes.operation == Operation::Create
    }

    async fn mutate(&self, context: &Context, _attributes: &Attributes<'_>, object: &mut Value) -> Outcome {
        let has_class = object["spec"].get(self.field).is_some_and(|class| !class.is_null());
        if has_class || object["metadata"]["annotations"].get(self.legacy_annotation).is_some() {
            return Ok(());
        }
        let classes = context.caches.of(self.classes.0, self.classes.1).await?.list("");
        if let Some(name) = self.effective(&classes) {
            object["spec"][self.field] = name.into();
        }
        Ok(())
    }
}

impl DefaultClass {
    /// The newest of the classes that are marked as the default, and the first by name among equals.
    fn effective(&self, classes: &[Arc<Object>]) -> Option<String> {
        let marked = classes.iter().filter(|class| may_be_default(class)).filter_map(|class| {
            let value = class.value();
            let annotations = &value["metadata"]["annotations"];
            let is_default = self.default_annotations.iter().any(|mark| annotations[*mark] == "true");
            let created = value["metadata"]["creationTimestamp"].str().to_owned();
            is_default.then(|| (Reverse(created), class.name.to_string()))
        });
        marked.min().map(|(_, name)| name)
    }
}

/// A substring search for any of the marks of a default class, far cheaper than parsing the class.
pub(super) fn may_be_default(class: &Object) -> bool {
    str::from_utf8(&class.metadata()).is_ok_and(|metadata| metadata.contains(r#"is-default-class":"true""#))
}

/// The name of the StorageClass that a claim without one would get.
pub(crate) fn default_storage_class(classes: &[Arc<Object>]) -> Option<String> {
    STORAGE.effective(classes)
}
