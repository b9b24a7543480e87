//! The commands that act on this host and its cluster, one file each.

pub mod config;
pub mod example;
pub mod init;
pub mod join;
pub mod kubeconfig;
pub mod node;
pub mod preflight;
pub mod reset;
pub mod setup;
pub mod status;
pub mod store;
pub mod token;
