//! The commands that inspect and maintain a running cluster, such as `status`, `config` and `volume`, and the lock that
//! each of wladm's commands takes.

#![allow(missing_docs, reason = "internal to wladm; many fields mirror formats that docs/ describes")]

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

pub mod addons;
pub mod address;
pub mod config;
pub mod example;
pub mod federation;
pub mod kubeconfig;
pub mod locking;
mod raise;
pub mod status;
pub mod store;
pub mod support;
pub mod volume;
mod volume_import;
