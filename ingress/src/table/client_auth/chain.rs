//! Verifies a client's chain of certificates with the results that nginx gets from OpenSSL's `X509_verify_cert`.
//!
//! webpki cannot take its place. It rejects the certificates of X.509 version 1 that `openssl x509 -req` writes, and
//! every client of a CA that is confined to subjects, email addresses or URIs.

use std::ops::Range;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA, OID_X509_EXT_CERT_TYPE};
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate, X509Error, X509Version};

use super::name::{self, Name};
use super::{Authority, name_constraints};

/// The most CAs between a certificate and its root.
pub(crate) const MAX_INTERMEDIATES: usize = 6;
/// The most signatures that are tried for one chain and authority.
const MAX_SIGNATURES: usize = 16;
/// Marks a certificate that has only some of its subject's rights (RFC 3820).
const PROXY_CERT_INFO: &str = "1.3.6.1.5.5.7.1.14";

/// The CAs whose clients are valid.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trust {
    pub authorities: Vec<Arc<Authority>>,
    /// At most [`MAX_INTERMEDIATES`].
    pub max_intermediates: usize,
    /// Whether a chain must end in a self-signed CA, as in nginx.
    pub needs_root: bool,
}

/// Why a certificate is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    UnknownIssuer,
    UnknownIntermediate,
    SelfSigned,
    UnknownRoot,
    BadSignature,
    UnsupportedAlgorithm,
    Expired,
    NotYetValid,
    WrongPurpose,
    InvalidCa,
    PathTooLong,
    NameNotPermitted,
    NameExcluded,
    WeakDigest,
    CriticalExtension,
    Revoked,
    NoCrl,
    CrlExpired,
    CrlNotYetValid,
    Rejected,
}

impl Defect {
    /// The text that backends find in `ssl-client-verify`, which is OpenSSL's where it has one.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::UnknownIssuer => "unable to verify the first certificate",
            Self::UnknownIntermediate => "unable to get local issuer certificate",
            Self::SelfSigned => "self-signed certificate",
            Self::UnknownRoot => "self-signed certificate in certificate chain",
            Self::BadSignature => "certificate signature failure",
            Self::UnsupportedAlgorithm => "unsupported signature algorithm",
            Self::Expired => "certificate has expired",
            Self::NotYetValid => "certificate is not yet valid",
            Self::WrongPurpose => "unsuitable certificate purpose",
            Self::InvalidCa => "invalid CA certificate",
            Self::PathTooLong => "path length constraint exceeded",
            Self::NameNotPermitted => "permitted subtree violation",
            Self::NameExcluded => "excluded subtree violation",
            Self::WeakDigest => "CA signature digest algorithm too weak",
            Self::CriticalExtension => "unhandled critical extension",
            Self::Revoked => "certificate revoked",
            Self::NoCrl => "unable to get certificate CRL",
            Self::CrlExpired => "CRL has expired",
            Self::CrlNotYetValid => "CRL is not yet valid",
            Self::Rejected => "certificate rejected",
        }
    }

    /// Whether nothing is wrong but that the chain leads to no trusted CA.
    pub(crate) fn is_untrusted(self) -> bool {
        matches!(self, Self::UnknownIssuer | Self::UnknownIntermediate | Self::SelfSigned | Self::UnknownRoot)
    }
}

impl PartialEq for Trust {
    fn eq(&self, other: &Self) -> bool {
        (self.max_intermediates, self.needs_root) == (other.max_intermediates, other.needs_root)
            && self.authorities.iter().map(Arc::as_ptr).eq(other.authorities.iter().map(Arc::as_ptr))
    }
}

impl Trust {
    /// Verifies what a client sent, its own certificate first. Returns until when it stays valid, in Unix seconds.
    pub(crate) fn verify(&self, chain: &[CertificateDer<'_>], now: i64) -> Result<i64, Defect> {
        let results = self.authorities.iter().map(|authority| self.verify_with(authority, chain, now));
        // A second copy of a CA, without the list, must not undo a revocation.
        let rank = |result: &Result<i64, Defect>| match result {
            Err(Defect::Revoked) => 0,
            Ok(_) => 1,
            Err(defect) if !defect.is_untrusted() => 2,
            Err(_) => 3,
        };
        results.min_by_key(rank).unwrap_or(Err(Defect::UnknownIssuer))
    }

    fn verify_with(
        &self,
        authority: &Authority,
        chain: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<i64, Defect> {
        let path = self.find_path(authority, chain, now)?;
        let top = &path[path.len() - 1];
        let has_crls = !authority.crls.is_empty();
        for (position, certificate) in path.iter().enumerate() {
            check(certificate, &path[..position], position + 1 == path.len(), now)?;
        }

        if !self.is_anchor(authority, top) {
            return Err(match (path.len(), is_self_issued(top)) {
                (1, false) => Defect::UnknownIssuer,
                _ if has_crls => Defect::NoCrl,
                (1, true) => Defect::SelfSigned,
                (_, false) => Defect::UnknownIntermediate,
                (_, true) => Defect::UnknownRoot,
            });
        }
        name_constraints::check(&path)?;

        let mut until =
            path.iter().map(|link| link.validity().not_after.timestamp()).fold(i64::MAX, i64::min);
        let issuers = path.iter().skip(1).chain(Some(top).filter(|top| is_self_issued(top)));
        for (certificate, issuer) in path.iter().zip(issuers).filter(|_| has_crls) {
            until = until.min(authority.check_revocation(certificate, issuer, now)?);
        }
        Ok(until)
    }

    /// Follows signatures from the client's certificate, up to an anchor or a certificate whose issuer is not known.
    fn find_path<'a>(
        &self,
        authority: &'a Authority,
        chain: &'a [CertificateDer<'_>],
        now: i64,
    ) -> Result<Vec<X509Certificate<'a>>, Defect> {
        let (leaf, sent) = chain.split_first().ok_or(Defect::Rejected)?;
        let mut path = vec![parse(leaf).ok_or(Defect::Rejected)?];
        let mut attempts = 0..MAX_SIGNATURES;

        while let Some(last) = path.last()
            && path.len() <= self.max_intermediates + 1
            && !self.is_anchor(authority, last)
        {
            let name = Name::of(last.issuer());
            let trusted = authority.cas.iter().filter(|ca| ca.subject == name).map(|ca| &*ca.der);
            let named = trusted.chain(sent.iter().map(|der| &**der)).filter_map(parse);
            let mut candidates = Vec::from_iter(named.filter(|candidate| {
                may_have_issued(candidate, last)
                    && path.iter().all(|link| link.as_raw() != candidate.as_raw())
            }));
            if candidates.is_empty() {
                break;
            }

            // A renewed CA may stand beside its expired certificate.
            candidates.sort_by_key(|candidate| check_dates(candidate, now).is_err());
            let issuer = find_signer(last, candidates, &mut attempts)?;
            path.push(issuer);
        }
        Ok(path)
    }

    fn is_anchor(&self, authority: &Authority, certificate: &X509Certificate<'_>) -> bool {
        let mut anchors =
            authority.cas.iter().filter(|ca| if self.needs_root { ca.is_root } else { ca.is_top });
        anchors.any(|ca| *ca.der == *certificate.as_raw())
    }
}

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(certificate)
}

pub(super) fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    Name::of(certificate.subject()) == Name::of(certificate.issuer())
}

/// The first candidate that signed the certificate. Each takes one of the `attempts`.
fn find_signer<'a>(
    certificate: &X509Certificate<'_>,
    candidates: Vec<X509Certificate<'a>>,
    attempts: &mut Range<usize>,
) -> Result<X509Certificate<'a>, Defect> {
    let mut defect = Defect::BadSignature;
    for (candidate, _) in candidates.into_iter().zip(attempts) {
        match certificate.verify_signature(Some(candidate.public_key())) {
            Ok(()) => return Ok(candidate),
            Err(X509Error::SignatureUnsupportedAlgorithm) => defect = Defect::UnsupportedAlgorithm,
            Err(_) => {}
        }
    }
    Err(defect)
}

/// Whether the name fits, and the key's identifier if both certificates give one.
fn may_have_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let own = issuer.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(identifier) => Some(identifier.0),
        _ => None,
    });
    let named = certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => Some(authority.key_identifier.as_ref()?.0),
        _ => None,
    });
    Name::of(issuer.subject()) == Name::of(certificate.issuer())
        && own.zip(named).is_none_or(|(own, named)| own == named)
}

fn check_dates(certificate: &X509Certificate<'_>, now: i64) -> Result<(), Defect> {
    let validity = certificate.validity();
    require(validity.not_before.timestamp() <= now, Defect::NotYetValid)?;
    require(now <= validity.not_after.timestamp(), Defect::Expired)
}

/// Checks one certificate of a path. `below` are those that come before it, the client's own first.
fn check(
    certificate: &X509Certificate<'_>,
    below: &[X509Certificate<'_>],
    is_top: bool,
    now: i64,
) -> Result<(), Defect> {
    let constraints = certificate.basic_constraints().map_err(|_| Defect::Rejected)?;
    let usage = certificate.key_usage().map_err(|_| Defect::Rejected)?;
    let purposes = certificate.extended_key_usage().map_err(|_| Defect::Rejected)?;
    let is_sha1 =
        [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&certificate.signature_algorithm.algorithm);
    let mut critical = certificate.extensions().iter().filter(|extension| extension.critical);

    require(is_well_formed(certificate), Defect::Rejected)?;
    check_dates(certificate, now)?;
    require(is_top || !is_sha1, Defect::WeakDigest)?;
    require(
        critical.all(|extension| is_understood(extension.parsed_extension())),
        Defect::CriticalExtension,
    )?;
    require(purposes.is_none_or(|purposes| purposes.value.client_auth), Defect::WrongPurpose)?;

    let Some((_, cas_below)) = below.split_first() else {
        let may_sign =
            usage.is_none_or(|usage| usage.value.digital_signature() || usage.value.key_agreement());
        let is_proxy = certificate.iter_extensions().any(|own| own.oid.to_id_string() == PROXY_CERT_INFO);
        return require(may_sign && !is_proxy && is_netscape_client(certificate), Defect::WrongPurpose);
    };

    // Version 1 has no extension with which a root could call itself a CA.
    let is_old_root = is_top && certificate.version() == X509Version::V1 && is_self_issued(certificate);
    let max_below = constraints.as_ref().and_then(|constraints| constraints.value.path_len_constraint);
    let length = cas_below.iter().filter(|ca| !is_self_issued(ca)).count();
    require(constraints.map_or(is_old_root, |constraints| constraints.value.ca), Defect::InvalidCa)?;
    require(usage.is_none_or(|usage| usage.value.key_cert_sign()), Defect::InvalidCa)?;
    require(max_below.is_none_or(|max| length <= max as usize), Defect::PathTooLong)
}

/// Whether a backend that parses the certificate reads in it what was verified.
fn is_well_formed(certificate: &X509Certificate<'_>) -> bool {
    certificate.signature_algorithm == certificate.tbs_certificate.signature
        && certificate.extensions_map().is_ok()
        && certificate.subject_alternative_name().is_ok()
        && name::is_whole(certificate.subject())
        && name::is_whole(certificate.issuer())
}

fn is_understood(extension: &ParsedExtension<'_>) -> bool {
    match extension {
        // Policies are not evaluated. They decide nothing unless a CA requires one (RFC 5280, section 6.1.5).
        ParsedExtension::PolicyConstraints(constraints) => constraints.require_explicit_policy.is_none(),
        ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::InhibitAnyPolicy(_)
        | ParsedExtension::BasicConstraints(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::NSCertType(_)
        | ParsedExtension::SubjectAlternativeName(_)
        | ParsedExtension::NameConstraints(_)
        | ParsedExtension::CRLDistributionPoints(_) => true,
        _ => false,
    }
}

/// Whether `nsCertType`, by which older CAs mark their servers, is absent or allows a client.
fn is_netscape_client(certificate: &X509Certificate<'_>) -> bool {
    let mut types = certificate.iter_extensions().filter(|extension| extension.oid == OID_X509_EXT_CERT_TYPE);
    types.all(|own| matches!(own.parsed_extension(), ParsedExtension::NSCertType(own) if own.ssl_client()))
}

pub(super) fn require(holds: bool, defect: Defect) -> Result<(), Defect> {
    if holds { Ok(()) } else { Err(defect) }
}
