//! The users' data: local volumes, and the backups of those and of the store.
//!
//! - [`volumes`]: what a node keeps, and how it is transferred, imported and moved
//! - [`backups`]: archives, their schedule and copies, `wladm backup`, and every restore and recovery
//! - [`transfer_server`]: the agent's end of the transfers of both

#![allow(missing_docs, reason = "internal to wladm; many fields mirror formats that docs/ describes")]

// The print macros shadow the standard ones, and escape control characters.
#[macro_use]
extern crate process;

pub mod backups;
pub mod blocking;
mod reserve;
pub mod space;
pub mod transfer_server;
pub mod volumes;
