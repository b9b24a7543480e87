//! The CA of a benchmark's API server and its clients.

use std::fs;
use std::path::Path;

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    PKCS_ECDSA_P256_SHA256,
};

/// A user with a client certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct User<'a> {
    pub(crate) name: &'a str,
    pub(crate) group: Option<&'a str>,
}

pub(crate) struct Ca {
    /// The CA certificate in PEM.
    pub(crate) certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    /// Creates a CA, and writes the API server's certificates, keys and token file to `directory`.
    pub(super) fn create(directory: &Path) -> Result<Self> {
        let (key, mut params) = (new_key()?, CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, "bench-ca");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = Self { certificate: params.self_signed(&key)?.pem(), issuer: Issuer::new(params, key) };
        let (certificate, key) = ca.sign(&CertificateParams::new(vec!["127.0.0.1".to_owned()])?)?;
        let accounts = new_key()?;
        for (name, text) in [
            ("ca.crt", ca.certificate.clone()),
            ("tls.crt", certificate),
            ("tls.key", key),
            ("sa.key", accounts.serialize_pem()),
            ("sa.pub", accounts.public_key_pem()),
            ("tokens.csv", "token,admin,admin,system:masters\n".to_owned()),
        ] {
            fs::write(directory.join(name), text)?;
        }
        Ok(ca)
    }

    /// A client certificate and its key, PEM.
    pub(crate) fn issue(&self, user: User<'_>) -> Result<(String, String)> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, user.name);
        if let Some(group) = user.group {
            params.distinguished_name.push(DnType::OrganizationName, group);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&params)
    }

    fn sign(&self, params: &CertificateParams) -> Result<(String, String)> {
        let key = new_key()?;
        Ok((params.signed_by(&key, &self.issuer)?.pem(), key.serialize_pem()))
    }
}

/// Generates a P-256 key, as wladm does. With rcgen's default, P-384, a handshake costs many times as much.
fn new_key() -> Result<KeyPair> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}
