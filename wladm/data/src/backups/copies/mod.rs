//! Which archives have a copy of which volume, and where those archives are.
//!
//! An archive may be encrypted, so its writer leaves an [`Index`] beside it. Each control plane publishes the indexes on
//! its disk as its [`Holdings`], and a [`Directory`] of all copies follows from those. The directory says what is
//! recoverable, and which archives a control plane must [`mirror`].

pub(crate) mod bucket;
pub(super) mod keeper;
pub(crate) mod local;
pub mod mirror;
pub(crate) mod repository;

mod directory;
mod findings;
mod holdings;
mod index;
mod orphans;
mod retention;
mod snapshots;
#[cfg(test)]
mod tests;

pub use self::directory::Directory;
pub(crate) use self::directory::Located;
pub(crate) use self::holdings::Holdings;
pub(crate) use self::index::Index;
pub(crate) use self::retention::Retention;
pub(crate) use self::snapshots::Check;
