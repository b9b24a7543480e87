//! The schedule and the verdicts of `cargo xtask soak`, as pure functions. `tests/tests/soak` applies them to a lab.

pub mod growth;
pub mod leftovers;
pub mod requests;
pub mod restarts;
pub mod schedule;
pub mod writes;
