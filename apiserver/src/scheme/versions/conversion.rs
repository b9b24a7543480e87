//! CRD conversion webhooks.

use std::fmt;
use std::time::Duration;

use api::Resource;
use api::json::JsonExt;
use api::validation::{label_value, qualified_name};
use k8s_openapi::api::admissionregistration::v1::WebhookClientConfig;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::egress::Egress;
use crate::egress::webhook::Client;
use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The conversion webhook of a CRD.
pub(crate) struct Conversion {
    config: WebhookClientConfig,
    /// The accepted `ConversionReview` versions, the preferred first.
    versions: Vec<String>,
    client: Client,
}

impl fmt::Debug for Conversion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Conversion").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Conversion {
    /// The CRD's webhook; `None` unless its conversion strategy is `Webhook`.
    pub(crate) fn of(crd: &Value) -> Option<Self> {
        let conversion = &crd["spec"]["conversion"];
        if conversion["strategy"] != "Webhook" {
            return None;
        }
        let webhook = &conversion["webhook"];
        let versions = Vec::deserialize(&webhook["conversionReviewVersions"]).ok()?;
        let config = WebhookClientConfig::deserialize(&webhook["clientConfig"]).ok()?;
        Some(Self { config, versions, client: Client::default() })
    }

    /// Converts objects of one kind to the version `to`.
    pub(super) async fn convert(
        &self,
        egress: &Egress,
        to: &Resource,
        objects: Vec<Value>,
    ) -> Result<Vec<Value>, Error> {
        let Some(first) = objects.first() else { return Ok(objects) };
        let from = first["apiVersion"].str();
        let failure =
            |why: String| Error::Opaque(format!("conversion webhook for {from}, Kind={} {why}", to.kind));
        let version = self.versions.iter().find(|version| matches!(version.as_str(), "v1" | "v1beta1"));
        let version =
            version.ok_or_else(|| Error::Opaque("no supported conversion review versions".to_owned()))?;
        let uid = uuid::Uuid::new_v4().to_string();
        let review = json!({
            "kind": "ConversionReview", "apiVersion": format!("apiextensions.k8s.io/{version}"),
            "request": {"uid": uid, "desiredAPIVersion": to.api_version(), "objects": objects},
        });
        let reply = self.client.post(egress, &self.config, TIMEOUT, &review).await;
        let converted = reply.and_then(|reply| converted(reply, &review)).map_err(|why| {
            failure(format!("failed: {}", why.strip_prefix("failed to call webhook: ").unwrap_or(&why)))
        })?;
        if converted.len() != objects.len() {
            let why = format!("returned {} objects, expected {}", converted.len(), objects.len());
            return Err(failure(why));
        }
        let restored = objects.iter().zip(converted).map(|(old, new)| restore(old, new, &to.api_version()));
        restored.collect::<Result<_, _>>().map_err(|why| failure(format!("returned invalid object: {why}")))
    }
}

/// Validates a `ConversionReview` response, and returns its objects.
fn converted(mut reply: Value, review: &Value) -> Result<Vec<Value>, String> {
    if review["apiVersion"] == "apiextensions.k8s.io/v1" {
        let (version, kind) = (reply["apiVersion"].str(), reply["kind"].str());
        if (version, kind) != ("apiextensions.k8s.io/v1", "ConversionReview") {
            let expected = "apiextensions.k8s.io/v1, Kind=ConversionReview";
            return Err(format!("expected webhook response of {expected}, got {version}, Kind={kind}"));
        }
        let (wanted, uid) = (review["request"]["uid"].str(), reply["response"]["uid"].str());
        if reply["response"].is_object() && wanted != uid {
            return Err(format!("expected response.uid={wanted:?}, got {uid:?}"));
        }
    }
    let response = &mut reply["response"];
    if !response.is_object() {
        return Err("no response provided".to_owned());
    }
    let result = &response["result"];
    let status = result["status"].str();
    if status != "Success" {
        let message = result["message"].as_str().filter(|message| !message.is_empty());
        return Err(message
            .map_or_else(|| format!("response.result.status was '{status}', not 'Success'"), str::to_owned));
    }
    match response["convertedObjects"].take() {
        Value::Array(objects) => Ok(objects),
        _ => Ok(Vec::new()),
    }
}

/// Validates a converted object, and restores its metadata but for labels and annotations.
fn restore(old: &Value, mut new: Value, api_version: &str) -> Result<Value, String> {
    if new["apiVersion"] != api_version {
        let got = new["apiVersion"].str();
        return Err(format!("invalid groupVersion (expected {api_version}, received {got})"));
    }
    for (name, old, new) in [
        ("kind", &old["kind"], &new["kind"]),
        ("name", &old["metadata"]["name"], &new["metadata"]["name"]),
        ("namespace", &old["metadata"]["namespace"], &new["metadata"]["namespace"]),
        ("UID", &old["metadata"]["uid"], &new["metadata"]["uid"]),
    ] {
        let (old, new) = (old.str(), new.str());
        if old != new {
            return Err(format!("must have the same {name}: {old} != {new}"));
        }
    }
    let mut metadata = old["metadata"].clone();
    if let Some(fields) = metadata.as_object_mut() {
        for name in ["labels", "annotations"] {
            match new["metadata"][name].take() {
                Value::Null => fields.remove(name),
                changed => {
                    if fields.get(name) != Some(&changed) {
                        check_entries(name, &changed)?;
                    }
                    fields.insert(name.to_owned(), changed)
                }
            };
        }
    }
    new["metadata"] = metadata;
    Ok(new)
}

/// Validates the `labels` or `annotations` that a webhook returned, which are stored without further validation.
fn check_entries(field: &str, entries: &Value) -> Result<(), String> {
    for (key, value) in entries.as_object().ok_or_else(|| format!("metadata.{field} must be an object"))? {
        let errors = match value.as_str() {
            None => vec!["must be a string".to_owned()],
            Some(value) if field == "labels" => [qualified_name(key), label_value(value)].concat(),
            Some(_) => qualified_name(&key.to_lowercase()),
        };
        if let Some(error) = errors.first() {
            return Err(format!("metadata.{field}[{key}]: {error}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhooks_change_no_metadata_but_labels_and_annotations() {
        let old = json!({"apiVersion": "e/v1", "kind": "K", "metadata": {"name": "a", "labels": {"a": "b"}, "generation": 3}});
        let new = json!({"apiVersion": "e/v2", "kind": "K", "metadata": {"name": "a", "annotations": {"c": "d"}, "generation": 9}, "spec": 1});
        let expected = json!({"apiVersion": "e/v2", "kind": "K", "metadata": {"name": "a", "annotations": {"c": "d"}, "generation": 3}, "spec": 1});
        assert_eq!(restore(&old, new.clone(), "e/v2"), Ok(expected));
        assert_eq!(
            restore(&old, new, "e/v3").unwrap_err(),
            "invalid groupVersion (expected e/v3, received e/v2)"
        );
        let renamed = json!({"apiVersion": "e/v2", "kind": "K", "metadata": {"name": "b"}});
        assert_eq!(restore(&old, renamed, "e/v2").unwrap_err(), "must have the same name: a != b");
        for labels in [json!("a"), json!({"a": 1}), json!({"a": "b c"}), json!({"a b": "c"})] {
            let new = json!({"apiVersion": "e/v2", "kind": "K", "metadata": {"name": "a", "labels": labels}});
            assert!(restore(&old, new, "e/v2").unwrap_err().starts_with("metadata.labels"));
        }
    }

    #[test]
    fn responses_are_checked_as_upstream_does() {
        let review = json!({"apiVersion": "apiextensions.k8s.io/v1", "request": {"uid": "u"}});
        for (response, expected) in [
            (json!(null), Err("no response provided")),
            (json!({"uid": "x"}), Err("expected response.uid=\"u\", got \"x\"")),
            (json!({"uid": "u"}), Err("response.result.status was '', not 'Success'")),
            (json!({"uid": "u", "result": {"status": "Failure", "message": "no"}}), Err("no")),
            (
                json!({"uid": "u", "result": {"status": "Success"}, "convertedObjects": [1]}),
                Ok(vec![json!(1)]),
            ),
        ] {
            let reply = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response});
            assert_eq!(converted(reply, &review), expected.map_err(str::to_owned));
        }
    }
}
