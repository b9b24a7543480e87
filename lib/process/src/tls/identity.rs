//! A process's own certificate and key. Upstream: Go's `tls.X509KeyPair`.

use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, InconsistentKeys};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{TlsError, any_private_key, certificates, provider, unsupported};

/// Pairs a PEM certificate chain with its private key. Unlike rustls, this accepts what only the peer has to judge,
/// such as X.509 version 1 or an unknown critical extension.
///
/// Fails with [`Error::InconsistentKeys`] if the key is not that of the first certificate. The error for an unsupported
/// key names its type.
pub fn certified_key(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, TlsError> {
    let chain = certificates(chain)?;
    let key = provider().key_provider.load_private_key(any_private_key(key)?);
    let key = key.map_err(|_| TlsError::Refused(unsupported::own_key(&chain[0])))?;

    let pair = CertifiedKey::new(chain, key);
    let matches = match pair.keys_match() {
        Err(Error::InvalidCertificate(_)) => keys_match_leniently(&pair),
        result => result,
    };
    matches.map(|()| pair).map_err(TlsError::Refused)
}

fn keys_match_leniently(pair: &CertifiedKey) -> Result<(), Error> {
    let (_, leaf) =
        X509Certificate::from_der(pair.end_entity_cert()?).map_err(|_| CertificateError::BadEncoding)?;
    let is_match = pair.key.public_key().is_some_and(|key| key.as_ref() == leaf.public_key().raw);
    if is_match { Ok(()) } else { Err(InconsistentKeys::KeyMismatch.into()) }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, KeyPair};

    use super::*;
    use crate::tls::tests::testdata;
    use crate::tls::{client_config, server_config};

    #[test]
    fn a_certificate_that_webpki_does_not_read_serves_as_an_identity() {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        let mut extension = CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 32473, 1], vec![5, 0]);
        extension.set_criticality(true);
        params.custom_extensions.push(extension);
        let critical =
            (params.self_signed(&key).unwrap().pem().into_bytes(), key.serialize_pem().into_bytes());

        for (certificate, key) in [(testdata("version-1.crt"), testdata("rsa.pem")), critical] {
            server_config(&certificate, &key, None).unwrap();
            client_config(&testdata("p521.crt"), Some((&certificate, &key))).unwrap();

            let mismatch = certified_key(&certificate, &testdata("p384.pem"));
            assert!(matches!(mismatch, Err(TlsError::Refused(Error::InconsistentKeys(_)))));
        }
    }

    #[test]
    fn an_unsupported_key_is_named() {
        for (name, expected) in [
            ("p521", "ECDSA P-521"),
            ("rsa6144", "RSA 6144"),
            ("rsa1024", "RSA 1024"),
            ("rsa-exponent-3", "RSA 2048 with the exponent 3"),
            ("ed448", "Ed448"),
        ] {
            let [certificate, key] = ["crt", "pem"].map(|extension| testdata(&format!("{name}.{extension}")));
            let error = certified_key(&certificate, &key).unwrap_err();
            assert!(error.to_string().contains(&format!("({expected})")), "{error}");
            assert_eq!(crate::error_chain(&error), error.to_string());
        }
    }
}
