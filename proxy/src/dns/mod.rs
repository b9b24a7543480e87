//! Cluster DNS on this node, in place of CoreDNS and NodeLocal DNSCache: Services, endpoints and pods (Kubernetes DNS
//! specification 1.1.0), imported Services under `clusterset.local`, and forwarding of all other names.

mod bootstrap;
mod clusterset;
mod custom;
mod forward;
mod lifecycle;
mod names;
mod resolver;
mod server;
mod snapshot;
mod standby;
mod stubs;
mod zone;

pub use custom::CustomConfig;
pub(crate) use lifecycle::DnsService;
pub use lifecycle::remove_state;
pub use resolver::{Reply, Resolver, encode};
pub use standby::Standby;
pub use stubs::{StubDomain, StubDomains};
pub use zone::{Answer, Zone};

/// The port of cluster DNS, and of other servers unless one is given.
pub(crate) const PORT: u16 = 53;
/// The port on which the proxy listens, and to which its rules translate [`PORT`].
pub(crate) const LISTEN_PORT: u16 = crate::reserved::DNS_LISTEN_PORT;
