//! The endpoints of one Service port: the only part of a table that changes in place.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;

use super::BackendTls;

/// The HTTP version that the endpoints speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// HTTP/1.1, with upgrades such as WebSocket.
    #[default]
    Http1,
    /// HTTP/2, with prior knowledge unless the upstream has TLS; what gRPC needs.
    H2c,
}

/// A set of endpoints that take requests round-robin. Keep one across tables, and call [`Upstream::set_endpoints`] when
/// they change: every table that refers to it sees that at once.
#[derive(Debug)]
pub struct Upstream {
    name: Box<str>,
    protocol: Protocol,
    pub(crate) tls: Option<Arc<BackendTls>>,
    /// Whether the endpoints are from DNS, and so may lead back to the ingress.
    pub(crate) is_external: bool,
    endpoints: RwLock<Box<[SocketAddr]>>,
    next_index: AtomicUsize,
}

impl Upstream {
    /// Creates an upstream without endpoints, whose requests get 503. `name` is for the access log:
    /// `namespace/service:port`.
    pub fn new(name: &str, protocol: Protocol) -> Arc<Self> {
        Self::with(name, protocol, None, false)
    }

    pub(crate) fn with(
        name: &str,
        protocol: Protocol,
        tls: Option<Arc<BackendTls>>,
        is_external: bool,
    ) -> Arc<Self> {
        let (endpoints, next_index) = Default::default();
        Arc::new(Self { name: name.into(), protocol, tls, is_external, endpoints, next_index })
    }

    /// Replaces the endpoints. Requests in flight to a removed one finish.
    pub fn set_endpoints(&self, endpoints: Vec<SocketAddr>) {
        *self.endpoints.write() = endpoints.into();
    }

    /// The current endpoints.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.endpoints.read().to_vec()
    }

    /// The upstream's name in the access log.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The HTTP version that the endpoints speak.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.endpoints.read().is_empty()
    }

    /// The endpoint that `choose` finds among the current ones.
    pub(crate) fn select(
        &self,
        choose: impl FnOnce(&[SocketAddr]) -> Option<&SocketAddr>,
    ) -> Option<SocketAddr> {
        choose(&self.endpoints.read()).copied()
    }

    /// The next `eligible` endpoint in round-robin order.
    pub(crate) fn pick(&self, eligible: impl Fn(&SocketAddr) -> bool) -> Option<SocketAddr> {
        let endpoints = self.endpoints.read();
        let first = self.next_index.fetch_add(1, Ordering::Relaxed).checked_rem(endpoints.len())?;
        let in_turn = endpoints[first..].iter().chain(&endpoints[..first]);
        let (skipped, endpoint) = in_turn.enumerate().find(|(_, endpoint)| eligible(endpoint))?;
        // Otherwise the endpoint after a failed one would get both their shares.
        if skipped > 0 {
            self.next_index.fetch_add(skipped, Ordering::Relaxed);
        }
        Some(*endpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eligible_endpoints_get_equal_shares() {
        let upstream = Upstream::new("web", Protocol::Http1);
        upstream.set_endpoints((1..=3).map(|port| ([10, 0, 0, 1], port).into()).collect());
        let picked = [(); 4].map(|()| upstream.pick(|endpoint| endpoint.port() != 2).unwrap().port());
        assert_eq!(picked, [1, 3, 1, 3]);
        assert_eq!(upstream.pick(|_| false), None);
        upstream.set_endpoints(Vec::new());
        assert_eq!(upstream.pick(|_| true), None);
    }
}
