//! The CAs and revocation lists of one Secret or ConfigMap.

use std::collections::BTreeSet;

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::X509Certificate;

use super::chain::{Defect, is_self_issued, parse};
use super::crl::Crl;
use super::name::Name;

/// A parsed `ca.crt`, with its `ca.crl`.
#[derive(Debug)]
pub(crate) struct Authority {
    pub(super) cas: Vec<Ca>,
    /// If there is any, each CA of a client's chain needs one, as in nginx.
    pub(super) crls: Vec<Crl>,
}

#[derive(Debug)]
pub(super) struct Ca {
    pub der: CertificateDer<'static>,
    pub subject: Name,
    subject_der: Vec<u8>,
    pub is_root: bool,
    /// Whether the bundle has nothing above it.
    pub is_top: bool,
}

impl Authority {
    /// Parses two PEM texts. An error quotes nothing of them.
    pub(crate) fn from_pem(cas: &[u8], crls: Option<&[u8]>) -> Result<Self, String> {
        let bundle = process::tls::certificates(cas).map_err(|error| format!("ca.crt: {error}"))?;
        let parsed: Option<Vec<_>> = bundle.iter().map(|der| parse(der)).collect();
        let parsed = parsed.ok_or("ca.crt: a certificate is malformed")?;
        let subjects = BTreeSet::from_iter(parsed.iter().map(|ca| Name::of(ca.subject())));

        let crls = crls.map(Crl::from_pem).transpose().map_err(|error| format!("ca.crl: {error}"))?;
        if crls.as_ref().is_some_and(|crls| !crls.iter().any(|crl| subjects.contains(&crl.issuer))) {
            return Err("ca.crl: has no list in PEM form from a CA of ca.crt".to_owned());
        }

        let cas = bundle.iter().zip(&parsed).map(|(der, ca)| {
            let is_root = is_self_issued(ca);
            Ca {
                der: der.clone(),
                subject: Name::of(ca.subject()),
                subject_der: ca.subject().as_raw().to_vec(),
                is_root,
                is_top: is_root || !subjects.contains(&Name::of(ca.issuer())),
            }
        });
        Ok(Self { cas: cas.collect(), crls: crls.unwrap_or_default() })
    }

    pub(crate) fn has_root(&self) -> bool {
        self.cas.iter().any(|ca| ca.is_root)
    }

    /// The names of the CAs in DER, by which a client chooses its certificate.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.cas.iter().map(|ca| &*ca.subject_der)
    }

    /// Looks a certificate up in the lists of its issuer. Returns until when the result holds, in Unix seconds.
    pub(super) fn check_revocation(
        &self,
        certificate: &X509Certificate<'_>,
        issuer: &X509Certificate<'_>,
        now: i64,
    ) -> Result<i64, Defect> {
        let mut lists = Vec::from_iter(self.crls.iter().filter(|crl| crl.is_from(issuer)));
        let serial = certificate.serial.to_bytes_be();
        if lists.iter().any(|crl| crl.serials.contains(&serial)) {
            return Err(Defect::Revoked);
        }

        // A root names no distribution point, and no list can vouch for its own signer anyway.
        lists.retain(|crl| certificate.as_raw() == issuer.as_raw() || crl.covers(certificate));
        match lists.iter().filter(|crl| crl.this_update <= now).map(|crl| crl.next_update).max() {
            Some(until) if now <= until => Ok(until),
            Some(_) => Err(Defect::CrlExpired),
            None if lists.is_empty() => Err(Defect::NoCrl),
            None => Err(Defect::CrlNotYetValid),
        }
    }
}
