//! Writes OCI image archives, and the pause image that every node needs.

pub mod archive;
pub mod pause;
