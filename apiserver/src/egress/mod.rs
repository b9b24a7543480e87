//! Outbound connections: to kubelets, pods, services and webhooks.

pub(crate) mod credentials;
pub(crate) mod endpoints;
pub(crate) mod headers;
pub(crate) mod kubeconfig;
pub(crate) mod review;
pub(crate) mod sniff;
pub(crate) mod spdy_tunnel;
pub(crate) mod tunnel;
pub(crate) mod webhook;

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use process::tls::{TlsError, certificates, read};
use process::{Drain, Reloading};
use rustls::ClientConfig;

use self::tunnel::Target;
use crate::error::{Error, Source};
use crate::settings::KubeletArgs;
use crate::storage::Caches;
use crate::tls::{client, identity, paths, unverified};

const KUBELET_PORT: u16 = defaults::port::KUBELET;

/// Why a call to a webhook failed. Render it with `process::error_chain`. Dial errors read as Go's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("{0}")]
    Service(String),
    #[error("dial tcp: lookup {0}: {1}")]
    Dns(String, String),
    #[error("dial tcp {0}: connect: connection refused")]
    Refused(String),
    #[error("dial tcp {0}")]
    Connect(String, #[source] Source),
    #[error("tls: failed to verify certificate")]
    Certificate(#[source] Source),
    #[error("tls: handshake failed")]
    Handshake(#[source] Source),
    #[error("context deadline exceeded")]
    Timeout,
    /// An invalid request or CA bundle, or a failure of HTTP or of the shared client.
    #[error(transparent)]
    Other(Source),
}

impl CallError {
    fn other(error: impl Into<Source>) -> Self {
        Self::Other(error.into())
    }
}

/// Resolves nodes and services, and owns the connections to them.
pub(crate) struct Egress {
    pub(crate) caches: Arc<Caches>,
    /// Closes open connections at shutdown.
    pub(crate) drain: Drain,
    /// For pods and services, whose certificates nobody can verify.
    pub(crate) any_tls: Arc<ClientConfig>,
    kubelet_tls: Reloading<Arc<ClientConfig>>,
    /// For logs with `insecureSkipTLSVerifyBackend`, which reach a kubelet whose certificate has expired.
    pub(crate) unverified_kubelet_tls: Reloading<Arc<ClientConfig>>,
    kubelet_address_types: Vec<String>,
    /// Whether each call to a webhook picks an endpoint of its Service, instead of using the cluster IP.
    balances_webhooks: bool,
}

impl Egress {
    /// Reads the certificates that the flags name.
    pub(crate) fn new(
        flags: &KubeletArgs,
        balances_webhooks: bool,
        caches: Arc<Caches>,
        drain: Drain,
    ) -> Result<Self, TlsError> {
        let (kubelet_tls, any_tls) = (kubelet_client(flags)?, Arc::new(unverified(None)?));
        let unverified_kubelet_tls =
            kubelet_client(&KubeletArgs { kubelet_certificate_authority: None, ..flags.clone() })?;
        let kubelet_address_types = flags.kubelet_preferred_address_types.clone();
        Ok(Self {
            caches,
            drain,
            any_tls,
            kubelet_tls,
            unverified_kubelet_tls,
            kubelet_address_types,
            balances_webhooks,
        })
    }

    /// Resolves the kubelet of a node.
    pub(crate) async fn kubelet(&self, name: &str, path: String) -> Result<Target, Error> {
        let found = self.caches.live("", "nodes", "", name).await?;
        let node: Node = api::decode::from_slice(&found.json()).map_err(Error::internal)?;
        let status = node.status.unwrap_or_default();
        let addresses = status.addresses.unwrap_or_default();
        let kinds = &self.kubelet_address_types;
        let address = kinds.iter().find_map(|kind| addresses.iter().find(|address| address.type_ == *kind));
        let host = address.ok_or_else(|| {
            Error::internal(format!("no preferred addresses found; known addresses: {addresses:?}"))
        })?;
        let port = status
            .daemon_endpoints
            .and_then(|endpoints| endpoints.kubelet_endpoint)
            .map(|endpoint| endpoint.port);
        let port =
            port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0).unwrap_or(KUBELET_PORT);
        let (host, tls) = (host.address.clone(), Some(self.kubelet_tls.current()));
        Ok(Target { host, port, path, tls, name: None, client_host: None })
    }
}

fn kubelet_client(flags: &KubeletArgs) -> Result<Reloading<Arc<ClientConfig>>, TlsError> {
    let KubeletArgs {
        kubelet_client_certificate: certificate,
        kubelet_client_key: key,
        kubelet_certificate_authority: ca,
        ..
    } = flags.clone();
    Reloading::new(paths([&certificate, &key, &ca]), move || {
        let identity = identity(&certificate, &key)?;
        let identity = identity.as_ref().map(|(certificate, key)| (certificate.as_slice(), key.as_slice()));
        Ok(Arc::new(match &ca {
            Some(ca) => {
                let ca = read(ca)?;
                // An empty file must fail, or it would stand for the system's CAs.
                certificates(&ca)?;
                client(&ca, identity)?
            }
            None => unverified(identity)?,
        }))
    })
}
