//! Tests that span the validation modules.

mod custom;
mod extreme;
