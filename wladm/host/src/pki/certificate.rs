//! Reads certificates: what they say, whose key they are for, and who signed them.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use rcgen::KeyPair;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Name};

use super::{Subject, split_pem};

/// One X.509 certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub pem: String,
    /// The first common name and organization, and the DNS and IP subjectAltNames.
    pub subject: Subject,
    /// The issuer's common name.
    pub issuer: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    der: Vec<u8>,
}

impl Certificate {
    /// The certificates of a PEM bundle or chain, at least one.
    pub fn parse_all(pem: &str) -> Result<Vec<Self>> {
        let all: Vec<_> = split_pem(pem).into_iter().map(Self::parse).collect::<Result<_>>()?;
        ensure!(!all.is_empty(), "no PEM certificate found");
        Ok(all)
    }

    /// Whether it certifies `key`.
    pub(crate) fn is_for(&self, key: &KeyPair) -> bool {
        self.x509().is_some_and(|own| *own.public_key().subject_public_key.data == *key.public_key_raw())
    }

    pub(crate) fn is_valid_at(&self, time: Timestamp) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }

    /// Whether it has the signature of `ca`.
    pub fn is_issued_by(&self, ca: &Self) -> bool {
        let both = self.x509().zip(ca.x509());
        both.is_some_and(|(own, ca)| own.verify_signature(Some(ca.public_key())).is_ok())
    }

    /// Whether its basic constraints make it a CA.
    pub fn is_ca(&self) -> bool {
        self.x509().is_some_and(|own| own.is_ca())
    }

    /// The user that an API server sees: the last common name.
    pub fn user(&self) -> String {
        let last = |own: X509Certificate<'_>| {
            Some(own.subject().iter_common_name().last()?.as_str().ok()?.to_owned())
        };
        self.x509().and_then(last).unwrap_or_default()
    }

    /// The [pin](super::pin) of its public key.
    pub fn pin(&self) -> Result<String> {
        super::pin(&self.der)
    }

    fn x509(&self) -> Option<X509Certificate<'_>> {
        X509Certificate::from_der(&self.der).ok().map(|(_, parsed)| parsed)
    }

    fn parse(pem: String) -> Result<Self> {
        let der = process::tls::certificates(pem.as_bytes())?.swap_remove(0).to_vec();
        let (_, parsed) = X509Certificate::from_der(&der).context("a certificate is damaged")?;
        let group = parsed.subject().iter_organization().next().and_then(|group| group.as_str().ok());
        let mut subject = Subject::user(&common_name(parsed.subject()), group);
        if let Some(names) = parsed.subject_alternative_name()? {
            subject.addresses.extend(names.value.general_names.iter().filter_map(address));
        }
        Ok(Self {
            pem,
            subject,
            issuer: common_name(parsed.issuer()),
            not_before: Timestamp::from_second(parsed.validity().not_before.timestamp())?,
            not_after: Timestamp::from_second(parsed.validity().not_after.timestamp())?,
            der: der.clone(),
        })
    }
}

fn common_name(name: &X509Name<'_>) -> String {
    name.iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned()
}

fn address(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    }
}
