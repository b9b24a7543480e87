//! CAs and the certificates they sign.

pub mod certificate;
mod encryption;
pub mod keys;
pub mod rotation;
pub(crate) mod rsa;
pub(crate) mod seal;
pub mod shared_key;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use process::tls;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SerialNumber,
};
use sha2::{Digest, Sha256};

use self::certificate::Certificate;

const CA_LIFETIME: Duration = Duration::from_secs(3653 * 24 * 3600);
/// Certificates are valid from so long ago, so that a clock somewhat behind accepts them. For revocation, API
/// servers derive the time of signing from this and the length of the serial number.
pub const BACKDATE: Duration = Duration::from_secs(24 * 3600);

/// A PEM certificate or public key, and its private key.
#[derive(Clone, Debug)]
pub struct PemPair {
    /// The PEM certificate or public key.
    pub public: String,
    /// The PEM private key.
    pub private: String,
}

/// What a certificate says about its holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The user's name, or a server's.
    pub name: String,
    /// The user's group.
    pub group: Option<String>,
    /// Names and addresses a server responds at; none for a mere client.
    pub addresses: Vec<String>,
}

/// A CA with its signing key.
#[derive(Debug)]
pub struct Ca {
    /// The CA's own certificate, without the others of its bundle.
    pub certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Subject {
    /// The subject of a client certificate.
    pub fn user(name: &str, group: Option<&str>) -> Self {
        Self { name: name.to_owned(), group: group.map(str::to_owned), addresses: Vec::new() }
    }

    /// Whether `other` says the same, however its addresses are ordered and spelled.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let canonical =
            |one: &String| one.parse::<IpAddr>().map_or_else(|_| one.clone(), |ip| ip.to_string());
        let addresses = |subject: &Self| subject.addresses.iter().map(canonical).collect::<BTreeSet<_>>();
        self.name == other.name && self.group == other.group && addresses(self) == addresses(other)
    }

    /// A PEM certificate signing request for `key`.
    pub fn request(&self, key: &KeyPair) -> Result<String> {
        Ok(self.params()?.serialize_request(key)?.pem()?)
    }

    fn params(&self) -> Result<CertificateParams> {
        let mut params = CertificateParams::new(self.addresses.clone())?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, self.name.as_str());
        if let Some(group) = &self.group {
            params.distinguished_name.push(DnType::OrganizationName, group.as_str());
        }
        Ok(params)
    }

    fn params_for(&self, lifetime: Duration) -> Result<CertificateParams> {
        let mut params = self.params()?;
        let now =
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(Timestamp::now().as_second().try_into()?);
        (params.not_before, params.not_after) = (now - BACKDATE, now + lifetime);
        // The default derives from the key, which a renewal keeps. This one is positive and of full length.
        let serial = rand::random::<u128>() >> 2 | 1 << 126;
        params.serial_number = Some(SerialNumber::from_slice(&serial.to_be_bytes()));
        Ok(params)
    }
}

impl Ca {
    /// A new self-signed CA.
    pub fn create(name: &str) -> Result<PemPair> {
        let key = new_key()?;
        Ok(PemPair { public: ca_params(name)?.self_signed(&key)?.pem(), private: key.serialize_pem() })
    }

    /// The CA of a PEM bundle that `key` belongs to.
    pub fn new(bundle: &str, key: &str) -> Result<Self> {
        let key = parse_key(key)?;
        let own = Certificate::parse_all(bundle)?.into_iter().find(|one| one.is_for(&key));
        let certificate = own.context("the key belongs to no certificate of the bundle")?.pem;
        let issuer =
            Issuer::from_ca_cert_pem(&certificate, key).context("the CA's certificate is damaged")?;
        Ok(Self { certificate, issuer })
    }

    /// A PEM certificate by which those who trust this CA can verify what `other` signs.
    pub(crate) fn cross_sign(&self, other: &PemPair) -> Result<String> {
        let mut params = ca_params(&Certificate::parse_all(&other.public)?[0].subject.name)?;
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&parse_key(&other.private)?, &self.issuer)?.pem())
    }

    /// A PEM certificate for `key`, good as a client's and, with addresses, as a server's.
    pub fn sign(&self, subject: &Subject, key: &KeyPair, lifetime: Duration) -> Result<String> {
        let mut params = subject.params_for(lifetime)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !subject.addresses.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }

    /// A new key and a certificate for it.
    pub fn issue(&self, subject: &Subject, lifetime: Duration) -> Result<PemPair> {
        self.issue_for(subject, &new_key()?, lifetime)
    }

    /// A certificate for `key`, paired with it.
    pub(crate) fn issue_for(&self, subject: &Subject, key: &KeyPair, lifetime: Duration) -> Result<PemPair> {
        Ok(PemPair { public: self.sign(subject, key, lifetime)?, private: key.serialize_pem() })
    }
}

fn ca_params(name: &str) -> Result<CertificateParams> {
    let mut params = Subject::user(name, None).params_for(CA_LIFETIME)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Generates a P-256 key. Signing is the expensive part of a TLS handshake, and much cheaper with it than with larger
/// curves.
pub fn new_key() -> Result<KeyPair> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// Generates a symmetric key of 256 bits, in base64.
fn new_secret() -> String {
    STANDARD.encode(rand::random::<[u8; 32]>())
}

/// Reads a PEM private key.
pub fn parse_key(pem: &str) -> Result<KeyPair> {
    Ok(KeyPair::try_from(&tls::private_key(pem.as_bytes())?)?)
}

/// The blocks of a PEM text, each a PEM text of its own.
pub fn split_pem(bundle: &str) -> Vec<String> {
    bundle.split("-----BEGIN ").skip(1).map(|rest| format!("-----BEGIN {}\n", rest.trim_end())).collect()
}

/// The SHA-256 of a DER certificate's SubjectPublicKeyInfo in hex, as kubeadm pins a CA.
pub fn pin(der: &[u8]) -> Result<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).context("a certificate is damaged")?;
    Ok(crate::text::hex(&Sha256::digest(certificate.public_key().raw)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio_rustls::rustls::pki_types::ServerName;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    #[tokio::test]
    async fn server_and_client_of_one_authority_trust_each_other() {
        let (pair, other) = (Ca::create("ca").unwrap(), Ca::create("other").unwrap());
        let authority = Ca::new(&(pair.public + &other.public), &pair.private).unwrap();
        let addresses = vec!["10.0.0.1".to_owned(), "node".to_owned()];
        let issue = |subject| authority.issue(&subject, Duration::from_secs(3600)).unwrap();
        let server = issue(Subject { addresses, ..Subject::user("server", None) });
        let client = issue(Subject::user("admin", Some("system:masters")));

        let ca = authority.certificate.as_bytes();
        let server =
            tls::server_config(server.public.as_bytes(), server.private.as_bytes(), Some(ca)).unwrap();
        let client =
            tls::client_config(ca, Some((client.public.as_bytes(), client.private.as_bytes()))).unwrap();
        for name in ["10.0.0.1", "node"] {
            let (near, far) = tokio::io::duplex(1 << 16);
            let name = ServerName::try_from(name).unwrap();
            let connector = TlsConnector::from(Arc::new(client.clone()));
            let (accepted, connected) =
                tokio::join!(TlsAcceptor::from(server.clone()).accept(far), connector.connect(name, near));
            connected.unwrap();
            let accepted = accepted.unwrap();
            let shown = accepted.get_ref().1.peer_certificates().unwrap();
            let (_, shown) = x509_parser::parse_x509_certificate(&shown[0]).unwrap();
            assert_eq!(shown.subject().to_string(), "CN=admin, O=system:masters");
        }
    }
}
