//! Certificates for Ingresses from an ACME CA (RFC 8555), by HTTP-01 or DNS-01. See
//! `docs/network/acme.md`. Kubernetes has no counterpart; the closest is cert-manager with its ingress-shim.

mod account;
mod certificate;
mod challenges;
mod config_map;
mod controller;
mod dns;
mod error;
mod exclusive_hosts;
#[cfg(test)]
mod fake_api;
mod host_locks;
mod methods;
mod names;
mod options;
mod order;
mod rate_limits;
mod request;
mod transport;
mod zones;

pub use controller::start;
pub use options::{Options, Policy, directory_url, host_name};
pub use zones::Zones;
