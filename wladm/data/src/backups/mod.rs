//! All that concerns backups, but for their part of the cluster's configuration.
//!
//! - `archive`, [`framing`], `encryption` and `volume_data`: what an archive holds
//! - [`save`], [`catalog`], `s3` and `restic`: how it is written, and where it is kept
//! - [`schedule`], [`copies`] and [`status`]: what the agents take, mirror, prune and report
//! - [`survey`] and [`recover`]: which copy of a volume is current, and how its claim gets it back
//! - [`commands`]: `wladm backup`, `wladm restore` and `wladm volume recover`

pub(crate) mod annotations;
pub(crate) mod archive;
pub mod catalog;
pub mod commands;
pub mod copies;
pub(crate) mod encryption;
pub(crate) mod local_data;
pub mod recover;
mod restic;
pub(crate) mod s3;
pub mod save;
pub mod schedule;
pub mod status;
pub(crate) mod store_binary;
pub mod survey;
pub mod volume_data;

pub mod framing;
#[cfg(test)]
mod tests;
