//! Public paths and types of earlier releases.
//!
//! The released `Config`, `Cluster` and `Host` are exhaustive, so they cannot gain a field. They are views of wladm's
//! own model, and the functions that take them keep the fields that a view lacks.

pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod host;

pub use crate::commands::{addons, address, apply, backup, federation, fleet, support, upgrade};

pub mod certs {
    pub use super::cluster::ensure_reservable;
    pub use crate::commands::certs::*;
}

#[cfg(test)]
mod tests;
