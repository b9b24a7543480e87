//! Builds an `AdmissionReview`, and validates a webhook's response.

use std::sync::Arc;

use api::Resource;
use api::decode::FieldValidation;
use api::json::JsonExt;
use base64::Engine;
use serde_json::{Value, json};

use super::configuration::Webhook;
use crate::admission::{Attributes, Operation};

/// A webhook's validated response.
#[derive(Debug)]
pub(super) struct AdmissionResponse {
    pub(super) allowed: bool,
    /// A `Status` that explains a rejection.
    pub(super) status: Value,
    pub(super) warnings: Vec<String>,
    /// The `auditAnnotations`.
    pub(super) annotations: Vec<(String, String)>,
    /// JSON patch.
    pub(super) patch: Vec<u8>,
}

/// The `AdmissionReview` to send. The objects are in the version of `resource`.
pub(super) fn build_review(
    hook: &Webhook,
    uid: &str,
    attributes: &Attributes<'_>,
    resource: &Arc<Resource>,
    [object, old]: [Value; 2],
) -> Result<Value, String> {
    let known =
        hook.admission_review_versions.iter().find(|version| matches!(version.as_str(), "v1" | "v1beta1"));
    let version = known.ok_or(
        "could not create admission objects: webhook does not accept known AdmissionReview versions (v1, v1beta1)",
    )?;
    let mut request = request(attributes, resource);
    for (field, value) in [("uid", uid.into()), ("object", object), ("oldObject", old)] {
        request[field] = value;
    }
    let api_version = format!("admission.k8s.io/{version}");
    Ok(json!({"kind": "AdmissionReview", "apiVersion": api_version, "request": request}))
}

/// The `AdmissionRequest` without its UID and objects.
pub(in super::super) fn request(attributes: &Attributes<'_>, resource: &Arc<Resource>) -> Value {
    let operation = attributes.operation.name();
    let requested = attributes.resource;
    let group_version_resource = |resource: &Resource| json!({"group": resource.group, "version": resource.version, "resource": resource.plural});
    let mut request = json!({
        "kind": kind(resource, attributes.subresource), "resource": group_version_resource(resource),
        "requestKind": kind(requested, attributes.subresource), "requestResource": group_version_resource(requested),
        "operation": operation, "userInfo": attributes.user.info_with_username(),
        "dryRun": attributes.dry_run, "options": options(attributes),
    });
    for (field, text) in [
        ("subResource", attributes.subresource),
        ("requestSubResource", attributes.subresource),
        ("name", attributes.name),
        ("namespace", attributes.namespace),
    ] {
        if !text.is_empty() {
            request[field] = text.into();
        }
    }
    request
}

fn kind(resource: &Resource, subresource: &str) -> Value {
    let own = (&resource.group, &resource.version, &resource.kind);
    let (group, version, kind) = match resource.subresource(subresource) {
        Some(part) => (&part.takes.0, &part.takes.1, &part.takes.2),
        None => own,
    };
    json!({"group": group, "version": version, "kind": kind})
}

fn options(attributes: &Attributes<'_>) -> Value {
    let options = attributes.options;
    let kind = match attributes.operation {
        Operation::Connect => return Value::Null,
        Operation::Delete => "DeleteOptions",
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
    };
    let mut object = match attributes.operation {
        Operation::Delete => json!(options.delete),
        _ => json!({}),
    };
    object["kind"] = kind.into();
    object["apiVersion"] = "meta.k8s.io/v1".into();
    if options.dry_run {
        object["dryRun"] = json!(["All"]);
    }
    if attributes.writes() && !options.field_manager.is_empty() {
        object["fieldManager"] = options.field_manager.clone().into();
    }
    match options.field_validation {
        FieldValidation::Strict => object["fieldValidation"] = "Strict".into(),
        FieldValidation::Ignore => object["fieldValidation"] = "Ignore".into(),
        FieldValidation::Warn => {}
    }
    object
}

/// Validates a webhook's response against the review that was sent.
pub(super) fn parse_response(
    review: &Value,
    requested: &Value,
    mutates: bool,
) -> Result<AdmissionResponse, String> {
    let response = &review["response"];
    if !response.is_object() {
        return Err("webhook response was absent".to_owned());
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let is_strict = requested["apiVersion"] == "admission.k8s.io/v1";
    let (patch, kind) = (text(&response["patch"]), response["patchType"].as_str());
    if is_strict {
        let (wanted, uid) = (text(&requested["request"]["uid"]), text(&response["uid"]));
        if wanted != uid {
            return Err(format!("expected response.uid={wanted:?}, got {uid:?}"));
        }
        let (kind, version) = (text(&review["kind"]), text(&review["apiVersion"]));
        if (kind.as_str(), version.as_str()) != ("AdmissionReview", "admission.k8s.io/v1") {
            let version = if version.contains('/') { version } else { format!("/{version}") };
            return Err(format!(
                "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {version}, Kind={kind}"
            ));
        }
        check_patch(&patch, response["patchType"].as_str(), mutates)?;
    }
    if !patch.is_empty() && kind.is_some_and(|kind| kind != "JSONPatch") && is_strict {
        return Err(format!("unsupported patch type {:?}", kind.unwrap_or_default()));
    }
    let patch = base64::engine::general_purpose::STANDARD.decode(patch).map_err(|error| error.to_string())?;
    let warnings = response["warnings"].items().iter().map(text).collect();
    let annotations = response["auditAnnotations"].members();
    let annotations = annotations.map(|(key, value)| (key.clone(), text(value))).collect();
    let allowed = response["allowed"] == true;
    Ok(AdmissionResponse { allowed, status: response["status"].clone(), warnings, annotations, patch })
}

fn check_patch(patch: &str, kind: Option<&str>, mutates: bool) -> Result<(), String> {
    let problem = match (patch.is_empty(), kind) {
        (false, _) if !mutates => "validating webhook may not return response.patch",
        (_, Some(_)) if !mutates => "validating webhook may not return response.patchType",
        (false, None) => "webhook returned response.patch but not response.patchType",
        (true, Some(_)) => "webhook returned response.patchType but not response.patch",
        (_, Some("")) => "webhook returned invalid response.patchType of \"\"",
        _ => return Ok(()),
    };
    Err(problem.to_owned())
}

/// The rejection that the client sees.
pub(super) fn rejection(hook: &str, mut status: Value) -> Value {
    let denied = format!("admission webhook {hook:?} denied the request");
    let text = |name: &str| status[name].as_str().filter(|text| !text.is_empty());
    let message = match text("message").or_else(|| text("reason")) {
        Some(why) => format!("{denied}: {why}"),
        None => format!("{denied} without explanation"),
    };
    if !status.is_object() {
        status = json!({});
    }
    let code = status["code"].as_u64().unwrap_or_default().max(400);
    status["kind"] = "Status".into();
    status["apiVersion"] = "v1".into();
    status["status"] = "Failure".into();
    status["message"] = message.into();
    status["code"] = code.into();
    if !status["metadata"].is_object() {
        status["metadata"] = json!({});
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_checked_as_upstream_does() {
        let requested = json!({"apiVersion": "admission.k8s.io/v1", "request": {"uid": "u"}});
        let reply = |response: Value| {
            let review =
                json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
            parse_response(&review, &requested, true)
        };
        let response =
            reply(json!({"uid": "u", "allowed": true, "patch": "W10=", "patchType": "JSONPatch"})).unwrap();
        assert!(response.allowed && response.patch == b"[]");
        for (response, problem) in [
            (json!(null), "webhook response was absent"),
            (json!({"uid": "x"}), "expected response.uid=\"u\", got \"x\""),
            (
                json!({"uid": "u", "patch": "W10="}),
                "webhook returned response.patch but not response.patchType",
            ),
            (json!({"uid": "u", "patch": "W10=", "patchType": "Merge"}), "unsupported patch type \"Merge\""),
        ] {
            assert_eq!(reply(response).unwrap_err(), problem);
        }
    }

    #[test]
    fn rejections_name_the_webhook() {
        let status = rejection("w.example.com", json!({"code": 200, "message": "no", "status": "Success"}));
        assert_eq!(status["message"], "admission webhook \"w.example.com\" denied the request: no");
        assert_eq!((&status["code"], &status["status"]), (&json!(400), &json!("Failure")));
        let status = rejection("w", Value::Null);
        assert_eq!(status["message"], "admission webhook \"w\" denied the request without explanation");
    }
}
