//! The endpoints of one Service port: the only part of a table that changes in place.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;

/// What the endpoints speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// HTTP/1.1, with upgrades such as WebSocket.
    #[default]
    Http1,
    /// HTTP/2 without TLS and with prior knowledge; what gRPC needs.
    H2c,
}

/// A set of endpoints that take requests in turn. Keep one across tables, and call
/// [`Upstream::set_endpoints`] when they change: every table that refers to it sees that at once.
#[derive(Debug)]
pub struct Upstream {
    name: Box<str>,
    protocol: Protocol,
    endpoints: RwLock<Box<[SocketAddr]>>,
    turn: AtomicUsize,
}

impl Upstream {
    /// Without endpoints, so its requests get 503. `name` is for the access log: `namespace/service:port`.
    pub fn new(name: &str, protocol: Protocol) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            protocol,
            endpoints: RwLock::default(),
            turn: AtomicUsize::new(0),
        })
    }

    /// Replaces the endpoints. Requests in flight to a removed one finish.
    pub fn set_endpoints(&self, endpoints: Vec<SocketAddr>) {
        *self.endpoints.write() = endpoints.into();
    }

    /// The current endpoints.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.endpoints.read().to_vec()
    }

    /// The name it was given.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// What the endpoints speak.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// The next endpoint in turn that is `eligible`.
    pub(crate) fn pick(&self, eligible: impl Fn(&SocketAddr) -> bool) -> Option<SocketAddr> {
        let endpoints = self.endpoints.read();
        let first = self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(endpoints.len())?;
        let in_turn = endpoints[first..].iter().chain(&endpoints[..first]);
        let (skipped, endpoint) = in_turn.enumerate().find(|(_, endpoint)| eligible(endpoint))?;
        // Or the endpoint after a failed one would get both their shares.
        if skipped > 0 {
            self.turn.fetch_add(skipped, Ordering::Relaxed);
        }
        Some(*endpoint)
    }
}
