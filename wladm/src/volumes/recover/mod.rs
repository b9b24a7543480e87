//! Gives a claim its data again, after the loss of a host or a restore of the cluster.

pub(crate) mod adopt;
pub(crate) mod failover;
pub(crate) mod plan;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod restored;
pub(crate) mod verifier;

#[cfg(test)]
mod tests;
