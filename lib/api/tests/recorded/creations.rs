//! Plays recorded creations through the pure rules and compares with upstream's responses: the
//! defaults of accepted objects, the field errors of rejected ones.

use std::path::Path;

use serde_json::{Value, json};
use windlass_api::decode::{self, Blanks, FieldValidation};
use windlass_api::{Resource, defaults, resource, validation};

const NAMESPACE: &str = "golden";
const UID: &str = "the-uid";
/// What needs other parts of the server as allocators and CEL, or is too large for the recordings.
const ELSEWHERE: &[&str] = &[
    "configmap step 2",
    "metadata-annotations step 1",
    "service-ip-conflict",
    "service-nodeports",
    "service-ip step",
    "deviceclass step 0",
    "validatingadmissionpolicy step 0",
    "validatingadmissionpolicy step 2",
];

/// A recorded creation.
struct Creation {
    name: String,
    resource: &'static Resource,
    body: Value,
    response: Value,
    unordered: bool,
}

fn recordings(topic: &str) -> Vec<Creation> {
    let files = std::fs::read_dir(crate::path("golden").join(topic)).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    let found: Vec<_> = files.iter().flat_map(|file| creations(file)).collect();
    assert!(!found.is_empty(), "no recorded creation in {topic}");
    found
}

fn creations(file: &Path) -> Vec<Creation> {
    let name = file.file_stem().unwrap().to_string_lossy();
    let text = std::fs::read_to_string(file)
        .unwrap()
        .replace("${NS}", NAMESPACE)
        .replace("${ID}", "x7")
        .replace("<uid:1>", UID);
    let scenario: Value = serde_json::from_str(&text).unwrap();
    let steps = scenario["steps"].as_array().unwrap().iter().enumerate();
    let creations = steps.filter(|(_, step)| step["method"] == "POST" && step["body"].is_object());
    let creation = |(place, step): (usize, &Value)| {
        let parts: Vec<_> = step["path"].as_str()?.trim_start_matches('/').split('/').collect();
        let (group, version, rest) = match parts[..] {
            ["api", version, ref rest @ ..] => ("", version, rest),
            ["apis", group, version, ref rest @ ..] => (group, version, rest),
            _ => return None,
        };
        let plural = if let ["namespaces", _, plural] = rest { plural } else { rest.first()? };
        Some(Creation {
            name: format!("{name} step {place}"),
            resource: resource::find(group, version, plural)?,
            body: step["body"].clone(),
            response: step["expect"].clone(),
            unordered: step["sort"].is_array(),
        })
    };
    creations.filter_map(creation).collect()
}

/// What the server does with a body before it checks it.
fn prepared(creation: &Creation) -> Option<(Value, Blanks)> {
    let resource = creation.resource;
    let body = serde_json::to_vec(&creation.body).unwrap();
    let decoded = decode::json(&body, &resource.schema, FieldValidation::Ignore).ok()?;
    let (mut object, blanks) = (decoded.object, decoded.blanks);
    defaults::apply(resource, &mut object);
    defaults::drop_disabled(&resource.schema, &mut object);
    if resource.namespaced {
        object["metadata"]["namespace"] = json!(NAMESPACE);
    }
    object["metadata"]["uid"] = json!(UID);
    if let Some(address) = object["spec"].get("clusterIP").filter(|_| resource.kind == "Service").cloned() {
        object["spec"]["clusterIPs"] = json!([address]);
    }
    if resource.subresource("status").is_some() && resource.kind != "Node" {
        object["status"] = resource.blank("status");
    }
    (resource.strategy.prepare)("", &mut object, None);
    Some((object, blanks))
}

/// What other parts of the server add: admission plugins, allocators, the clock.
fn without_additions(mut object: Value) -> Value {
    const ADDED: &[&str] = &[
        "clusterIP",
        "clusterIPs",
        "ipFamilies",
        "ipFamilyPolicy",
        "healthCheckNodePort",
        "priority",
        "preemptionPolicy",
        "serviceAccount",
        "serviceAccountName",
        "username",
        "uid",
        "groups",
        "taints",
    ];
    object["metadata"] =
        json!({"labels": object["metadata"]["labels"], "annotations": object["metadata"]["annotations"]});
    let is_added = |item: &Value| {
        let name = item["name"].as_str().or(item["key"].as_str()).unwrap_or_default();
        name.starts_with("kube-api-access-") || name.starts_with("node.kubernetes.io/")
    };
    if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
        status.remove("lastPhaseTransitionTime");
    }
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return object };
    spec.retain(|name, _| !ADDED.contains(&name.as_str()));
    for list in ["volumes", "tolerations"] {
        spec.get_mut(list)
            .and_then(Value::as_array_mut)
            .into_iter()
            .for_each(|list| list.retain(|item| !is_added(item)));
    }
    for list in ["containers", "initContainers", "ports"] {
        for item in spec
            .get_mut(list)
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
            .filter_map(Value::as_object_mut)
        {
            item.remove("nodePort");
            if let Some(mounts) = item.get_mut("volumeMounts").and_then(Value::as_array_mut) {
                mounts.retain(|mount| !is_added(mount));
            }
            item.retain(|name, value| name != "volumeMounts" || value != &json!([]));
        }
    }
    spec.retain(|_, value| value != &json!([]));
    object
}

#[test]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
fn deerrors_match_upstream() {
    let mut wrong = Vec::new();
    for creation in recordings("defaulting").into_iter().filter(|creation| creation.response["status"] == 201)
    {
        let Some((mut object, _)) = prepared(&creation) else { continue };
        defaults::apply(creation.resource, &mut object);
        let (own, upstreams) =
            (without_additions(object), without_additions(creation.response["body"].clone()));
        difference("", &own, &upstreams, &mut |path| wrong.push(format!("{}: {path}", creation.name)));
    }
    assert!(wrong.is_empty(), "{} differences:\n{}", wrong.len(), wrong.join("\n"));
}

fn difference(path: &str, own: &Value, upstreams: &Value, report: &mut dyn FnMut(String)) {
    match (own, upstreams) {
        (Value::Object(a), Value::Object(b)) => {
            let mut keys: Vec<_> = a.keys().chain(b.keys()).collect();
            keys.sort();
            keys.dedup();
            keys.iter()
                .for_each(|key| difference(&format!("{path}.{key}"), &own[*key], &upstreams[*key], report));
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter()
                .zip(b)
                .enumerate()
                .for_each(|(i, (a, b))| difference(&format!("{path}[{i}]"), a, b, report));
        }
        _ if own == upstreams => {}
        _ => report(format!("{path} is {own}, upstream has {upstreams}")),
    }
}

#[test]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
fn errors_match_upstream() {
    let (mut wrong, mut right) = (Vec::new(), 0);
    for creation in recordings("validation")
        .into_iter()
        .filter(|creation| matches!(creation.response["status"].as_u64(), Some(201 | 422)))
        .filter(|creation| !ELSEWHERE.iter().any(|name| creation.name.starts_with(name)))
    {
        let Some((mut object, blanks)) = prepared(&creation) else { continue };
        if creation.resource.kind == "Pod" && object["spec"]["serviceAccountName"].is_null() {
            object["spec"]["serviceAccountName"] = json!("default");
        }
        let errors =
            blanks.within(&mut object, |object| validation::validate(creation.resource, "", object, None));
        let mut own: Vec<_> =
            errors.iter().map(|error| format!("{} | {}", error.field, masked(&error.message))).collect();
        let causes = creation.response["body"]["details"]["causes"].as_array().into_iter().flatten();
        let text = |cause: &Value, field: &str| cause[field].as_str().unwrap_or_default().to_owned();
        let mut upstreams: Vec<_> =
            causes.map(|cause| format!("{} | {}", text(cause, "field"), text(cause, "message"))).collect();
        if creation.unordered {
            own.sort();
            upstreams.sort();
        }
        if own == upstreams {
            right += 1;
        } else {
            let list = |lines: &[String]| lines.join("\n      ");
            wrong.push(format!("{}\n  own {}\n  up  {}", creation.name, list(&own), list(&upstreams)));
        }
    }
    assert!(wrong.is_empty(), "{right} right, {} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

/// The recordings leave out what is long in messages.
fn masked(message: &str) -> String {
    let Some((title, rest)) = message.split_once(" value: ").filter(|(_, rest)| rest.starts_with(['{', '[']))
    else {
        return message.to_owned();
    };
    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
    values.next();
    let end = values.byte_offset();
    if end > 200 { format!("{title} value: <dump>{}", &rest[end..]) } else { message.to_owned() }
}
