//! What one host has another do in a rollout, and the binaries that go with it.

pub(crate) mod action;
pub(crate) mod order;
pub(crate) mod staging;
pub(crate) mod transfer;
