//! Validation of PodCertificateRequests and of the `podCertificate` volume source (KEP-4317).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::certificates::validate_signer_name;
use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_subdomain, qualified_name};
use super::public_keys::{self, KeyError};
use super::{conditions, metadata, pem};
use crate::json::JsonExt;
use crate::time;

const KEY_TYPES: &[&str] = &["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"];
/// The condition types, each of which ends a request.
const OUTCOMES: &[&str] = &["Issued", "Denied", "Failed"];
const MAX_UID_LENGTH: usize = 128;
const MAX_STUB_BYTES: usize = 10 * 1024;
const MAX_CHAIN_BYTES: usize = 100 * 1024;
const MIN_LIFETIME_SECONDS: i64 = 60 * 60;
/// The least time between `beginRefreshAt` and either end of the certificate's validity.
const REFRESH_MARGIN_SECONDS: i64 = 10 * 60;

/// Validates a request. The API server also checks `status.notBefore` against its clock, and who signs.
pub(crate) fn validate_request(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let before = errs.len();
    metadata::validate_write(&object, old, dns_subdomain, errs);
    match old {
        None => validate_spec(&object.field("spec"), errs),
        Some(old) if subresource != "status" => object.field("spec").immutable(&old["spec"], errs),
        Some(old) if errs.len() == before => validate_status(&object, &old["status"], errs),
        Some(_) => {}
    }
}

/// Validates a `podCertificate` source, but for its paths.
pub(super) fn validate_projection(source: &FieldCursor, errs: &mut ErrorList) {
    let signer = source.field("signerName");
    validate_signer_name(&signer, errs);
    validate_user_annotations(&source.field("userAnnotations"), errs);
    source.field("keyType").must_be_supported(KEY_TYPES, errs);

    let lifetime = source.field("maxExpirationSeconds");
    let max = max_lifetime_seconds(signer.str());
    if lifetime.is_set() && lifetime.int() < MIN_LIFETIME_SECONDS {
        lifetime
            .invalid(errs, &format!("if provided, maxExpirationSeconds must be >= {MIN_LIFETIME_SECONDS}"));
    }
    if lifetime.int() > max {
        lifetime.invalid(errs, &format!("if provided, maxExpirationSeconds must be <= {max}"));
    }
}

fn max_lifetime_seconds(signer: &str) -> i64 {
    let domain = signer.split('/').next().unwrap_or_default();
    let days = if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { 1 } else { 91 };
    days * 24 * 60 * 60
}

fn validate_user_annotations(annotations: &FieldCursor, errs: &mut ErrorList) {
    let mut size = 0;
    for (key, value) in annotations.entries() {
        size += key.len() + value.len();
        let key = Value::from(key.to_lowercase());
        let key = annotations.with_value(&key);
        key.must_be(qualified_name, errs);
        if qualified_name(key.str()).is_empty() && !key.str().contains('/') {
            key.invalid(errs, "must be a domain-prefixed key (such as \"acme.io/foo\")");
        }
    }
    if size > metadata::MAX_ANNOTATION_BYTES {
        annotations.too_long(errs, metadata::MAX_ANNOTATION_BYTES);
    }
}

fn validate_spec(spec: &FieldCursor, errs: &mut ErrorList) {
    let signer = spec.field("signerName");
    validate_signer_name(&signer, errs);
    validate_user_annotations(&spec.field("unverifiedUserAnnotations"), errs);
    for (name, uid) in
        [("podName", "podUID"), ("serviceAccountName", "serviceAccountUID"), ("nodeName", "nodeUID")]
    {
        spec.field(name).or_empty().may_be(dns_subdomain, errs);
        if spec.field(uid).is_empty() {
            spec.field(uid).invalid(errs, "must not be empty");
        }
        spec.field(uid).max_length(MAX_UID_LENGTH, errs);
    }

    let lifetime = spec.field("maxExpirationSeconds");
    let max = max_lifetime_seconds(signer.str());
    if !(MIN_LIFETIME_SECONDS..=max).contains(&lifetime.int()) {
        lifetime.invalid(errs, &format!("must be in the range [{MIN_LIFETIME_SECONDS}, {max}]"));
    }

    let stub = spec.field("stubPKCS10Request");
    if stub.is_empty() {
        spec.invalid_as(
            errs,
            "",
            "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set",
        );
    } else {
        validate_stub(&stub, errs);
    }
}

fn validate_stub(stub: &FieldCursor, errs: &mut ErrorList) {
    let bytes = STANDARD.decode(stub.str()).unwrap_or_default();
    if bytes.len() > MAX_STUB_BYTES {
        stub.too_long(errs, MAX_STUB_BYTES);
        return;
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(&bytes) else {
        stub.invalid_as(errs, "", "must be a valid PKCS#10 CSR");
        return;
    };

    match public_keys::check_request(&request) {
        Ok(()) => {}
        Err(KeyError::UnknownType) => {
            stub.invalid_as(errs, "", "unknown public key type; supported types are Ed25519, ECDSA, and RSA");
        }
        Err(KeyError::UnsupportedCurve) => {
            stub.invalid_as(errs, "", "elliptic public keys must use curve P256, P384, or P521");
        }
        Err(KeyError::UnsupportedSize(bits)) => {
            stub.invalid_as(
                errs,
                &format!("\"{bits}-bit modulus\""),
                "RSA keys must have modulus size 3072 or 4096",
            );
        }
        Err(KeyError::InvalidSignature) => stub.invalid_as(errs, "", "invalid signature"),
    }
}

/// A status changes once: from empty to issued, denied or failed.
fn validate_status(object: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let status = object.field("status");
    let conditions = status.field("conditions");
    let before = errs.len();
    validate_outcomes(&conditions, errs);
    if errs.len() > before {
        return;
    }

    let mut require = |expected: &Value, msg| {
        if !status.is_same_as(expected) {
            status.invalid_as(errs, "", msg);
        }
    };
    match conditions.value[0]["type"].as_str() {
        _ if !old["conditions"].items().is_empty() => {
            require(old, "immutable after PodCertificateRequest is issued, denied, or failed");
        }
        None => {
            require(old, r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#)
        }
        Some("Issued") => validate_issued(&object.field("spec"), &status, errs),
        Some(_) => require(
            &json!({"conditions": conditions.value}),
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
        ),
    }
}

fn validate_outcomes(conditions: &FieldCursor, errs: &mut ErrorList) {
    let mut outcomes = 0;
    for (index, condition) in conditions.value.items().iter().enumerate() {
        // Upstream's path has a dot before the index.
        let index = format!("[{index}]");
        let condition = conditions.as_field(&index).with_value(condition);
        let kind = condition.field("type");
        if !OUTCOMES.contains(&kind.str()) {
            kind.not_supported(errs, OUTCOMES);
            continue;
        }

        outcomes += 1;
        if outcomes > 1 {
            kind.invalid(
                errs,
                r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#,
            );
        }
        condition.field("status").must_be_supported(&["True"], errs);
    }
    conditions::validate(conditions, errs);
}

fn validate_issued(spec: &FieldCursor, status: &FieldCursor, errs: &mut ErrorList) {
    const ONLY_CERTIFICATES: &str =
        "issued certificate chain must consist entirely of CERTIFICATE PEM blocks";
    let chain = status.field("certificateChain");
    if chain.len() > MAX_CHAIN_BYTES {
        return chain.too_long(errs, MAX_CHAIN_BYTES);
    }
    let blocks = pem::decode_blocks_with_headers(chain.str().as_bytes());
    let Some((leaf, intermediates)) = blocks.split_first() else {
        return chain.invalid(errs, "issued certificate chain must contain at least one certificate");
    };
    if leaf.kind != "CERTIFICATE" {
        return chain.invalid(errs, ONLY_CERTIFICATES);
    }
    let Ok(([], leaf)) = X509Certificate::from_der(&leaf.bytes) else {
        return chain.invalid(errs, "leaf certificate does not parse as valid X.509");
    };

    let before = errs.len();
    validate_names(&chain, &leaf, errs);
    let stub = STANDARD.decode(spec.field("stubPKCS10Request").str()).unwrap_or_default();
    let has_requested_key = X509CertificationRequest::from_der(&stub).is_ok_and(|(_, request)| {
        public_keys::is_same_key(&request.certification_request_info.subject_pki, leaf.public_key())
    });
    if !has_requested_key {
        return chain.invalid(errs, "leaf certificate was not issued to the requested public key");
    }

    for field in ["notBefore", "notAfter"] {
        status
            .field(field)
            .required_if_unset(errs, "must be present and consistent with the issued certificate");
    }
    status
        .field("beginRefreshAt")
        .required_if_unset(errs, "must be present and in the range [notbefore+10min, notafter-10min]");
    if errs.len() == before {
        validate_times(status, &leaf, spec.field("maxExpirationSeconds").int(), errs);
    }

    for block in intermediates {
        match X509Certificate::from_der(&block.bytes) {
            _ if errs.len() > before => return,
            _ if block.kind != "CERTIFICATE" => chain.invalid(errs, ONLY_CERTIFICATES),
            Ok(([], _)) => {}
            _ => chain.invalid(errs, "intermediate certificate does not parse as valid X.509"),
        }
    }
}

fn validate_names(chain: &FieldCursor, leaf: &X509Certificate<'_>, errs: &mut ErrorList) {
    let extension = leaf.subject_alternative_name().ok().flatten();
    for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
        let mut reject = |name: &str, msg| chain.with_value(&name.into()).invalid(errs, msg);
        match *name {
            GeneralName::DNSName("") => reject("", "leaf certificate should not contain empty DNSName"),
            GeneralName::DNSName(name) => {
                if name.contains("..") {
                    reject(name, "leaf certificate's DNSName should not contain '..'");
                }
                if name.starts_with('.') || name.ends_with('.') {
                    reject(name, "leaf certificate's DNSName should not start or end with '.'");
                }
            }
            GeneralName::RFC822Name(address) if !is_email_address(address) => {
                reject(address, "leaf certificate should not contain invalid EmailAddress");
            }
            _ => {}
        }
    }
}

/// Whether the text is a `dot-atom@dot-atom` of RFC 5322.
fn is_email_address(text: &str) -> bool {
    let is_atom = |atom: &str| {
        !atom.is_empty() && atom.chars().all(|ch| ch.is_ascii_graphic() && !r#"()<>[]:;@\,""#.contains(ch))
    };
    text.split_once('@').is_some_and(|(local, domain)| local.split('.').chain(domain.split('.')).all(is_atom))
}

/// Reports the first time in the status that does not fit the certificate.
fn validate_times(status: &FieldCursor, leaf: &X509Certificate<'_>, max_lifetime: i64, errs: &mut ErrorList) {
    let [not_before, not_after, refresh, chain] =
        ["notBefore", "notAfter", "beginRefreshAt", "certificateChain"].map(|field| status.field(field));
    let seconds = |field: &FieldCursor| time::seconds(field.str()).unwrap_or_default();
    let start = leaf.validity().not_before.timestamp();
    let end = leaf.validity().not_after.timestamp();
    // Upstream shows the lifetime as a Go duration, in nanoseconds.
    let lifetime = format!("{}", i128::from(end - start) * 1_000_000_000);

    if seconds(&not_before) != start {
        not_before.invalid(errs, "must be set to the NotBefore time encoded in the leaf certificate");
    } else if seconds(&not_after) != end {
        not_after.invalid(errs, "must be set to the NotAfter time encoded in the leaf certificate");
    } else if end - start < MIN_LIFETIME_SECONDS {
        chain.invalid_as(errs, &lifetime, "leaf certificate lifetime must be >= 1 hour");
    } else if end - start > max_lifetime {
        let msg = format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({max_lifetime})");
        chain.invalid_as(errs, &lifetime, &msg);
    } else if seconds(&refresh) < start + REFRESH_MARGIN_SECONDS {
        refresh.invalid(errs, "must be at least 10 minutes after status.notBefore");
    } else if seconds(&refresh) > end - REFRESH_MARGIN_SECONDS {
        refresh.invalid(errs, "must be at least 10 minutes before status.notAfter");
    }
}
