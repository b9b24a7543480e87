//! Strips the fields of a template that apply only to the hub.

use std::collections::BTreeSet;

use api::json::{JsonExt, items_mut};
use serde_json::{Value, json};

use crate::kinds::{CLAIM, CONFIG_MAP, Id, JOB, POD, SECRET, SERVICE, SERVICE_ACCOUNT};
use crate::names::{HUB_ONLY_ANNOTATION, TEMPLATE_GATE};

/// The API server adds them to a Job that has no selector of its own.
const JOB_LABELS: [&str; 4] =
    ["controller-uid", "job-name", "batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-name"];

/// Whether an object is no template: each cluster makes its own, or it is meant for the hub.
pub(super) fn is_local(id: &Id, object: &Value) -> bool {
    let (kind, name) = (id.kind(), id.name.as_str());
    let is_controlled =
        object["metadata"]["ownerReferences"].items().iter().any(|owner| owner["controller"] == true);
    kind == CONFIG_MAP && ["kube-root-ca.crt", "openshift-service-ca.crt"].contains(&name)
        || kind == SERVICE_ACCOUNT && name == "default"
        || kind == SECRET && object["type"] == "kubernetes.io/service-account-token"
        || kind.is_on_demand() && is_controlled
        || kind.matches("Endpoints", Some("")) && object["subsets"].items().is_empty()
        || object["metadata"]["annotations"][HUB_ONLY_ANNOTATION] == "true"
}

/// Whether an annotation is one that a cluster or a client keeps for itself.
pub(crate) fn is_bookkeeping(key: &str) -> bool {
    ["kubectl.kubernetes.io/last-applied-configuration", "deployment.kubernetes.io/revision"].contains(&key)
        || key == "deprecated.daemonset.template.generation"
}

/// Strips `object`. `metadata` is the template's original metadata, which `object` need not have any more.
pub(super) fn strip(id: &Id, object: &mut Value, metadata: &Value) {
    let map = |name: &str| metadata[name].as_object().cloned().unwrap_or_default();
    let mut annotations = map("annotations");
    annotations.retain(|key, _| !is_bookkeeping(key));
    let kind = id.kind();
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.name.into();
    object["metadata"] = json!({"name": id.name, "namespace": id.namespace, "labels": map("labels"), "annotations": annotations});
    remove(object, "", &["status"]);
    if kind == SERVICE {
        strip_service(object, metadata);
    } else if kind == CLAIM {
        remove_unless_written(object, metadata, &["storageClassName", "volumeName"]);
    } else if kind == SERVICE_ACCOUNT {
        remove(object, "", &["secrets"]);
    } else if kind == POD {
        strip_pod(object, metadata);
    } else if kind == JOB {
        // A copy that its member deleted would be created, and run, again.
        remove(object, "/spec", &["ttlSecondsAfterFinished"]);
        if object["spec"]["manualSelector"] != true {
            remove(object, "/spec", &["selector"]);
            remove(object, "/metadata/labels", &JOB_LABELS);
            remove(object, "/spec/template/metadata/labels", &JOB_LABELS);
        }
    }
}

/// Undoes the hub's admission, which the member's repeats with its own ServiceAccounts and classes.
fn strip_pod(object: &mut Value, metadata: &Value) {
    let admitted =
        ["priority", "priorityClassName", "preemptionPolicy", "overhead", "tolerations", "imagePullSecrets"];
    remove_unless_written(object, metadata, &admitted);
    let drop_named = |parent: &mut Value, list: &str, prefix: &str| {
        if let Some(items) = parent.get_mut(list).and_then(Value::as_array_mut) {
            items.retain(|item| !item["name"].str().starts_with(prefix));
            if items.is_empty() {
                remove(parent, "", &[list]);
            }
        }
    };
    let (spec, token) = (&mut object["spec"], "kube-api-access-");
    drop_named(spec, "schedulingGates", TEMPLATE_GATE);
    drop_named(spec, "volumes", token);
    for list in ["initContainers", "containers"] {
        items_mut(spec, list).for_each(|container| drop_named(container, "volumeMounts", token));
    }
}

fn strip_service(object: &mut Value, metadata: &Value) {
    if object["spec"]["clusterIP"] != "None" {
        remove(object, "/spec", &["clusterIP", "clusterIPs"]);
    }
    remove_unless_written(object, metadata, &["ipFamilies", "ipFamilyPolicy", "healthCheckNodePort"]);
    let managers = metadata["managedFields"].as_array().into_iter().flatten();
    let ports = managers.filter_map(|manager| manager["fieldsV1"]["f:spec"]["f:ports"].as_object()).flatten();
    let written: BTreeSet<_> =
        ports.filter(|(_, port)| port.get("f:nodePort").is_some()).map(|(key, _)| key).collect();
    for port in object.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
        let key = format!(r#"k:{{"port":{},"protocol":{}}}"#, port["port"], port["protocol"]);
        if !written.contains(&key) {
            remove(port, "", &["nodePort"]);
        }
    }
}

/// Whether a client wrote this part of the spec. What the API server allocates or admission adds has no manager.
fn is_written(metadata: &Value, path: &str) -> bool {
    let (mut managers, path) =
        (metadata["managedFields"].as_array().into_iter().flatten(), format!("/fieldsV1/f:spec{path}"));
    managers.any(|manager| manager.pointer(&path).is_some())
}

fn remove_unless_written(object: &mut Value, metadata: &Value, fields: &[&str]) {
    for field in fields.iter().filter(|field| !is_written(metadata, &format!("/f:{field}"))) {
        remove(object, "/spec", &[field]);
    }
}

fn remove(object: &mut Value, pointer: &str, keys: &[&str]) {
    if let Some(map) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        map.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigned_fields_are_stripped_and_user_fields_are_kept() {
        let port =
            |port: u16, node_port: u16| json!({"port": port, "protocol": "TCP", "nodePort": node_port});
        let written =
            json!({"f:ports": {r#"k:{"port":80,"protocol":"TCP"}"#: {"f:nodePort": {}}}, "f:volumeName": {}});
        let labels = json!({"app": "a", "job-name": "x", "batch.kubernetes.io/controller-uid": "u"});
        for (kind, spec, expected) in [
            (
                SERVICE,
                json!({"clusterIP": "10.0.0.1", "ipFamilies": ["IPv4"], "ports": [port(80, 30080), port(81, 31234)]}),
                json!({"ports": [port(80, 30080), {"port": 81, "protocol": "TCP"}]}),
            ),
            (SERVICE, json!({"clusterIP": "None"}), json!({"clusterIP": "None"})),
            (
                CLAIM,
                json!({"storageClassName": "hub-default", "volumeName": "v"}),
                json!({"volumeName": "v"}),
            ),
            (
                JOB,
                json!({"selector": {}, "ttlSecondsAfterFinished": 0, "template": {"metadata": {"labels": labels}}}),
                json!({"template": {"metadata": {"labels": {"app": "a"}}}}),
            ),
            (
                JOB,
                json!({"selector": {}, "manualSelector": true}),
                json!({"selector": {}, "manualSelector": true}),
            ),
        ] {
            let annotations = json!({"a": "b", "deployment.kubernetes.io/revision": "1"});
            let managers = json!([{"fieldsV1": {"f:spec": written}}]);
            let metadata = json!({"uid": "u", "annotations": annotations, "managedFields": managers});
            let mut object = json!({"spec": spec, "status": {}});
            strip(&Id::new(kind, "n", "x"), &mut object, &metadata);
            let metadata = json!({"name": "x", "namespace": "n", "labels": {}, "annotations": {"a": "b"}});
            let version = kind.api_version();
            assert_eq!(
                object,
                json!({"apiVersion": version, "kind": kind.name, "metadata": metadata, "spec": expected})
            );
        }
    }
}
