//! A client's certificate as nginx's `$ssl_client_s_dn`, `$ssl_client_i_dn` and `$ssl_client_escaped_cert`.

use std::fmt::Write;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::HeaderValue;
use x509_parser::asn1_rs::ToDer;
use x509_parser::prelude::{AttributeTypeAndValue, X509Name};

use super::chain::parse;
use super::name::decode;

/// OpenSSL's short names of the attributes that subjects have.
const ATTRIBUTES: [(&str, &str); 37] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "street"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.13", "description"),
    ("2.5.4.15", "businessCategory"),
    ("2.5.4.16", "postalAddress"),
    ("2.5.4.17", "postalCode"),
    ("2.5.4.18", "postOfficeBox"),
    ("2.5.4.20", "telephoneNumber"),
    ("2.5.4.41", "name"),
    ("2.5.4.42", "GN"),
    ("2.5.4.43", "initials"),
    ("2.5.4.44", "generationQualifier"),
    ("2.5.4.45", "x500UniqueIdentifier"),
    ("2.5.4.46", "dnQualifier"),
    ("2.5.4.51", "houseIdentifier"),
    ("2.5.4.54", "dmdName"),
    ("2.5.4.65", "pseudonym"),
    ("2.5.4.72", "role"),
    ("2.5.4.97", "organizationIdentifier"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.3", "mail"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.44", "uid"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
    ("1.2.840.113549.1.9.2", "unstructuredName"),
    ("1.2.840.113549.1.9.8", "unstructuredAddress"),
    ("1.3.6.1.4.1.311.60.2.1.1", "jurisdictionL"),
    ("1.3.6.1.4.1.311.60.2.1.2", "jurisdictionST"),
    ("1.3.6.1.4.1.311.60.2.1.3", "jurisdictionC"),
];

/// What a certificate says of itself, verified or not.
#[derive(Debug)]
pub(crate) struct Identity {
    pub subject: HeaderValue,
    pub issuer: HeaderValue,
    /// PEM, escaped as a part of a URL.
    pub certificate: HeaderValue,
}

impl Identity {
    /// `None` if the certificate is malformed.
    pub(crate) fn of(der: &[u8]) -> Option<Self> {
        let certificate = parse(der)?;
        Some(Self {
            subject: distinguished_name(certificate.subject())?.try_into().ok()?,
            issuer: distinguished_name(certificate.issuer())?.try_into().ok()?,
            certificate: escaped_pem(der).try_into().ok()?,
        })
    }
}

/// RFC 2253 as OpenSSL writes it: the last attribute first, and in ASCII.
fn distinguished_name(name: &X509Name<'_>) -> Option<String> {
    let mut parts = Vec::new();
    for relative in name.iter() {
        let mut attributes: Vec<_> = relative.iter().map(attribute).collect::<Option<_>>()?;
        attributes.reverse();
        parts.push(attributes.join("+"));
    }

    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let oid = attribute.attr_type().to_id_string();
    let name = ATTRIBUTES.iter().find(|(known, _)| *known == oid).map(|(_, name)| *name);
    if let (Some(name), Some(value)) = (name, decode(attribute.attr_value())) {
        return Some(format!("{name}={}", escape(&value)));
    }

    let mut text = format!("{}=#", name.unwrap_or(&oid));
    attribute.attr_value().to_der_vec().ok()?.iter().for_each(|byte| _ = write!(text, "{byte:02X}"));
    Some(text)
}

fn escape(value: &str) -> String {
    let mut text = String::new();
    for (at, byte) in value.bytes().enumerate() {
        let is_special = match byte {
            b'#' => at == 0,
            b' ' => at == 0 || at + 1 == value.len(),
            _ => b",+\"\\<>;".contains(&byte),
        };
        match byte {
            b' '..=b'~' if is_special => text.extend(['\\', byte.into()]),
            b' '..=b'~' => text.push(byte.into()),
            _ => _ = write!(text, "\\{byte:02X}"),
        }
    }
    text
}

fn escaped_pem(der: &[u8]) -> String {
    const BYTES_PER_LINE: usize = 48;

    let lines: String = der.chunks(BYTES_PER_LINE).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    api::percent_encode(&format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n"))
}
