//! A certificate in its TLS Secret: who manages it, and when it is due.

use std::collections::BTreeSet;

use client::Key;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use x509_parser::extensions::GeneralName;

use crate::error::Error;
use crate::names;
use crate::request::annotation;

/// The label of the Secrets that this controller created.
pub(crate) const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "windlass-acme");
/// The annotation that names the issuing CA.
const DIRECTORY: &str = "windlass.dev/acme-directory";
/// The annotation that says why the certificate is not renewed. `wladm status` reports it.
pub(crate) const RENEWAL_ERROR: &str = defaults::key::ACME_ERROR;

/// What a Secret needs. The hosts that it has are renewed apart from added ones, which may fail or wait for a limit.
#[derive(Debug, PartialEq)]
pub(crate) enum Plan {
    /// The certificate is due, and these of its hosts are still requested.
    Renew(BTreeSet<String>),
    /// A host lacks a certificate. The others are due at this time.
    Issue(Option<Timestamp>),
    Wait(Timestamp),
}

impl Plan {
    pub(crate) fn new(present: Option<Certificate>, hosts: &BTreeSet<String>, now: Timestamp) -> Self {
        match present.and_then(|present| present.inspect(hosts)).filter(|(_, covered)| !covered.is_empty()) {
            Some((due, covered)) if due <= now => Self::Renew(covered),
            Some((due, covered)) if covered == *hosts => Self::Wait(due),
            partial => Self::Issue(partial.map(|(due, _)| due)),
        }
    }
}

/// A chain and its private key, as PEM.
#[derive(Default)]
pub(crate) struct Certificate {
    pub chain: String,
    pub key: String,
}

impl Certificate {
    /// The certificate in a Secret that this controller manages, if it is from the CA at `directory`.
    pub(crate) fn from_secret(secret: &Secret, directory: &str) -> Option<Self> {
        let is_current = is_managed(secret) && annotation(secret, DIRECTORY) == Some(directory);
        let data = secret.data.as_ref().filter(|_| is_current)?;
        let entry = |name: &str| String::from_utf8(data.get(name)?.0.clone()).ok();
        Some(Self { chain: entry("tls.crt")?, key: entry("tls.key")? })
    }

    /// The Secret to write in place of `present`, whose other entries and metadata stay.
    pub(crate) fn to_secret(
        &self,
        key: &Key,
        present: Option<Secret>,
        directory: &str,
    ) -> Result<Secret, Error> {
        if !present.as_ref().is_none_or(is_managed) {
            return Err(Error::ForeignSecret);
        }
        let mut secret = present.unwrap_or_default();
        let metadata = &mut secret.metadata;
        (metadata.namespace, metadata.name) = (Some(key.namespace.clone()), Some(key.name.clone()));
        metadata.labels.get_or_insert_default().insert(MANAGED_BY.0.to_owned(), MANAGED_BY.1.to_owned());
        metadata.annotations.get_or_insert_default().insert(DIRECTORY.to_owned(), directory.to_owned());
        metadata.annotations.get_or_insert_default().remove(RENEWAL_ERROR);
        secret.type_ = Some("kubernetes.io/tls".to_owned());
        for (name, pem) in [("tls.crt", &self.chain), ("tls.key", &self.key)] {
            secret.data.get_or_insert_default().insert(name.to_owned(), ByteString(pem.clone().into()));
        }
        Ok(secret)
    }

    /// When two thirds of the lifetime are over. `None` if the certificate is malformed, is for another key, or lacks
    /// one of `hosts`.
    pub(crate) fn renewal_time(&self, hosts: &BTreeSet<String>) -> Option<Timestamp> {
        self.inspect(hosts).filter(|(_, covered)| covered == hosts).map(|(due, _)| due)
    }

    /// The time of the renewal, and those of `hosts` for which the certificate is valid.
    fn inspect(&self, hosts: &BTreeSet<String>) -> Option<(Timestamp, BTreeSet<String>)> {
        let chain = process::tls::certificates(self.chain.as_bytes()).ok()?;
        let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let names = &leaf.subject_alternative_name().ok()??.value.general_names;
        let key = rcgen::KeyPair::from_pem(&self.key).ok()?;
        let is_usable = *leaf.public_key().subject_public_key.data == *key.public_key_raw();
        let is_covered = |host: &&String| {
            names.iter().any(|name| matches!(name, GeneralName::DNSName(name) if names::covers(name, host)))
        };
        let (start, end) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
        let due = Timestamp::from_second(end - (end - start) / 3).ok().filter(|_| is_usable)?;
        Some((due, hosts.iter().filter(is_covered).cloned().collect()))
    }
}

/// cert-manager keeps the labels of a Secret that it takes over.
pub(crate) fn is_managed(secret: &Secret) -> bool {
    let manager = secret.metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY.0));
    manager.is_some_and(|manager| manager == MANAGED_BY.1)
        && annotation(secret, "cert-manager.io/certificate-name").is_none()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn ninety_days() -> Certificate {
        let mut params = CertificateParams::new(["a", "b", "*.b"].map(String::from)).unwrap();
        (params.not_before, params.not_after) = (date_time_ymd(2030, 1, 1), date_time_ymd(2030, 4, 1));
        let key = KeyPair::generate().unwrap();
        Certificate { chain: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() }
    }

    #[test]
    fn a_usable_certificate_is_renewed_thirty_of_ninety_days_early() {
        let due = |certificate: Certificate, host: &str| certificate.renewal_time(&[host.to_owned()].into());
        assert_eq!(due(ninety_days(), "b"), Some("2030-03-02T00:00:00Z".parse().unwrap()));
        assert_eq!(due(ninety_days(), "c"), None);
        assert_eq!(due(Certificate { key: ninety_days().key, ..ninety_days() }, "a"), None);
        assert_eq!(due(Certificate::default(), "a"), None);
    }

    #[test]
    fn an_added_host_does_not_delay_the_renewal_of_the_others() {
        let due = "2030-03-02T00:00:00Z".parse().unwrap();
        let set = |hosts: &str| BTreeSet::from_iter(hosts.split(' ').map(String::from));
        for (hosts, now, expected) in [
            ("a *.b x.b", Timestamp::MIN, Plan::Wait(due)),
            ("a x.y.b", Timestamp::MIN, Plan::Issue(Some(due))),
            ("a *.a", due, Plan::Renew(set("a"))),
            ("c", due, Plan::Issue(None)),
        ] {
            assert_eq!(Plan::new(Some(ninety_days()), &set(hosts), now), expected, "{hosts}");
        }
    }

    #[test]
    fn only_its_own_secrets_are_replaced() {
        let write = |present| ninety_days().to_secret(&Key::new("ns", "s"), present, "staging");
        let mut own = write(None).unwrap();
        assert_eq!(
            ["staging", "production"].map(|ca| Certificate::from_secret(&own, ca).is_some()),
            [true, false]
        );
        assert!(write(Some(own.clone())).is_ok() && write(Some(Secret::default())).is_err());
        own.metadata.annotations = Some([("cert-manager.io/certificate-name".into(), "s".into())].into());
        assert!(write(Some(own)).is_err());
    }
}
