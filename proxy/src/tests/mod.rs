//! Tests from objects to rules and events.

mod draw;
mod extreme;
pub(crate) mod guards;
mod memory;
mod mixed_releases;
