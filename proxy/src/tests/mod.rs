//! Tests from objects to rules and events, without a kernel.

mod extreme;
pub(crate) mod guards;
