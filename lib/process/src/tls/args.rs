//! `--tls-min-version` and `--tls-cipher-suites`, with the names and values of upstream's components.

use std::sync::Arc;

use clap::Args;
use rustls::{ServerConfig, SupportedCipherSuite};

use super::{TlsError, provider, server_config_with};

const VERSIONS: [&str; 4] = ["VersionTLS10", "VersionTLS11", "VersionTLS12", "VersionTLS13"];

/// Suites that upstream's flag accepts and rustls does not implement. Allowing one of them changes nothing.
const UNIMPLEMENTED_SUITES: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// The protocol versions and cipher suites that a TLS server accepts. The default is TLS 1.2 and 1.3 with all suites.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsArgs {
    /// Minimum TLS version of the server. Versions before 1.2 are never served. [default: VersionTLS12]
    #[arg(long, value_name = "VERSION", value_parser = VERSIONS)]
    pub tls_min_version: Option<String>,
    /// Cipher suites allowed with TLS 1.2, by their IANA names; TLS 1.3 always has all of its own.
    /// [default: all with ECDHE and GCM or ChaCha20]
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', value_parser = suite)]
    pub tls_cipher_suites: Vec<String>,
}

impl TlsArgs {
    /// Fails on an unknown version or suite. For values from a configuration file; clap has checked those of flags.
    pub fn validate(&self) -> Result<(), String> {
        if let Some(version) = self.tls_min_version.as_deref().filter(|version| !VERSIONS.contains(version)) {
            return Err(format!(
                "unknown TLS version {version:?}; it must be one of {}",
                VERSIONS.join(", ")
            ));
        }
        self.tls_cipher_suites.iter().try_for_each(|name| suite(name).map(drop))
    }

    /// As [`server_config`](super::server_config), restricted to the allowed versions and suites.
    pub fn server_config(
        &self,
        cert: &[u8],
        key: &[u8],
        client_ca: Option<&[u8]>,
    ) -> Result<Arc<ServerConfig>, TlsError> {
        self.validate().map_err(|why| TlsError::Refused(rustls::Error::General(why)))?;
        let mut provider = Arc::unwrap_or_clone(provider());
        provider.cipher_suites.retain(|suite| self.allows(*suite));
        server_config_with(Arc::new(provider), cert, key, client_ca.map(super::client_verifier).transpose()?)
    }

    fn allows(&self, suite: SupportedCipherSuite) -> bool {
        let names = &self.tls_cipher_suites;
        let is_listed = names.is_empty() || names.iter().any(|name| is_named(suite, name));
        suite.tls13().is_some() || is_listed && self.tls_min_version.as_deref() != Some("VersionTLS13")
    }
}

fn suite(name: &str) -> Result<String, String> {
    let implemented = provider().cipher_suites.clone();
    if UNIMPLEMENTED_SUITES.contains(&name) || implemented.iter().any(|suite| is_named(*suite, name)) {
        return Ok(name.to_owned());
    }
    let names: Vec<_> = implemented.into_iter().map(iana_name).collect();
    Err(format!("unknown cipher suite {name:?}; the implemented ones are {}", names.join(", ")))
}

/// Upstream also knows the ChaCha20 suites of TLS 1.2 by names without the hash.
fn is_named(suite: SupportedCipherSuite, name: &str) -> bool {
    let own = iana_name(suite);
    own == name || name.ends_with("_WITH_CHACHA20_POLY1305") && own.strip_suffix("_SHA256") == Some(name)
}

fn iana_name(suite: SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use rustls::version::{TLS12, TLS13};
    use rustls::{CipherSuite, ClientConfig, SupportedProtocolVersion};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        tls: TlsArgs,
    }

    /// The suite that a client of one version agrees on with a server that has the flag.
    async fn negotiate(flag: &str, version: &'static SupportedProtocolVersion) -> Option<CipherSuite> {
        let made = rcgen::generate_simple_self_signed(["server".to_owned()]).unwrap();
        let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let server = Flags::parse_from(["", flag]).tls.server_config(cert.as_bytes(), key.as_bytes(), None);
        let client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(super::super::roots(cert.as_bytes()).unwrap())
            .with_no_client_auth();
        let (near, far) = tokio::io::duplex(1 << 16);
        let connect = TlsConnector::from(Arc::new(client)).connect("server".try_into().unwrap(), near);
        let (connected, _) = tokio::join!(connect, TlsAcceptor::from(server.unwrap()).accept(far));
        Some(connected.ok()?.get_ref().1.negotiated_cipher_suite()?.suite())
    }

    #[tokio::test]
    async fn handshakes_keep_to_the_flags() {
        let chacha = "--tls-cipher-suites=TLS_RSA_WITH_RC4_128_SHA,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
        for (flag, has_tls12) in [
            ("--tls-min-version=VersionTLS10", true),
            ("--tls-min-version=VersionTLS12", true),
            ("--tls-min-version=VersionTLS13", false),
            ("--tls-cipher-suites=TLS_AES_128_GCM_SHA256", false),
            (chacha, true),
        ] {
            assert_eq!(negotiate(flag, &TLS12).await.is_some(), has_tls12, "{flag}");
            assert!(negotiate(flag, &TLS13).await.is_some(), "{flag}");
        }
        let expected = CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256;
        assert_eq!(negotiate(chacha, &TLS12).await, Some(expected));
    }

    #[test]
    fn unknown_names_are_rejected() {
        for flag in ["--tls-min-version=TLS1.3", "--tls-cipher-suites=TLS_AES_128_GCM"] {
            assert!(Flags::try_parse_from(["", flag]).is_err(), "{flag}");
        }
        assert!(
            TlsArgs { tls_min_version: Some("1.3".to_owned()), ..TlsArgs::default() }.validate().is_err()
        );
    }
}
