//! The TLS side of a port, which takes each handshake's certificate from the current table.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::server::{Accepted, Acceptor, ClientHello, ResolvesServerCert, ServerSessionMemoryCache};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::table::Listener;

/// The size of one port's TLS session cache.
const MAX_SESSIONS: usize = 2048;
/// Bounds a ClientHello with the headers of its records.
const MAX_HELLO_BYTES: usize = 64 << 10;

/// TLS 1.2 and 1.3, with HTTP/2 and HTTP/1.1 by ALPN.
pub(super) fn server_config(listener: Arc<ArcSwap<Listener>>) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(process::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver(listener)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config.session_storage = ServerSessionMemoryCache::new(MAX_SESSIONS);
    Arc::new(config)
}

/// Reads whole records until the ClientHello is complete. Returns it with their bytes.
pub(super) async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Accepted, Vec<u8>)> {
    const HANDSHAKE: u8 = 22;
    let (mut acceptor, mut read) = (Acceptor::default(), Vec::new());
    loop {
        let (start, mut header) = (read.len(), [0; 5]);
        stream.read_exact(&mut header).await?;
        let end = start + header.len() + usize::from(u16::from_be_bytes([header[3], header[4]]));
        if header[0] != HANDSHAKE || end > MAX_HELLO_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid ClientHello"));
        }
        read.extend(header);
        read.resize(end, 0);
        stream.read_exact(&mut read[start + header.len()..]).await?;
        let mut record = &read[start..];
        while !record.is_empty() && acceptor.read_tls(&mut record)? > 0 {}
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
            return Ok((accepted, read));
        }
    }
}

/// An SNI name as the table has it.
pub(super) fn host_name(server_name: &str) -> String {
    server_name.trim_end_matches('.').to_ascii_lowercase()
}

#[derive(Debug)]
struct Resolver(Arc<ArcSwap<Listener>>);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = host_name(hello.server_name().unwrap_or_default());
        self.0.load().tls.as_ref()?.select(&name, hello.signature_schemes())
    }
}
