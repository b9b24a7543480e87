//! The pod network (compare flannel and the portmap plugin): the CNI configuration, routes and tunnels to other
//! nodes, host ports, and masquerading of traffic that leaves the cluster.

pub(crate) mod attachments;
pub(crate) mod cni;
pub(crate) mod cursor;
pub(crate) mod fallback;
pub(crate) mod host_ports;
pub(crate) mod links;
pub(crate) mod nodes;
mod offload;
pub(crate) mod routes;
pub(crate) mod rules;
pub(crate) mod topology;
pub(crate) mod vxlan;
pub(crate) mod wireguard;

pub use nodes::Nodes;
pub use topology::PodNetwork;
