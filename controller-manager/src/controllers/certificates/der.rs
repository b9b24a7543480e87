//! Replaces a field of a signed X.509 structure. rcgen keeps one subject attribute of each type, whereas a
//! Kubernetes user has an `O` for each group, so a certificate gets its subject this way.

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::SigningKey;

/// The elements of a SEQUENCE, each in DER.
pub(super) fn fields(der: &[u8]) -> anyhow::Result<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der()))
        .map_err(anyhow::Error::msg)
}

/// The certificate or request with one field of its body replaced, signed again by the key that signed it.
pub(super) fn with_field(
    signed: &[u8],
    position: usize,
    value: Vec<u8>,
    key: &impl SigningKey,
) -> anyhow::Result<Vec<u8>> {
    let [body, algorithm, _] = <[_; 3]>::try_from(fields(signed)?).ok().context("not a signed structure")?;
    let mut body = fields(&body)?;
    *body.get_mut(position).context("the signed structure has too few fields")? = value;
    let body = sequence(&body);
    let signature = key.sign(&body)?;
    let signature = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
    Ok(sequence(&[body, algorithm, signature]))
}

/// The PEM form (RFC 7468).
pub(super) fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<_> = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

fn sequence(fields: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|writer| fields.iter().for_each(|field| writer.next().write_der(field)))
    })
}
