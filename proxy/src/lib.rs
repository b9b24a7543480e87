//! `windlass-proxy`: the network of one node. Services and host ports as nftables, the pod network,
//! load-balancer addresses, cluster DNS.
//!
//! - `daemon`, `cluster`, `sync`: startup, informer caches, and the sync loop with its reconcilers
//! - `rules`: the desired nftables state, as a function of the cluster
//! - `services`, `policy`: Services and NetworkPolicies
//! - `pods`: CNI configuration, routes, VXLAN, WireGuard, host ports
//! - `balancer`, `dns`: load-balancer addresses and cluster DNS
//! - `firewall`: accept rules in iptables and firewalld
//! - `nft`: nftables tables and their transactions

mod address;
pub mod balancer;
mod bisect;
pub mod cleanup;
pub mod cluster;
mod conntrack;
pub mod daemon;
pub mod dns;
mod firewall;
pub mod flags;
pub mod metrics;
pub mod nft;
mod ops;
pub mod pods;
pub mod policy;
pub mod preflight;
mod problems;
mod reserved;
pub mod rules;
mod services;
mod subnets;
pub mod sync;
pub mod sysctl;
#[cfg(test)]
mod tests;
