//! What the cross-component tests share: the lab they run on, and the recordings they compare with.

pub mod behaviour;
pub mod crd;
pub mod golden;
pub mod http;
pub mod lab;
pub mod lifecycle;
pub mod namespace;
pub mod network;
pub mod running;
pub mod script;
pub mod server;
pub mod soak;
pub mod tables;
pub mod timing;
pub mod wire;

use anyhow::Context;

/// A path among the recordings of upstream, which are not part of the project: see docs/develop/testing.md.
pub fn recordings(below: &str) -> anyhow::Result<std::path::PathBuf> {
    let root = std::env::var_os("WINDLASS_RECORDINGS").context("WINDLASS_RECORDINGS is not set")?;
    Ok(std::path::Path::new(&root).join(below))
}
