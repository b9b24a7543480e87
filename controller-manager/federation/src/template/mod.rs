//! A template, and what is made of it for a member.

mod dependencies;
mod strip;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use client::Raw;
use k8s_openapi::api::core::v1::PodSpec;
use serde::Deserialize;
use serde_json::Value;

use crate::kinds::{Id, STATEFUL_SET};
use crate::member::Resources;
use crate::names::{
    ALLOW_OVERRIDES_ANNOTATION, MANDATORY_LIMIT_ANNOTATION, TEMPLATE_ANNOTATION, TEMPLATE_UID_ANNOTATION,
};
use crate::store::Item;

pub(crate) use self::strip::is_bookkeeping;

/// The maximum size of an object after each patch. No store accepts more, and `copy` operations can multiply an object.
const MAX_OBJECT_BYTES: usize = 3 << 19;

/// An object in a namespace of templates.
#[derive(Debug)]
pub(crate) struct Template {
    pub(crate) uid: String,
    pub(crate) generation: Option<i64>,
    pub(crate) created: Value,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) allows_overrides: bool,
    pub(crate) is_mandatory: bool,
    pub(crate) content: Arc<Content>,
    /// What one of its pods requests.
    pub(crate) pod: Resources,
    /// `progressDeadlineSeconds` of a Deployment that is not paused.
    pub(crate) progress_deadline: Option<i64>,
    pub(crate) status: Value,
}

/// An object without what the hub assigned to it.
#[derive(Debug)]
pub(crate) struct Content {
    json: Box<[u8]>,
    /// Equal for equal contents, within one process.
    pub(crate) hash: u64,
    /// `spec.replicas` of a kind that can be divided.
    pub(crate) replicas: Option<u32>,
    /// How many pods a StatefulSet holds back from a rolling update; 0 for other kinds.
    pub(crate) partition: u32,
    /// The ConfigMaps, Secrets and ServiceAccounts that it names, sorted.
    pub(crate) dependencies: Vec<Id>,
    pub(crate) has_claims: bool,
    /// Whether it is a Service of a type whose status may have no load balancer.
    pub(crate) is_plain_service: bool,
}

/// The result of applying overrides, cached so that they are applied once.
#[derive(Clone, Debug)]
pub(crate) struct Patched {
    inputs: u64,
    pub(crate) result: Result<Arc<Content>, String>,
}

impl Item for Template {
    fn read(id: &Id, json: &Raw) -> Option<Self> {
        let mut object: Value = serde_json::from_slice(json).ok()?;
        if !object["metadata"]["deletionTimestamp"].is_null() || strip::is_local(id, &object) {
            return None;
        }
        let (status, metadata) = (object["status"].take(), object["metadata"].take());
        let uid = metadata["uid"].as_str()?.to_owned();
        strip::strip(id, &mut object, &metadata);
        let pod = id.kind().pod_spec.and_then(|pointer| {
            client::decode::<PodSpec>(object.pointer(pointer)?.to_string().as_bytes()).ok()
        });
        Some(Self {
            generation: metadata["generation"].as_i64(),
            created: metadata["creationTimestamp"].clone(),
            labels: BTreeMap::deserialize(&metadata["labels"]).unwrap_or_default(),
            allows_overrides: metadata["annotations"][ALLOW_OVERRIDES_ANNOTATION] == "true",
            is_mandatory: id.kind().is_limit()
                && metadata["annotations"][MANDATORY_LIMIT_ANNOTATION] == "true",
            content: Arc::new(Content::new(id, &object, hash(&(&uid, &object)))),
            pod: pod.as_ref().map(Resources::of_pod).unwrap_or_default(),
            progress_deadline: object["spec"]["progressDeadlineSeconds"]
                .as_i64()
                .filter(|_| object["spec"]["paused"] != true),
            status,
            uid,
        })
    }
}

impl Template {
    /// Whether a condition of its status is true; `None` if it has none of that type.
    pub(crate) fn holds(&self, name: &str) -> Option<bool> {
        Some(
            self.status["conditions"].as_array()?.iter().find(|one| one["type"] == name)?["status"] == "True",
        )
    }

    /// Whether a Job or a Pod has run in all its members.
    pub(crate) fn has_ended(&self) -> bool {
        self.holds("Complete") == Some(true)
            || self.holds("Failed") == Some(true)
            || matches!(self.status["phase"].as_str(), Some("Succeeded" | "Failed"))
    }
}

impl Content {
    fn new(id: &Id, object: &Value, hash: u64) -> Self {
        let replicas = object["spec"]["replicas"].as_u64().and_then(|count| u32::try_from(count).ok());
        Self {
            json: object.to_string().into_bytes().into(),
            hash,
            replicas: id.kind().is_divisible().then(|| replicas.unwrap_or(1)),
            partition: if id.kind() == STATEFUL_SET {
                partition(&object["spec"]["updateStrategy"])
            } else {
                0
            },
            dependencies: dependencies::of(id, object),
            is_plain_service: matches!(
                object["spec"]["type"].as_str(),
                Some("ClusterIP" | "NodePort" | "ExternalName")
            ),
            has_claims: dependencies::has_claims(object),
        }
    }

    fn object(&self) -> Value {
        serde_json::from_slice(&self.json).expect("content is serialized JSON")
    }

    /// Applies the overrides' patches, each given with its index in the policy. Reuses one of `known` if it has the
    /// same inputs.
    pub(crate) fn patched<'a>(
        self: &Arc<Self>,
        id: &Id,
        patches: &[(usize, &str)],
        known: impl IntoIterator<Item = &'a Patched>,
    ) -> Patched {
        let inputs = hash(&(self.hash, patches));
        match known.into_iter().find(|known| known.inputs == inputs) {
            Some(known) => known.clone(),
            _ if patches.is_empty() => Patched { inputs, result: Ok(self.clone()) },
            _ => Patched { inputs, result: self.patch(id, patches, inputs) },
        }
    }

    fn patch(&self, id: &Id, patches: &[(usize, &str)], hash: u64) -> Result<Arc<Self>, String> {
        let mut object = self.object();
        let before = identity(&object);
        for (index, patch) in patches {
            let field = format!("spec.overrides[{index}].patch");
            object =
                api::patch::json(&object, patch.as_bytes()).map_err(|error| format!("{field}: {error}"))?;
            if object.to_string().len() > MAX_OBJECT_BYTES {
                return Err(format!("{field}: the result has more than {MAX_OBJECT_BYTES} bytes"));
            }
            if identity(&object) != before {
                return Err(format!("{field}: of the metadata, only labels and annotations may change"));
            }
        }
        Ok(Arc::new(Self::new(id, &object, hash)))
    }

    /// What is applied in a member.
    pub(crate) fn render(&self, id: &Id, template_uid: &str, replicas: Option<u32>) -> Value {
        let mut object = self.object();
        object["metadata"]["annotations"][TEMPLATE_ANNOTATION] = id.to_string().into();
        object["metadata"]["annotations"][TEMPLATE_UID_ANNOTATION] = template_uid.into();
        if let Some((replicas, spec)) = replicas.zip(object.get_mut("spec").and_then(Value::as_object_mut)) {
            spec.insert("replicas".to_owned(), replicas.into());
        }
        object
    }
}

/// The partition of a StatefulSet's `updateStrategy`.
pub(crate) fn partition(strategy: &Value) -> u32 {
    u32::deserialize(&strategy["rollingUpdate"]["partition"]).unwrap_or(0)
}

/// The fields that no override may change. Labels and annotations must stay maps, or be removed.
fn identity(object: &Value) -> Value {
    let mut metadata = object["metadata"].as_object().cloned().unwrap_or_default();
    metadata.retain(|key, value| !(matches!(key.as_str(), "labels" | "annotations") && value.is_object()));
    serde_json::json!([object["apiVersion"], object["kind"], object["status"], metadata])
}

/// A hash that is stable only within one process.
pub(crate) fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::{CONFIG_MAP, DEPLOYMENT};

    fn patched(patch: &Value) -> Result<Arc<Content>, String> {
        let pod = json!({"volumes": [{"configMap": {"name": "a"}}]});
        let object = json!({"metadata": {"uid": "u"}, "spec": {"replicas": 3, "template": {"spec": pod}}});
        let id = Id::new(DEPLOYMENT, "n", "web");
        let template = Template::read(&id, &object.to_string().into()).unwrap();
        template.content.patched(&id, &[(2, &json!([patch]).to_string())], None).result
    }

    #[test]
    fn dependencies_are_those_of_the_patched_object() {
        let path = "/spec/template/spec/volumes/0/configMap/name";
        let content = patched(&json!({"op": "replace", "path": path, "value": "b"})).unwrap();
        assert_eq!(content.dependencies, [Id::new(CONFIG_MAP, "n", "b")]);
    }

    #[test]
    fn a_label_can_be_added_to_a_template_that_has_none() {
        let content = patched(&json!({"op": "add", "path": "/metadata/labels/a", "value": "b"})).unwrap();
        let object = content.render(&Id::new(DEPLOYMENT, "n", "web"), "u", Some(1));
        assert_eq!(
            (&object["metadata"]["labels"], &object["spec"]["replicas"]),
            (&json!({"a": "b"}), &json!(1))
        );
    }

    #[test]
    fn a_patch_cannot_inflate_an_object() {
        let error = patched(&json!({"op": "add", "path": "/spec/a", "value": "x".repeat(MAX_OBJECT_BYTES)}));
        assert!(error.unwrap_err().contains("more than"));
    }

    #[test]
    fn a_patch_cannot_change_which_object_it_is() {
        for path in
            ["/metadata/namespace", "/metadata/uid", "/metadata/labels", "/metadata", "/kind", "/no/such"]
        {
            let error = patched(&json!({"op": "add", "path": path, "value": "other"})).unwrap_err();
            assert!(error.starts_with("spec.overrides[2].patch: "), "{path}: {error}");
        }
    }
}
