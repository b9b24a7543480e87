//! TLS towards servers that the cluster's users run: webhooks, aggregated API servers, scheduler extenders.
//!
//! Many present a self-signed certificate that is marked as a CA. rustls rejects a CA as a server certificate; Go
//! accepts one that is among the trusted roots, and so does this verifier.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{TlsError, certificates, client_builder, finish, provider, read, unsupported};

/// Where Debian, Fedora and RHEL, SUSE and Alpine keep the system's CAs.
const SYSTEM_BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// A client that trusts `ca` and presents `identity` (certificate, key). An empty `ca` stands for the CAs in
/// `SSL_CERT_FILE`, or else the system's, as in Go.
pub fn trusting_client_config(ca: &[u8], identity: Option<(&[u8], &[u8])>) -> Result<ClientConfig, TlsError> {
    let trusted = if ca.is_empty() {
        certificates(&read(&system_bundle(std::env::var_os("SSL_CERT_FILE"), Path::exists))?)?
    } else {
        certificates(ca)?
    };
    verifying_client_config(super::root_store(&trusted)?, trusted, identity)
}

/// A client that accepts what `roots` have signed, and the `trusted` certificates themselves. `roots` is not empty.
pub(super) fn verifying_client_config(
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
    identity: Option<(&[u8], &[u8])>,
) -> Result<ClientConfig, TlsError> {
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
        .build()
        .expect("there is a CA, and no list of revoked certificates");
    let verifier = Arc::new(Verifier { chains, trusted });
    finish(client_builder()?.dangerous().with_custom_certificate_verifier(verifier), identity)
}

fn system_bundle(configured: Option<OsString>, exists: fn(&Path) -> bool) -> PathBuf {
    let found = || SYSTEM_BUNDLES.into_iter().find(|path| exists(path.as_ref())).unwrap_or(SYSTEM_BUNDLES[0]);
    configured.filter(|path| !path.is_empty()).unwrap_or_else(|| found().into()).into()
}

/// Accepts certificates that a trusted CA has signed, and the trusted certificates themselves.
#[derive(Debug)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let rejection = match self.chains.verify_server_cert(server, others, name, response, now) {
            Ok(verified) => return Ok(verified),
            Err(rejection) => unsupported::explain_rejection(rejection, server),
        };
        if !self.trusted.iter().any(|one| one == server) || !is_valid(server, now) {
            return Err(rejection);
        }
        verify_server_name(&ParsedCertificate::try_from(server).map_err(|_| rejection)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

fn is_valid(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let (validity, now) = (parsed.validity(), i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;
    use crate::tls::tests::testdata;

    #[test]
    fn the_systems_cas_are_found_on_fedora_and_by_the_environment() {
        let on_fedora: fn(&Path) -> bool = |path| path.starts_with("/etc/pki");
        assert_eq!(system_bundle(None, on_fedora), Path::new("/etc/pki/tls/certs/ca-bundle.crt"));
        assert_eq!(system_bundle(Some("/own.crt".into()), on_fedora), Path::new("/own.crt"));
        assert_eq!(system_bundle(Some("".into()), |_| true), Path::new("/etc/ssl/certs/ca-certificates.crt"));
    }

    #[test]
    fn a_trusted_certificate_may_be_its_own_ca() {
        let make = || {
            let mut params = CertificateParams::new(vec!["hook.ns.svc".to_owned()]).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap()
        };
        let (own, other) = (make(), make());
        let mut roots = RootCertStore::empty();
        roots.add(own.der().clone()).unwrap();
        let chains =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build().unwrap();
        let verifier = Verifier { chains, trusted: vec![own.der().clone()] };
        let accepts = |certificate: &CertificateDer<'_>, name: &str, now: UnixTime| {
            verifier
                .verify_server_cert(certificate, &[], &name.to_owned().try_into().unwrap(), &[], now)
                .is_ok()
        };
        assert!(accepts(own.der(), "hook.ns.svc", UnixTime::now()));
        assert!(!accepts(own.der(), "other.ns.svc", UnixTime::now()));
        assert!(!accepts(other.der(), "hook.ns.svc", UnixTime::now()));
        assert!(!accepts(own.der(), "hook.ns.svc", UnixTime::since_unix_epoch(Duration::from_secs(1))));
    }

    #[test]
    fn a_rejection_names_an_unsupported_extension() {
        let ca_key = KeyPair::generate().unwrap();
        let ca = CertificateParams::default().self_signed(&ca_key).unwrap();
        let issuer = rcgen::Issuer::new(CertificateParams::default(), ca_key);
        let roots = Arc::new(crate::tls::roots(ca.pem().as_bytes()).unwrap());
        let chains = WebPkiServerVerifier::builder_with_provider(roots, provider()).build().unwrap();
        let verifier = Verifier { chains, trusted: Vec::new() };

        let [mut as_ca, mut any_usage, mut critical] =
            [(); 3].map(|()| CertificateParams::new(vec!["a".to_owned()]).unwrap());
        as_ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        any_usage.extended_key_usages.push(rcgen::ExtendedKeyUsagePurpose::Any);
        critical
            .custom_extensions
            .push(rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 0]));
        critical.custom_extensions[0].set_criticality(true);

        for (params, expected) in
            [(as_ca, "CA:TRUE"), (any_usage, "anyExtendedKeyUsage"), (critical, "a critical extension")]
        {
            let server = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
            let result = verifier.verify_server_cert(
                server.der(),
                &[],
                &"a".try_into().unwrap(),
                &[],
                UnixTime::now(),
            );
            let error = result.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_damaged_entry_of_a_bundle_is_named() {
        for body in ["AAAA", "not base64!"] {
            let damaged = format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
            let mut entries = [testdata("p521.crt"), damaged.into_bytes()];

            for expected in ["certificate 2 of", "certificate 1 of"] {
                let error = trusting_client_config(&entries.concat(), None).unwrap_err().to_string();
                assert!(error.starts_with(expected), "{error}");
                entries.reverse();
            }
        }
    }

    #[test]
    fn a_rejection_names_what_is_unsupported() {
        let roots = Arc::new(crate::tls::roots(&testdata("p521.crt")).unwrap());
        let chains = WebPkiServerVerifier::builder_with_provider(roots, provider()).build().unwrap();
        let verifier = Verifier { chains, trusted: Vec::new() };
        let (name, now) = ("a".try_into().unwrap(), UnixTime::since_unix_epoch(Duration::from_secs(1 << 31)));

        for (file, expected) in [
            ("by-p521-sha256.crt", "a CA's key of the type ECDSA P-521 is unsupported"),
            ("by-p521-sha512.crt", "a signature by ECDSA with SHA-512 is unsupported"),
            ("version-1.crt", "X.509 version 1 is unsupported"),
        ] {
            let server = certificates(&testdata(file)).unwrap().remove(0);
            let error = verifier.verify_server_cert(&server, &[], &name, &[], now).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
