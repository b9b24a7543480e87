//! What one host has another do in a rollout, and the binaries that go with it.

pub mod action;
pub mod order;
pub mod staging;
pub mod transfer;
