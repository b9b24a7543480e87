//! The commands that act on this host and its cluster, one file each.

pub(crate) mod config;
pub(crate) mod example;
pub(crate) mod image;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod kubeconfig;
pub(crate) mod node;
pub(crate) mod reset;
pub(crate) mod setup;
pub(crate) mod status;
pub(crate) mod token;
