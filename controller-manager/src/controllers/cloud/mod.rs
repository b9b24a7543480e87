//! The controllers that keep Nodes and the cloud provider's machines in step. Each runs only if the provider has
//! its part; load balancers are in `loadbalancer.rs`.

pub(super) mod lifecycle;
pub(super) mod node;
pub(super) mod routes;
#[cfg(test)]
mod tests;
