//! Expressions that choose devices.

use serde_json::Value;

use super::at::{At, Faults};
use crate::cel::{Type, device};

/// An expression must compile and say yes or no.
pub(super) fn check(expression: &At<'_, '_>, faults: &mut Faults) {
    let (text, shown) = (expression.text(), Value::from(expression.text()));
    let result = device::compile(text).map(|program| program.result().clone());
    let expression = expression.showing(&shown);
    match result {
        Err(why) => expression.invalid(faults, &format!("compilation failed: {why}")),
        Ok(Type::Dyn | Type::Simple("bool")) => {}
        Ok(other) => {
            expression.invalid(faults, &format!("must evaluate to bool or the unknown type, not {other}"));
        }
    }
}
