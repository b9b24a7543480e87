//! Moves the built-in provisioner's local volumes between nodes.
//!
//! A control plane coordinates, and the two agents run rsync over a [`link`]. The order of operations, on which
//! the data's safety rests, is in [`coordinator`] and [`steps`]. Both do their I/O through traits, and so also run in
//! the simulation.

pub mod abandoned;
pub mod agent;
pub mod mover;
pub mod protocol;
pub(crate) mod stop;

pub(crate) mod live;
pub(crate) mod steps;

mod activity;
mod coordinator;
pub(crate) mod disk;
mod limits;
mod link;
mod meter;
mod rsync;
#[cfg(test)]
mod simulation;
