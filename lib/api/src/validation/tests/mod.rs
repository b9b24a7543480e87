//! Tests that span the validation modules.

mod extreme;
