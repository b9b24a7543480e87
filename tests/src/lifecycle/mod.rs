//! The decisions of `cargo xtask lifecycle`, as pure functions. `tests/tests/whole_cluster/lifecycle` acts on them.

pub mod remedy;
pub mod sequence;
