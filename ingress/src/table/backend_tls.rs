//! The TLS client that connects to an upstream's endpoints.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use process::tls;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Protocol;

static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// The default verifies nothing.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct TlsSettings {
    /// The CAs to verify against, in PEM; empty for the system's.
    pub ca: Option<Vec<u8>>,

    /// The client certificate and its key, in PEM.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

#[derive(Debug)]
pub(crate) struct BackendTls {
    /// Unique in the process. Connections are shared only under one ID.
    pub id: u64,
    server_name: Option<ServerName<'static>>,
    http1: Arc<ClientConfig>,
    http2: Arc<ClientConfig>,
}

impl BackendTls {
    pub(crate) fn new(settings: &TlsSettings) -> Result<Self, String> {
        let identity = settings.identity.as_ref().map(|(chain, key)| (&**chain, &**key));
        let config = match &settings.ca {
            Some(ca) => tls::trusting_client_config(ca, identity),
            None => tls::unverified_client_config(identity),
        };
        // Without its sources, which may quote a Secret.
        let mut config = config.map_err(|error| error.to_string())?;
        let [http1, http2] = ["http/1.1", "h2"].map(|protocol| {
            config.alpn_protocols = vec![protocol.into()];
            Arc::new(config.clone())
        });
        Ok(Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), server_name: None, http1, http2 })
    }

    /// A client with the same trust and another ID. Without a name it sends no SNI.
    pub(crate) fn with_server_name(&self, name: Option<String>) -> Result<Self, String> {
        let (http1, http2) = (self.http1.clone(), self.http2.clone());
        let server_name = name.map(ServerName::try_from).transpose();
        let server_name = server_name.map_err(|_| "the server name is not a DNS name")?;
        Ok(Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), server_name, http1, http2 })
    }

    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
        protocol: Protocol,
    ) -> io::Result<TlsStream<TcpStream>> {
        let name = self.server_name.clone().unwrap_or(stream.peer_addr()?.ip().into());
        let config = if protocol == Protocol::H2c { &self.http2 } else { &self.http1 };
        TlsConnector::from(config.clone()).connect(name, stream).await
    }
}
