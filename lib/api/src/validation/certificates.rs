//! Validation of CertificateSigningRequests.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain};
use super::metadata;
use super::pem;
use crate::json::JsonExt;

const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];
const MIN_EXPIRATION_SECONDS: i64 = 600;
const SIGNER_FORMAT: &str = "must be a fully qualified domain and path of the form 'example.com/signer-name'";

pub(crate) fn validate_csr(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let (spec, status) = (object.field("spec"), object.field("status"));
    metadata::validate(&object, |_| Vec::new(), errs);
    let request = spec.field("request");
    if let Some(msg) = pem::csr_error(&STANDARD.decode(request.str()).unwrap_or_default()) {
        // An empty request is usually an absent one, which Go formats as null.
        let bad_value = if request.is_empty() { "null".to_owned() } else { request.formatted() };
        request.invalid_as(errs, &bad_value, msg);
    }
    let before = old.map_or(&Value::Null, |old| &old["spec"]);
    validate_usages(&spec.field("usages"), &before["usages"], errs);
    let signer = spec.field("signerName");
    if signer.str() == "kubernetes.io/legacy-unknown" && before["signerName"] != *signer.value {
        signer.invalid(errs, "the legacy signerName is not allowed via this API version");
    } else {
        validate_signer_name(&signer, errs);
    }
    let expiration = spec.field("expirationSeconds");
    if expiration.is_set() && expiration.int() < MIN_EXPIRATION_SECONDS {
        expiration.invalid(errs, "may not specify a duration less than 600 seconds (10 minutes)");
    }
    validate_conditions(&status.field("conditions"), errs);
    let certificate = status.field("certificate");
    let issued = old.map_or(&Value::Null, |old| &old["status"]["certificate"]);
    if certificate.value != issued && !certificate.is_empty() {
        let bad_value = Value::from("<certificate data>");
        let text = STANDARD.decode(certificate.str()).unwrap_or_default();
        let all = pem::decode_blocks(&text);
        if let Some(other) = all.iter().find(|block| block.kind != "CERTIFICATE") {
            let msg = format!("only CERTIFICATE PEM blocks are allowed, found {:?}", other.kind);
            certificate.with_value(&bad_value).invalid(errs, &msg);
        } else if all.is_empty() {
            certificate
                .with_value(&bad_value)
                .invalid(errs, "must contain at least one CERTIFICATE PEM block");
        }
    }
    if let Some(old) = old {
        validate_update(subresource, &object, old, errs);
        metadata::validate_update(&object, old, errs);
    }
}

fn validate_usages(usages: &FieldCursor, before: &Value, errs: &mut ErrorList) {
    usages.must_be_set(errs);
    if usages.value == before {
        return;
    }
    for usage in usages.items().filter(|usage| !USAGES.contains(&usage.str())) {
        usage.not_supported(errs, USAGES);
    }
    for (usage, _) in usages.items_with_repeats().filter(|(_, is_repeat)| *is_repeat) {
        usage.duplicate(errs);
    }
}

pub(super) fn validate_signer_name(cursor: &FieldCursor, errs: &mut ErrorList) {
    if !cursor.must_be_set(errs) {
        return;
    }
    let parts: Vec<_> = cursor.str().split('/').collect();
    let [domain, path] = parts[..] else {
        cursor.invalid(errs, SIGNER_FORMAT);
        return;
    };
    for (part, format) in [(domain, dns_label as fn(&str) -> Vec<String>), (path, dns_subdomain)] {
        let bad_value = Value::from(part);
        let msgs = part.split('.').find(|label| !format(label).is_empty());
        for msg in msgs.into_iter().flat_map(format) {
            let msg = format!("validating label {:?}: {msg}", msgs.unwrap_or_default());
            cursor.with_value(&bad_value).invalid(errs, &msg);
        }
        if part == domain && !domain.contains('.') {
            let msg = "should be a domain with at least two segments separated by dots";
            cursor.with_value(&bad_value).invalid(errs, msg);
        }
    }
}

fn validate_conditions(conditions: &FieldCursor, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for condition in conditions.items() {
        let (kind, status) = (condition.field("type"), condition.field("status"));
        kind.must_be_set(errs);
        let is_final = matches!(kind.str(), "Approved" | "Denied" | "Failed");
        status.must_be_one_of(if is_final { &["True"] } else { &["False", "True", "Unknown"] }, errs);
        let opposite = match kind.str() {
            "Approved" => "Denied",
            "Denied" => "Approved",
            _ => "",
        };
        if !opposite.is_empty() && seen.contains(&opposite) {
            conditions
                .with_value(kind.value)
                .invalid(errs, "Approved and Denied conditions are mutually exclusive");
        }
        kind.must_be_unique(&mut seen, errs);
    }
}

/// Validates an update. Approvals and certificates can only be set through their subresources.
fn validate_update(subresource: &str, object: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let of = |object: &Value, kind: &str| -> Vec<Value> {
        let conditions = object["status"]["conditions"].items().iter();
        conditions.filter(|condition| condition["type"] == kind).cloned().collect()
    };
    let conditions = object.field("status.conditions");
    for kind in ["Approved", "Denied", "Failed"] {
        if of(object.value, kind).len() < of(old, kind).len() {
            conditions.forbidden(errs, &format!("updates may not remove a condition of type {kind:?}"));
        }
    }
    for kind in ["Approved", "Denied"].iter().filter(|_| subresource != "approval") {
        let (now, before) = (of(object.value, kind), of(old, kind));
        if now.len() > before.len() {
            conditions.forbidden(errs, &format!("updates may not add a condition of type {kind:?}"));
        } else if now.len() == before.len() && now != before {
            let pairs = now.iter().zip(&before);
            let difference: String =
                pairs.map(|(now, before)| conditions.item(0).with_value(now).diff(before)).collect();
            let msg = format!("updates may not modify a condition of type {kind:?}\n{difference}");
            conditions.forbidden(errs, &msg);
        }
    }
    let (certificate, before) = (object.field("status.certificate"), &old["status"]["certificate"]);
    if certificate.value != before {
        if subresource != "status" {
            certificate.forbidden(errs, "updates may not set certificate content");
        } else if !before.is_null() {
            certificate.forbidden(errs, "updates may not modify existing certificate content");
        }
    }
}
