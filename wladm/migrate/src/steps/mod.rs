//! The commands that the plan's scripts call.

mod apply;
mod checksums;
mod cluster;
mod copy;
mod place;
mod pod;

pub(crate) use self::apply::ApplyArgs;
pub(crate) use self::copy::{ExportArgs, ImportArgs};
