//! Validation of ConfigMaps, Secrets, ServiceAccounts and Namespaces.

use base64::Engine;
use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{config_key, dns_label, dns_subdomain, qualified_name};
use super::metadata;
use super::pem::key_pair_error;
use crate::decode::syntax_error;
use crate::json::JsonExt;

const MAX_DATA_BYTES: usize = 1024 * 1024;
const IMMUTABLE: &str = "field is immutable when `immutable` is set";

fn decode_base64(value: &Value) -> Vec<u8> {
    base64::engine::general_purpose::STANDARD.decode(value.str()).unwrap_or_default()
}

/// Warns if the certificate and key of a TLS Secret do not match.
pub(crate) fn tls_secret_warnings(new: &Value, _: Option<&Value>) -> Vec<String> {
    let part = |name: &str| decode_base64(&new["data"][name]);
    let is_pair = new["type"] == "kubernetes.io/tls";
    is_pair.then(|| key_pair_error(&part("tls.crt"), &part("tls.key"))).flatten().into_iter().collect()
}

/// Forbids changes to `fields` of an object with `immutable: true`.
fn validate_immutable(object: &FieldCursor, old: &Value, fields: &[&str], errs: &mut ErrorList) {
    if old["immutable"] != true {
        return;
    }
    if !object.field("immutable").is_true() {
        object.field("immutable").forbidden(errs, IMMUTABLE);
    }
    for field in fields.iter().filter(|field| !object.field(field).is_same_as(&old[**field])) {
        object.field(field).forbidden(errs, IMMUTABLE);
    }
}

pub(crate) fn validate_config_map(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
        validate_immutable(&object, old, &["data", "binaryData"], errs);
    }
    metadata::validate(&object, dns_subdomain, errs);
    let (data, binary) = (object.field("data"), object.field("binaryData"));
    let mut size = 0;
    for (key, cursor) in data.entries() {
        cursor.with_value(&key.into()).may_be(config_key, errs);
        if binary.key(key).is_set() {
            cursor.with_value(&key.into()).invalid(errs, "duplicate of key present in binaryData");
        }
        size += cursor.len();
    }
    for (key, cursor) in binary.entries() {
        cursor.with_value(&key.into()).may_be(config_key, errs);
        size += decode_base64(cursor.value).len();
    }
    if size > MAX_DATA_BYTES {
        object.key("").too_long(errs, MAX_DATA_BYTES);
    }
}

pub(crate) fn validate_secret(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
        object.field("type").immutable(&old["type"], errs);
        validate_immutable(&object, old, &["data"], errs);
    }
    metadata::validate(&object, dns_subdomain, errs);
    let data = object.field("data");
    let mut size = 0;
    for (key, cursor) in data.entries() {
        cursor.with_value(&key.into()).may_be(config_key, errs);
        size += decode_base64(cursor.value).len();
    }
    if size > MAX_DATA_BYTES {
        data.too_long(errs, MAX_DATA_BYTES);
    }
    validate_secret_type(&object, &data, errs);
}

/// Requires the keys of each well-known Secret type.
fn validate_secret_type(object: &FieldCursor, data: &FieldCursor, errs: &mut ErrorList) {
    let require = |key: &str, errs: &mut ErrorList| {
        data.key(key).required_if_unset(errs, "");
    };
    match object.field("type").str() {
        "kubernetes.io/service-account-token" => {
            let annotations = object.field("metadata.annotations");
            let name = annotations.key("kubernetes.io/service-account.name");
            name.must_be_set(errs);
        }
        "kubernetes.io/dockercfg" => validate_json_key(&data.key(".dockercfg"), errs),
        "kubernetes.io/dockerconfigjson" => validate_json_key(&data.key(".dockerconfigjson"), errs),
        "kubernetes.io/basic-auth" if !data.key("username").is_set() && !data.key("password").is_set() => {
            require("username", errs);
            require("password", errs);
        }
        "kubernetes.io/ssh-auth" => {
            data.key("ssh-privatekey").must_be_set(errs);
        }
        "kubernetes.io/tls" => {
            require("tls.crt", errs);
            require("tls.key", errs);
        }
        _ => {}
    }
}

/// Requires a Secret key whose value is a JSON object.
fn validate_json_key(cursor: &FieldCursor, errs: &mut ErrorList) {
    if !cursor.is_set() {
        cursor.required(errs, "");
        return;
    }
    let text = decode_base64(cursor.value);
    let kind = || match serde_json::from_slice(&text) {
        Ok(Value::Array(_)) => Some("array"),
        Ok(Value::String(_)) => Some("string"),
        Ok(Value::Bool(_)) => Some("bool"),
        Ok(Value::Number(_)) => Some("number"),
        _ => None,
    };
    let mismatch = || {
        Some(format!("json: cannot unmarshal {} into Go value of type map[string]interface {{}}", kind()?))
    };
    if let Some(msg) = syntax_error(&text).or_else(mismatch) {
        cursor.with_value(&"<secret contents redacted>".into()).invalid(errs, &msg);
    }
}

pub(crate) fn validate_service_account(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
    }
    metadata::validate(&object, dns_subdomain, errs);
}

pub(crate) fn validate_namespace(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if subresource.is_empty() {
        metadata::validate(&object, dns_label, errs);
        for name in object.field("spec.finalizers").value.items() {
            validate_finalizer(&object.field("spec.finalizers").with_value(name), errs);
        }
    }
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
    }
    match subresource {
        "finalize" => {
            object.field("spec.finalizers").items().for_each(|name| validate_finalizer(&name, errs))
        }
        "status" => {
            let phase = object.field_as("status.phase", "status.Phase");
            let (expected, when) = if object.field("metadata.deletionTimestamp").is_set() {
                ("Terminating", "is not empty")
            } else {
                ("Active", "is empty")
            };
            if phase.str() != expected {
                phase.invalid(errs, &format!("may only be '{expected}' if `deletionTimestamp` {when}"));
            }
        }
        _ => {}
    }
}

fn validate_finalizer(name: &FieldCursor, errs: &mut ErrorList) {
    name.may_be(qualified_name, errs);
    metadata::validate_kube_finalizer(name, errs);
}
