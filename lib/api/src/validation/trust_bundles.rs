//! Validation of ClusterTrustBundles and their projection into pods (KEP-3257).

use std::collections::BTreeMap;

use serde_json::Value;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::certificates::validate_signer_name;
use super::field::{ErrorList, FieldCursor};
use super::formats::dns_subdomain;
use super::{metadata, pem};

const MAX_BUNDLE_BYTES: usize = 1024 * 1024;
const OMITTED: &str = "\"<value omitted>\"";

pub(crate) fn validate_bundle(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let signer = object.field("spec.signerName");
    let bundle = object.field("spec.trustBundle");

    metadata::validate_generic(&object, |name| name_errors(signer.str(), name), errs);
    metadata::validate_kube_finalizers(&object.field("metadata"), errs);
    if !signer.is_empty() {
        validate_signer_name(&signer, errs);
    }
    // A stored bundle stays valid, even if a later parser rejects it.
    if old.is_none_or(|old| old["spec"]["trustBundle"] != *bundle.value) {
        validate_anchors(&bundle, errs);
    }

    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
        signer.immutable(&old["spec"]["signerName"], errs);
    }
}

/// Validates a `clusterTrustBundle` source, but for its path.
pub(super) fn validate_projection(source: &FieldCursor, errs: &mut ErrorList) {
    let [name, signer, selector] = ["name", "signerName", "labelSelector"].map(|field| source.field(field));
    match (name.is_set(), signer.is_set()) {
        (true, true) => source.invalid(errs, "only one of name and signerName may be used"),
        (true, false) => {
            name.required_if_empty(errs, "must be a valid object name");
            let signer = name.str().rsplit_once(':').map(|(prefix, _)| prefix.replace(':', "/"));
            for msg in name_errors(&signer.unwrap_or_default(), name.str()) {
                name.invalid(errs, &format!("not a valid clustertrustbundlename: {msg}"));
            }
            if selector.is_set() {
                selector.invalid(errs, "labelSelector must be unset if name is specified");
            }
        }
        (false, true) => {
            signer.required_if_empty(errs, "must be a valid signer name");
            validate_signer_name(&signer, errs);
            metadata::validate_selector(&selector, errs);
        }
        (false, false) => source.required(errs, "either name or signerName must be specified"),
    }
}

/// A signer's bundles are named after it, so that its permission to attest covers their names too.
fn name_errors(signer: &str, name: &str) -> Vec<String> {
    if signer.is_empty() {
        return match name.contains(':') {
            true => vec!["ClusterTrustBundle without signer name must not have \":\" in its name".to_owned()],
            false => dns_subdomain(name),
        };
    }

    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        Some(rest) => dns_subdomain(rest),
        None => {
            vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")]
        }
    }
}

/// Requires one or more CA certificates, each once.
fn validate_anchors(bundle: &FieldCursor, errs: &mut ErrorList) {
    if bundle.len() > MAX_BUNDLE_BYTES {
        bundle.too_long(errs, MAX_BUNDLE_BYTES);
        return;
    }

    let blocks = pem::decode_blocks_with_headers(bundle.str().as_bytes());
    let before = errs.len();
    let mut positions = BTreeMap::<_, Vec<_>>::new();
    for (index, block) in blocks.iter().enumerate() {
        match anchor_error(block) {
            Some(error) => bundle.invalid_as(errs, OMITTED, &format!("entry {index} {error}")),
            None => positions.entry(&block.bytes).or_default().push(index.to_string()),
        }
    }
    if errs.len() > before {
        return;
    }

    if positions.is_empty() {
        bundle.invalid_as(errs, OMITTED, "at least one trust anchor must be provided");
    }
    for indexes in positions.values().filter(|indexes| indexes.len() > 1) {
        bundle.invalid_as(
            errs,
            OMITTED,
            &format!("duplicate trust anchor (indices [{}])", indexes.join(" ")),
        );
    }
}

fn anchor_error(block: &pem::Block) -> Option<String> {
    if block.kind != "CERTIFICATE" {
        return Some(format!("has bad block type: {}", block.kind));
    }
    let error = match X509Certificate::from_der(&block.bytes) {
        _ if block.has_headers => "has PEM block headers",
        Ok(([], certificate)) if certificate.is_ca() => return None,
        Ok(([], _)) => "does not have the CA bit set",
        _ => "does not parse as X.509",
    };
    Some(error.to_owned())
}
