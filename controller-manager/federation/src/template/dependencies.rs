//! A template's dependencies: the ConfigMaps, Secrets and ServiceAccounts that it refers to.

use std::collections::BTreeSet;

use api::json::JsonExt;
use serde_json::Value;

use crate::kinds::{CONFIG_MAP, Id, Kind, SECRET, SERVICE_ACCOUNT};

/// The ConfigMaps, Secrets and ServiceAccounts that a pod template or a ServiceAccount names, in order.
pub(super) fn of(id: &Id, object: &Value) -> Vec<Id> {
    let spec = match id.kind().pod_spec {
        Some(pointer) => object.pointer(pointer),
        None => (id.kind() == SERVICE_ACCOUNT).then_some(object),
    };
    let mut dependencies = BTreeSet::new();
    let mut add = |kind: &'static Kind, name: &Value| {
        dependencies.extend(
            name.as_str().filter(|name| !name.is_empty()).map(|name| Id::new(kind, &id.namespace, name)),
        );
    };
    if let Some(spec) = spec {
        spec["imagePullSecrets"].items().iter().for_each(|secret| add(SECRET, &secret["name"]));
        if id.kind() != SERVICE_ACCOUNT {
            add(SERVICE_ACCOUNT, &spec["serviceAccountName"]);
            walk(spec, &mut add);
        }
    }
    dependencies.into_iter().collect()
}

/// Whether the pods of a Deployment or a StatefulSet have data that stays behind when they move.
pub(super) fn has_claims(object: &Value) -> bool {
    let is_claim =
        |volume: &Value| volume["persistentVolumeClaim"].is_object() || volume["ephemeral"].is_object();
    !object["spec"]["volumeClaimTemplates"].items().is_empty()
        || object["spec"]["template"]["spec"]["volumes"].items().iter().any(is_claim)
}

/// A pod spec uses the same few field names for references wherever they are.
fn walk(value: &Value, add: &mut impl FnMut(&'static Kind, &Value)) {
    value.items().iter().for_each(|item| walk(item, add));
    for (key, inner) in value.members() {
        match key.as_str() {
            "configMap" | "configMapRef" | "configMapKeyRef" => add(CONFIG_MAP, &inner["name"]),
            "secret" | "secretRef" | "secretKeyRef" | "nodePublishSecretRef" | "azureFile" => {
                add(SECRET, inner.get("secretName").unwrap_or(&inner["name"]));
            }
            _ => walk(inner, add),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_kind_of_reference_is_found() {
        let pod = json!({
            "serviceAccountName": "account",
            "imagePullSecrets": [{"name": "pull"}],
            "nodeSelector": {"secret": "no"},
            "initContainers": [{"envFrom": [{"configMapRef": {"name": "a"}}, {"secretRef": {"name": "a"}}]}],
            "containers": [{"env": [
                {"valueFrom": {"configMapKeyRef": {"name": "b"}}}, {"valueFrom": {"secretKeyRef": {"name": "b"}}},
            ]}],
            "volumes": [
                {"configMap": {"name": "c"}},
                {"secret": {"secretName": "c"}},
                {"projected": {"sources": [{"configMap": {"name": "a"}}, {"secret": {"name": "d"}}]}},
                {"csi": {"nodePublishSecretRef": {"name": "e"}}},
            ],
        });
        let object = json!({"spec": {"jobTemplate": {"spec": {"template": {"spec": pod}}}}});
        let dependencies = of(&Id::new(Kind::named("CronJob").unwrap(), "n", "x"), &object);
        let names =
            |kind| Vec::from_iter(dependencies.iter().filter(|id| id.kind() == kind).map(|id| &id.name));
        assert_eq!(names(CONFIG_MAP), ["a", "b", "c"]);
        assert_eq!(names(SECRET), ["a", "b", "c", "d", "e", "pull"]);
        assert_eq!(names(SERVICE_ACCOUNT), ["account"]);
        let account = json!({"imagePullSecrets": [{"name": "pull"}]});
        assert_eq!(of(&Id::new(SERVICE_ACCOUNT, "n", "x"), &account), [Id::new(SECRET, "n", "pull")]);
    }
}
