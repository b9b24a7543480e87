//! Proof that a worker has an address, similar to ACME's TLS-ALPN-01 (RFC 8737): the approver connects to the kubelet's
//! port there and reads the certificate. Until the kubelet runs, `wladm join` serves a self-signed one for the CSR's key.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::libc::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The kubelet's port, which is open to control planes and reserved from Services and host ports.
pub const PORT: u16 = defaults::port::KUBELET;
/// Allows for two lost SYNs.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HANDSHAKES: usize = 64;

/// The result of a [`probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The server's leaf, unverified.
    Certificate(CertificateDer<'static>),
    /// A server accepted the connection but completed no TLS handshake.
    NoHandshake,
    /// A host has the address, and nothing listens on the port.
    Refused,
    /// The address is unused, filtered or behind NAT.
    Unreachable,
    /// This host lacked descriptors or memory for the probe.
    Failed,
}

/// Reads the certificate of the server at `address`. Sends nothing but a handshake.
pub async fn probe(address: SocketAddr) -> Response {
    let socket = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(socket)) => socket,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Response::Refused,
        Ok(Err(error)) if matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOBUFS | ENOMEM)) => {
            return Response::Failed;
        }
        _ => return Response::Unreachable,
    };
    let handshake = async {
        let connector = TlsConnector::from(Arc::new(process::tls::unverified_client_config(None).ok()?));
        let stream = connector.connect(address.ip().into(), socket).await.ok()?;
        stream.get_ref().1.peer_certificates()?.first().cloned()
    };
    timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .ok()
        .flatten()
        .map_or(Response::NoHandshake, Response::Certificate)
}

/// Responds to probes with `key` while `request` runs. A kubelet that already has the port responds by itself.
pub(crate) async fn serve_during(
    addresses: impl Iterator<Item = IpAddr>,
    key: &KeyPair,
    request: impl Future<Output = Result<()>>,
) -> Result<()> {
    let config = server_config(key)?;
    let mut servers = JoinSet::new();
    for address in addresses.map(|address| SocketAddr::new(address, PORT)) {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            bound => {
                let listener = bound.with_context(|| format!("cannot listen on {address}"))?;
                servers.spawn(serve(listener, config.clone()));
            }
        }
    }
    let result = request.await;
    servers.shutdown().await;
    result
}

fn server_config(key: &KeyPair) -> Result<Arc<ServerConfig>> {
    let certificate = CertificateParams::default().self_signed(key)?.pem();
    Ok(process::tls::server_config(certificate.as_bytes(), key.serialize_pem().as_bytes(), None)?)
}

async fn serve(listener: TcpListener, config: Arc<ServerConfig>) {
    let mut handshakes = JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        if handshakes.len() == MAX_HANDSHAKES {
            handshakes.join_next().await;
        }
        handshakes.spawn(timeout(HANDSHAKE_TIMEOUT, process::tls::accept(socket, config.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_reads_the_key_beside_an_idle_connection() {
        let (key, listener) =
            (crate::pki::new_key().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, server_config(&key).unwrap()));
        let _idle = TcpStream::connect(address).await.unwrap();
        let Response::Certificate(der) = probe(address).await else { panic!("no certificate") };
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(&*certificate.public_key().subject_public_key.data, key.public_key_raw());
    }

    #[tokio::test]
    async fn a_closed_port_differs_from_a_server_without_tls() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        assert_eq!(probe(address).await, Response::Refused);
        let listener = socket.listen(1).unwrap();
        let (response, ()) = tokio::join!(probe(address), async { drop(listener.accept().await) });
        assert_eq!(response, Response::NoHandshake);
    }
}
