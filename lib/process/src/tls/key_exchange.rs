//! Makes servers use the key exchange group that the client prefers.
//!
//! rustls picks P-384 whenever both sides list it. Go and browsers list it last and send no key share for it, so they
//! would pay a HelloRetryRequest, and the server several times the CPU.

use std::io;
use std::sync::Arc;

use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{ActiveKeyExchange, SupportedKxGroup};
use rustls::{NamedGroup, ProtocolVersion, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};

/// A client sends a key share for the first.
pub(super) static GROUPS: [&dyn SupportedKxGroup; 3] = [X25519, SECP256R1, &P384];

tokio::task_local! {
    /// Scoped to one handshake, since the groups of a `ServerConfig` cannot be replaced.
    static PREFERS_P384: bool;
}

/// Performs a server's handshake. Use it instead of `TlsAcceptor`, which would pick P-384.
pub async fn accept<S>(stream: S, config: Arc<ServerConfig>) -> io::Result<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    finish_accept(LazyConfigAcceptor::new(Default::default(), stream).await?, config).await
}

/// Performs the part of a server's handshake that follows the ClientHello.
pub async fn finish_accept<S>(start: StartHandshake<S>, config: Arc<ServerConfig>) -> io::Result<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let hello = start.client_hello();
    let offered = hello.named_groups().unwrap_or_default();
    let preferred = offered.iter().find(|name| GROUPS.iter().any(|group| group.name() == **name));
    let prefers_p384 = preferred == Some(&NamedGroup::secp384r1);
    // `into_stream` already picks the group, so it runs inside the scope.
    PREFERS_P384.scope(prefers_p384, async { start.into_stream(config).await }).await
}

/// P-384, hidden from a server whose client prefers another group. Clients always offer it.
#[derive(Debug)]
struct P384;

impl SupportedKxGroup for P384 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        SECP384R1.start()
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp384r1
    }

    fn usable_for_version(&self, _: ProtocolVersion) -> bool {
        PREFERS_P384.try_with(|prefers| *prefers).unwrap_or(true)
    }
}

#[cfg(test)]
mod tests {
    use rustls::crypto::CryptoProvider;
    use rustls::{ClientConfig, HandshakeKind};

    use super::*;
    use crate::tls::{provider, roots, server_config};

    #[tokio::test]
    async fn the_clients_first_group_is_used_without_a_retry() {
        let made = rcgen::generate_simple_self_signed(["server".to_owned()]).unwrap();
        let cert = made.cert.pem().into_bytes();
        let server = server_config(&cert, made.signing_key.serialize_pem().as_bytes(), None).unwrap();
        for (groups, expected) in [
            (provider().kx_groups.clone(), NamedGroup::X25519),
            (vec![SECP256R1, SECP384R1, X25519], NamedGroup::secp256r1),
            (vec![SECP384R1, X25519], NamedGroup::secp384r1),
            (vec![SECP384R1], NamedGroup::secp384r1),
        ] {
            for version in rustls::ALL_VERSIONS {
                let provider =
                    CryptoProvider { kx_groups: groups.clone(), ..Arc::unwrap_or_clone(provider()) };
                let client = ClientConfig::builder_with_provider(provider.into())
                    .with_protocol_versions(&[version])
                    .unwrap()
                    .with_root_certificates(roots(&cert).unwrap())
                    .with_no_client_auth();
                let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
                let (near, far) = tokio::io::duplex(1 << 16);
                let connect = connector.connect("server".try_into().unwrap(), near);
                let (stream, _) = tokio::try_join!(connect, accept(far, server.clone())).unwrap();
                let session = stream.get_ref().1;
                assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), expected);
                assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
            }
        }
    }
}
