//! A revocation list, with the certificates that it speaks for (RFC 5280, section 6.3.3).
//!
//! Not left to webpki, which rejects the lists of version 1 that `openssl ca -gencrl` writes by default.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::oid_registry::{OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT};
use x509_parser::prelude::{
    CertificateRevocationList, DistributionPointName, FromDer, GeneralName, ParsedExtension, X509Certificate,
    X509Extension,
};

use super::name::{Name, members};

const MALFORMED: &str = "a list is malformed";

#[derive(Debug)]
pub(super) struct Crl {
    der: CertificateRevocationListDer<'static>,
    pub issuer: Name,
    pub this_update: i64,
    pub next_update: i64,
    pub serials: BTreeSet<Vec<u8>>,
    scope: Scope,
    /// The key that signed the list, once it is known. It may be that of an intermediate CA which only clients send.
    signer: OnceLock<Vec<u8>>,
}

/// A list's issuing distribution point. The default is that of a list without one.
#[derive(Debug, Default)]
struct Scope {
    /// A certificate must name one of these as its distribution point, if there are any.
    uris: Vec<String>,
    omits_cas: bool,
    omits_clients: bool,
}

impl Crl {
    /// Parses all lists of a PEM text.
    pub(super) fn from_pem(pem: &[u8]) -> Result<Vec<Self>, &'static str> {
        let all = CertificateRevocationListDer::pem_slice_iter(pem);
        all.map(|der| Self::from_der(&der.map_err(|_| MALFORMED)?)).collect()
    }

    fn from_der(der: &CertificateRevocationListDer<'static>) -> Result<Self, &'static str> {
        let (_, crl) = CertificateRevocationList::from_der(der).map_err(|_| MALFORMED)?;

        // Each of these may leave out revoked certificates, also where the CA failed to mark it critical.
        let mut scope = Scope::default();
        for extension in crl.extensions() {
            if extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT {
                scope = Scope::of(extension).ok_or(
                    "a list is indirect, is only for some reasons, or has a distribution point without a URI",
                )?;
            } else if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR {
                return Err("delta lists are not supported");
            } else if extension.critical {
                return Err("a list has an unknown critical extension");
            }
        }

        Ok(Self {
            der: der.clone(),
            issuer: Name::of(crl.issuer()),
            this_update: crl.last_update().timestamp(),
            next_update: crl.next_update().map_or(i64::MAX, |time| time.timestamp()),
            serials: crl.iter_revoked_certificates().map(|entry| entry.serial().to_bytes_be()).collect(),
            scope,
            signer: OnceLock::new(),
        })
    }

    /// Whether the CA may sign lists, and has signed this one.
    pub(super) fn is_from(&self, ca: &X509Certificate<'_>) -> bool {
        let may_sign = ca.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign()));
        if !may_sign || self.issuer != Name::of(ca.subject()) {
            return false;
        }

        let key = ca.public_key();
        if let Some(signer) = self.signer.get() {
            return signer == key.raw;
        }
        let is_signed = CertificateRevocationList::from_der(&self.der)
            .is_ok_and(|(_, crl)| crl.verify_signature(key).is_ok());
        if is_signed {
            self.signer.get_or_init(|| key.raw.to_vec());
        }
        is_signed
    }

    /// Whether the list would have this certificate of its issuer, if it were revoked.
    pub(super) fn covers(&self, certificate: &X509Certificate<'_>) -> bool {
        let points =
            certificate.iter_extensions().filter_map(|extension| match extension.parsed_extension() {
                ParsedExtension::CRLDistributionPoints(all) => Some(&all.points),
                _ => None,
            });
        let complete = points.flatten().filter(|point| point.reasons.is_none() && point.crl_issuer.is_none());
        let mut named = complete.flat_map(|point| uris(point.distribution_point.as_ref()));

        let is_omitted = if certificate.is_ca() { self.scope.omits_cas } else { self.scope.omits_clients };
        !is_omitted && (self.scope.uris.is_empty() || named.any(|uri| self.scope.uris.contains(&uri)))
    }
}

impl Scope {
    /// `None` if the extension has any field but those of a scope.
    fn of(extension: &X509Extension<'_>) -> Option<Self> {
        let ParsedExtension::IssuingDistributionPoint(point) = extension.parsed_extension() else {
            return None;
        };
        let scope = Self {
            uris: uris(point.distribution_point.as_ref()),
            omits_cas: point.only_contains_user_certs,
            omits_clients: point.only_contains_ca_certs,
        };

        let known = [!scope.uris.is_empty(), scope.omits_cas, scope.omits_clients];
        (members(extension.value)?.len() == known.into_iter().filter(|is_set| *is_set).count())
            .then_some(scope)
    }
}

fn uris(point: Option<&DistributionPointName<'_>>) -> Vec<String> {
    let Some(DistributionPointName::FullName(names)) = point else { return Vec::new() };
    let uris = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    });
    uris.collect()
}
