//! Reads what a CertificateSigningRequest asks for.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use sha2::{Digest, Sha256};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, SubjectPublicKeyInfo};

/// Limit of the PEM text. A request with an RSA key of 8192 bits has 3 KB.
const MAX_REQUEST_BYTES: usize = 16 << 10;
const MAX_ALT_NAMES: usize = 16;

/// A PKCS #10 request whose signature is valid.
#[derive(Debug)]
pub(super) struct Request {
    pub common_name: String,
    pub group: Option<String>,
    /// The DNS subjectAltNames, spelled as in the request.
    pub dns_names: Vec<String>,
    /// An IPv4-mapped address counts as its IPv4 address, as it does for Go's clients.
    pub addresses: BTreeSet<IpAddr>,
    /// The SHA-256 of the public key.
    pub key: String,
}

impl Request {
    /// Fails on a subject or a subjectAltName that this type cannot express.
    pub(super) fn parse(pem: &[u8]) -> Result<Self> {
        ensure!(pem.len() <= MAX_REQUEST_BYTES, "spec.request has more than {MAX_REQUEST_BYTES} bytes");
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem)?;
        let (_, parsed) = X509CertificationRequest::from_der(&pem.contents)?;
        parsed.verify_signature()?;
        let info = &parsed.certification_request_info;
        let name = info.subject.iter_common_name().next().context("the subject has no common name")?;
        let group = info.subject.iter_organization().next().map(|group| group.as_str()).transpose()?;
        let expected = 1 + usize::from(group.is_some());
        ensure!(
            info.subject.iter_attributes().count() == expected,
            "the subject has more than a name and a group"
        );
        let mut request = Self {
            common_name: name.as_str()?.to_owned(),
            group: group.map(str::to_owned),
            dns_names: Vec::new(),
            addresses: BTreeSet::new(),
            key: key_digest(&info.subject_pki),
        };
        for extension in parsed.requested_extensions().into_iter().flatten() {
            match extension {
                ParsedExtension::SubjectAlternativeName(names) => {
                    names.general_names.iter().try_for_each(|name| request.add(name))?;
                }
                ParsedExtension::ParseError { .. } => bail!("an extension is malformed"),
                _ => {}
            }
        }
        Ok(request)
    }

    /// The node whose identity the subject is.
    pub(super) fn node(&self) -> Result<&str> {
        ensure!(self.group.as_deref() == Some("system:nodes"), "the subject's group is not system:nodes");
        self.common_name
            .strip_prefix("system:node:")
            .context("the common name does not begin with system:node:")
    }

    /// The subjectAltNames as text.
    pub(super) fn names(&self) -> BTreeSet<String> {
        self.addresses.iter().map(ToString::to_string).chain(self.dns_names.iter().cloned()).collect()
    }

    /// Counts the subjectAltNames.
    pub(super) fn alt_names(&self) -> usize {
        self.dns_names.len() + self.addresses.len()
    }

    fn add(&mut self, name: &GeneralName<'_>) -> Result<()> {
        ensure!(
            self.alt_names() < MAX_ALT_NAMES,
            "spec.request has more than {MAX_ALT_NAMES} subjectAltNames"
        );
        let address = match *name {
            GeneralName::DNSName(name) => {
                self.dns_names.push(name.to_owned());
                return Ok(());
            }
            GeneralName::IPAddress(&[a, b, c, d]) => IpAddr::from([a, b, c, d]),
            GeneralName::IPAddress(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes)?),
            _ => bail!("a subjectAltName is neither a DNS name nor an IP address"),
        };
        self.addresses.insert(address.to_canonical());
        Ok(())
    }
}

/// A public key in the form of [`Request::key`].
pub(super) fn key_digest(key: &SubjectPublicKeyInfo<'_>) -> String {
    wladm_host::text::hex(&Sha256::digest(key.raw))
}
