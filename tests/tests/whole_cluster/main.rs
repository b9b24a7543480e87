//! A cluster's life as seen from a workstation, on empty hosts with a real sshd. `cargo xtask whole-cluster` runs
//! the written tests, `cargo xtask lifecycle` generated ones, and `./deploy/test --all` the one in `two_hosts`.
//!
//! Each written test is a list of stages that share a [`site::Site`].

mod disaster;
mod edits;
mod failures;
mod lifecycle;
mod lifetime;
mod nat;
mod network;
mod raise;
mod redis;
mod site;
mod sites;
mod sudo;
mod two_hosts;
