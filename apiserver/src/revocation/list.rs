//! The entries of `--client-revocation-list`, and which certificates they cover.

use std::collections::HashMap;

use base16ct::HexDisplay;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tracing::error;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The version of an entry's format.
const VERSION: u64 = 1;
/// Seconds by which wladm backdates `notBefore`.
const WLADM_BACKDATE: i64 = 24 * 3600;
/// Seconds by which the CSR signer backdates a certificate that is valid for at least [`CSR_MIN_VALIDITY`].
const CSR_BACKDATE: i64 = 5 * 60;
const CSR_MIN_VALIDITY: i64 = 10 * 60;

/// Entries by user, so that the certificates of other users are never parsed.
#[derive(Default)]
pub(crate) struct RevocationList(HashMap<String, Vec<Entry>>);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    version: u64,
    user: String,
    /// Without `public_key`, the entry covers the user's certificates that were issued up to this second.
    time: Timestamp,
    /// The SHA-256 of a SubjectPublicKeyInfo, in hexadecimal.
    public_key: Option<String>,
}

impl RevocationList {
    /// Reads one entry from each value. An invalid one is logged and skipped: rejecting all clients would leave nobody
    /// to repair it.
    pub(crate) fn parse(secret: &Secret) -> Self {
        let mut list = Self::default();
        for (key, value) in secret.data.iter().flatten() {
            match serde_json::from_slice::<Entry>(&value.0) {
                Ok(entry) if entry.version == VERSION => {
                    list.0.entry(entry.user.clone()).or_default().push(entry)
                }
                _ => error!(
                    key,
                    "ignoring a revocation list entry that is malformed or has an unknown version"
                ),
            }
        }
        list
    }

    pub(super) fn has_user(&self, user: &str) -> bool {
        self.0.contains_key(user)
    }

    /// Whether a DER certificate is revoked.
    pub(super) fn contains(&self, leaf: &[u8]) -> bool {
        let Ok((_, certificate)) = X509Certificate::from_der(leaf) else { return true };
        let user = certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
        let Some(entries) = user.and_then(|user| self.0.get(user)) else { return false };
        let own_key = format!("{:x}", HexDisplay(&Sha256::digest(certificate.public_key().raw)));
        entries.iter().any(|entry| match &entry.public_key {
            Some(key) => key.eq_ignore_ascii_case(&own_key),
            None => issued_at(&certificate) <= entry.time.as_second(),
        })
    }
}

/// The second in which a certificate was signed. X.509 has only `notBefore`, which signers backdate. Windlass's two
/// signers use serial numbers of exactly 127 bits, and only the CSR signer adds basic constraints. Any other
/// certificate counts from its `notBefore`, which errs towards revoked.
fn issued_at(certificate: &X509Certificate<'_>) -> i64 {
    let (serial, validity) = (certificate.raw_serial(), certificate.validity());
    let (start, end) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    let is_ours = serial.len() == 16 && serial[0] >> 6 == 1;
    match certificate.basic_constraints() {
        Ok(None) if is_ours && end - start >= WLADM_BACKDATE => start + WLADM_BACKDATE,
        Ok(Some(_)) if is_ours && end - start >= CSR_MIN_VALIDITY => start + CSR_BACKDATE,
        _ => start,
    }
}
