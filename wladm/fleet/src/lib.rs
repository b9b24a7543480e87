//! The commands that add, upgrade and remove a cluster's hosts and their credentials, and the [`model`] of the cluster by
//! which they judge it.

#![allow(missing_docs, reason = "internal to wladm; many fields mirror formats that docs/ describes")]

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

pub mod all_hosts;
pub mod apply;
pub mod certs;
mod drain;
pub mod init;
pub mod join;
pub mod model;
pub mod node;
pub mod preflight;
pub mod reset;
pub mod token;
pub mod upgrade;
