//! Checks PEM certificates, certificate requests and private keys, with the messages of Go's `crypto` packages.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::der_parser::ber::BerObject;
use x509_parser::der_parser::parse_der;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

pub(super) struct Block {
    pub(super) kind: String,
    pub(super) bytes: Vec<u8>,
    /// Whether `Name: value` lines precede the data.
    pub(super) has_headers: bool,
}

/// Decodes the non-empty blocks of PEM data that have no headers.
pub(super) fn decode_blocks(text: &[u8]) -> Vec<Block> {
    let mut blocks = decode_blocks_with_headers(text);
    blocks.retain(|block| !block.bytes.is_empty() && !block.has_headers);
    blocks
}

/// Decodes all blocks of PEM data.
pub(super) fn decode_blocks_with_headers(text: &[u8]) -> Vec<Block> {
    let text = String::from_utf8_lossy(text);
    let mut found = Vec::new();
    let mut rest = &*text;
    while let Some((_, after_begin)) = rest.split_once("-----BEGIN ") {
        let Some((kind, body)) = after_begin.split_once("-----") else { break };
        let end = format!("-----END {kind}-----");
        let Some((body, after)) = body.split_once(&end) else { break };
        let data = body.lines().skip_while(|line| line.trim().is_empty() || line.contains(':'));
        if let Ok(bytes) = STANDARD.decode(data.flat_map(str::split_whitespace).collect::<String>()) {
            found.push(Block { kind: kind.to_owned(), bytes, has_headers: body.contains(':') });
        }
        rest = after;
    }
    found
}

/// client-go's error for a CA bundle in base64; `None` if it is empty or has a certificate.
pub fn ca_bundle_error(bundle: &str) -> Option<&'static str> {
    let blocks = decode_blocks(&STANDARD.decode(bundle).unwrap_or_default());
    let is_certificate =
        |block: &Block| block.kind == "CERTIFICATE" && X509Certificate::from_der(&block.bytes).is_ok();
    match () {
        () if bundle.is_empty() || blocks.iter().any(is_certificate) => None,
        () if blocks.is_empty() => {
            Some("unable to load root certificates: unable to parse bytes as PEM block")
        }
        () => Some("unable to load root certificates: no valid certificate authority data seen"),
    }
}

/// The error of a PKCS #10 certificate request; `None` if it is well-formed and correctly signed.
pub(super) fn csr_error(text: &[u8]) -> Option<&'static str> {
    let blocks = decode_blocks(text);
    let Some(request) = blocks.first().filter(|block| block.kind == "CERTIFICATE REQUEST") else {
        return Some("PEM block type must be CERTIFICATE REQUEST");
    };
    let Ok((_, request)) = X509CertificationRequest::from_der(&request.bytes) else {
        return Some("asn1: syntax error: data truncated");
    };
    if request.verify_signature().is_ok() {
        return None;
    }
    Some(match request.certification_request_info.subject_pki.parsed() {
        Ok(PublicKey::RSA(_)) => "crypto/rsa: verification error",
        Ok(PublicKey::EC(_)) => "x509: ECDSA verification failure",
        _ => "x509: Ed25519 verification failure",
    })
}

/// The error of Go's `tls.X509KeyPair` for a certificate and key; `None` if they match.
pub(super) fn key_pair_error(certificates: &[u8], key: &[u8]) -> Option<String> {
    let (certificates, keys) = (decode_blocks(certificates), decode_blocks(key));
    let kinds = |blocks: &[Block]| blocks.iter().map(|block| block.kind.clone()).collect::<Vec<_>>();
    let Some(certificate) = certificates.iter().find(|block| block.kind == "CERTIFICATE") else {
        return Some(match &kinds(&certificates)[..] {
            [] => "tls: failed to find any PEM data in certificate input".to_owned(),
            [only] if only.ends_with("PRIVATE KEY") => "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have been switched".to_owned(),
            others => format!(
                "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following types: [{}]",
                others.join(" ")
            ),
        });
    };
    let Some(key) = keys.iter().find(|block| block.kind.ends_with("PRIVATE KEY")) else {
        return Some(match &kinds(&keys)[..] {
            [] => "tls: failed to find any PEM data in key input".to_owned(),
            [only] if only == "CERTIFICATE" => {
                "tls: found a certificate rather than a key in the PEM for the private key".to_owned()
            }
            others => format!(
                "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of the following types: [{}]",
                others.join(" ")
            ),
        });
    };
    let Ok((_, certificate)) = X509Certificate::from_der(&certificate.bytes) else {
        return Some("x509: malformed certificate".to_owned());
    };
    let Some(private) = PrivateKey::read(&key.bytes, false) else {
        return Some("tls: failed to parse private key".to_owned());
    };
    let matches = match (certificate.public_key().parsed(), private) {
        (Ok(PublicKey::RSA(public)), PrivateKey::Rsa(modulus)) => {
            trim_zeros(public.modulus) == trim_zeros(&modulus)
        }
        (Ok(PublicKey::EC(public)), PrivateKey::Curve(point)) => {
            point.is_none_or(|point| point == public.data())
        }
        (Ok(PublicKey::Unknown(_)), PrivateKey::Other) => true,
        _ => return Some("tls: private key type does not match public key type".to_owned()),
    };
    (!matches).then(|| "tls: private key does not match public key".to_owned())
}

/// Strips a big-endian integer's leading zeros.
fn trim_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// The public part of a private key, where it contains one.
enum PrivateKey {
    Rsa(Vec<u8>),
    Curve(Option<Vec<u8>>),
    Other,
}

impl PrivateKey {
    /// Parses a DER private key. `is_wrapped` means that it is inside PKCS #8, which does not nest.
    fn read(bytes: &[u8], is_wrapped: bool) -> Option<Self> {
        let (_, key) = parse_der(bytes).ok()?;
        let parts = key.as_sequence().ok()?;
        match parts.as_slice() {
            // PKCS #8: version, algorithm, key.
            [_, algorithm, inner, ..] if algorithm.as_sequence().is_ok() => {
                let inner = inner.as_slice().ok().filter(|_| !is_wrapped)?;
                Some(Self::read(inner, true).unwrap_or(Self::Other))
            }
            // PKCS #1: version, modulus, exponents, primes.
            [_, modulus, _, _, _, _, ..] => Some(Self::Rsa(modulus.as_slice().ok()?.to_vec())),
            // SEC 1: version, key, perhaps the curve and the public key.
            [_, _, rest @ ..] => Some(Self::Curve(rest.iter().find_map(ec_point))),
            _ => None,
        }
    }
}

fn ec_point(part: &BerObject<'_>) -> Option<Vec<u8>> {
    let (_, inner) = parse_der(part.as_slice().ok()?).ok()?;
    Some(inner.as_bitstring().ok()?.data.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_checked_as_go_does() {
        let pem = |kind: &str| format!("-----BEGIN {kind}-----\nYQ==\n-----END {kind}-----\n");
        let (certificate, key) = (pem("CERTIFICATE"), pem("EC PRIVATE KEY"));
        for (first, second, error) in [
            ("", "", "tls: failed to find any PEM data in certificate input"),
            (&*certificate, "", "tls: failed to find any PEM data in key input"),
            (
                &certificate,
                &certificate,
                "tls: found a certificate rather than a key in the PEM for the private key",
            ),
            (&certificate, &key, "x509: malformed certificate"),
        ] {
            assert_eq!(key_pair_error(first.as_bytes(), second.as_bytes()).as_deref(), Some(error));
        }
    }

    #[test]
    fn nested_pkcs8_is_unwrapped_once() {
        let header =
            |tag: u8, length: usize| [&[tag, 0x83], &length.to_be_bytes()[size_of::<usize>() - 3..]].concat();
        // Each level is PKCS #8: a version, an algorithm, and the next level as the key.
        let level =
            |inside: usize| [header(0x30, inside + 10), vec![2, 1, 0, 0x30, 0], header(4, inside)].concat();
        let key: Vec<u8> = (0..30_000).rev().flat_map(|levels| level(15 * levels)).collect();
        assert!(matches!(super::PrivateKey::read(&key, false), Some(super::PrivateKey::Other)));
    }
}
