//! Tests from objects to rules and events.

mod draw;
mod election;
mod extreme;
pub(crate) mod guards;
mod memory;
