//! PEM as projected files hold it (RFC 7468): no headers, no text between blocks, and lines of 64 characters.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The bytes that one line encodes.
const LINE_BYTES: usize = 48;

/// One block, whose label is such as `PRIVATE KEY`.
pub(super) fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(LINE_BYTES).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

pub(super) fn encode_certificates<'a>(certificates: impl IntoIterator<Item = &'a [u8]>) -> String {
    certificates.into_iter().map(|der| encode("CERTIFICATE", der)).collect()
}

/// The certificates of a text, without whatever else it holds.
pub(super) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Result<_, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    certificates.map_err(|error| format!("invalid PEM: {error}"))
}
