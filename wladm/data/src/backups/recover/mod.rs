//! Gives a claim its data again, after the loss of a host or a restore of the cluster.

pub mod adopt;
pub(crate) mod failover;
pub(crate) mod plan;
pub mod repair;
pub(crate) mod restore;
pub(crate) mod restored;
pub mod verifier;

#[cfg(test)]
mod tests;
