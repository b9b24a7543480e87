//! The pod network: addresses for this node's pods, routes to those of others, host ports, and the
//! node's own address for pods that call the world.

pub(crate) mod attachments;
pub mod cni;
pub(crate) mod host_ports;
mod inotify;
pub(crate) mod links;
pub mod nodes;
pub(crate) mod routes;
pub mod rules;
pub(crate) mod topology;
mod vxlan;

pub use nodes::Nodes;
pub use topology::PodNetwork;
