//! Turns a container of a pod's specification into what the runtime needs to make it.

pub(crate) mod environment;
pub(crate) mod expansion;
pub(crate) mod security;

mod config;
pub(crate) mod dns;
mod env_file;
mod mounts;
mod services;

pub(crate) use config::{Place, config, join_user_namespace, with_target};
