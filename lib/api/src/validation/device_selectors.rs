//! Validation of CEL device selectors.

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use crate::cel::{Type, device};

/// Upstream's `CELSelectorExpressionMaxCost`.
const MAX_COST: u64 = 1_000_000;
const TOO_COMPLEX: &str = "too complex, exceeds cost limit";

/// Drops cost errors, for an update that keeps the selectors: an object stored past the limit must stay writable.
pub(super) fn ratchet_cost(errs: &mut ErrorList) {
    errs.retain(|error| !error.message.ends_with(TOO_COMPLEX));
}

/// Validates a selector: it must compile, evaluate to a bool and stay within [`MAX_COST`].
pub(super) fn validate(expression: &FieldCursor, errs: &mut ErrorList) {
    let (text, bad_value) = (expression.str(), Value::from(expression.str()));
    let result =
        device::compile(text).map(|program| (program.result().clone(), device::estimate_cost(&program)));
    let expression = expression.with_value(&bad_value);
    match result {
        Err(msg) => expression.invalid(errs, &format!("compilation failed: {msg}")),
        Ok((Type::Dyn | Type::Simple("bool"), ..=MAX_COST)) => {}
        Ok((Type::Dyn | Type::Simple("bool"), _)) => expression.forbidden(errs, TOO_COMPLEX),
        Ok((other, _)) => {
            expression.invalid(errs, &format!("must evaluate to bool or the unknown type, not {other}"));
        }
    }
}
