//! Certificates for Ingresses from an ACME CA (RFC 8555), by HTTP-01 through the built-in ingress. See
//! `docs/network/acme.md`. Kubernetes has no counterpart; the closest is cert-manager with its ingress-shim.

mod account;
mod certificate;
mod challenges;
mod config_map;
mod controller;
mod error;
mod host_locks;
mod options;
mod order;
mod rate_limits;
mod request;
mod transport;

pub use controller::start;
pub use options::{Options, directory_url};
