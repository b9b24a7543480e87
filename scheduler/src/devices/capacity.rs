//! How much of a device's capacity a request consumes (KEP-5075).

use api::pod::Amounts;
use api::quantity::Quantity;
use k8s_openapi::api::resource::v1::{CapacityRequestPolicyRange, Device, DeviceCapacity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

const NOT_REPRESENTABLE: &str = "capacity request cannot be represented in the device's range arithmetic";

/// Parses a quantity, which the API server has validated.
pub(super) fn amount(text: &Text) -> Quantity {
    Quantity::parse(&text.0).unwrap_or_default()
}

/// What the request takes of each capacity of the device; `None` if even the unused device cannot serve it.
/// Fails for an amount that cannot be counted.
pub(super) fn consumption(
    device: &Device,
    requested: &Amounts,
    allows_fractions: bool,
) -> Result<Option<Amounts>, String> {
    let is_there = |name: &String| device.capacity.as_ref().is_some_and(|all| all.contains_key(name));
    if !requested.keys().all(is_there) {
        return Ok(None);
    }

    let is_shared = device.allow_multiple_allocations == Some(true);
    let consumed = device.capacity.iter().flatten().map(|(name, capacity)| {
        let requested = requested.get(name).copied();
        let consumed = round_up(capacity, requested, allows_fractions)
            .map_err(|why| format!("capacity {name:?}: {why}"))?;
        // A negative share would add to the device's capacity.
        if (is_shared || requested.is_some())
            && consumed.is_some_and(|consumed| consumed < Quantity::default())
        {
            return Err(format!("capacity {name:?}: capacity value is negative"));
        }
        Ok(consumed
            .filter(|consumed| *consumed <= amount(&capacity.value))
            .map(|consumed| (name.clone(), consumed)))
    });
    Ok(consumed.collect::<Result<Vec<_>, String>>()?.into_iter().collect())
}

/// Whether the device has `more` left beside what is `used`.
pub(super) fn has_capacity(device: &Device, used: &Amounts, more: &Amounts) -> bool {
    device.capacity.iter().flatten().all(|(name, capacity)| {
        let of = |amounts: &Amounts| amounts.get(name).copied().unwrap_or_default();
        of(used) + of(more) <= amount(&capacity.value)
    })
}

/// The least amount that the policy allows and that covers the request. Without a request, it is the
/// policy's default, or else everything.
fn round_up(
    capacity: &DeviceCapacity,
    requested: Option<Quantity>,
    allows_fractions: bool,
) -> Result<Option<Quantity>, &'static str> {
    let policy = capacity.request_policy.as_ref();
    let Some(requested) = requested else {
        return Ok(Some(amount(
            policy.and_then(|policy| policy.default.as_ref()).unwrap_or(&capacity.value),
        )));
    };
    let Some(policy) = policy else { return Ok(Some(requested)) };
    if let Some(values) = policy.valid_values.as_ref().filter(|values| !values.is_empty()) {
        return Ok(values.iter().map(amount).filter(|value| *value >= requested).min());
    }

    let Some(range) = &policy.valid_range else { return Ok(Some(requested)) };
    let min = amount(&range.min);
    let rounded = match range.step.as_ref().map(amount) {
        _ if requested <= min => min,
        Some(step) if step > Quantity::default() => {
            let in_millis = allows_fractions && counts_in_millis(range);
            next_step(requested, min, step, in_millis).ok_or(NOT_REPRESENTABLE)?
        }
        _ => requested,
    };
    Ok(range.max.as_ref().is_none_or(|max| rounded <= amount(max)).then_some(rounded))
}

/// Whether the range has a fraction, and all its amounts are whole thousandths.
fn counts_in_millis(range: &CapacityRequestPolicyRange) -> bool {
    let amounts = || [&range.min].into_iter().chain(&range.max).chain(&range.step).map(amount);
    amounts().any(|one| Quantity::from_value(one.value()) != one) && amounts().all(is_in_millis)
}

fn is_in_millis(amount: Quantity) -> bool {
    Quantity::from_milli(amount.milli()) == amount
}

/// The first step above `min` that covers the request; `None` if 64 bits of units or thousandths cannot hold it.
fn next_step(requested: Quantity, min: Quantity, step: Quantity, in_millis: bool) -> Option<Quantity> {
    let count = if in_millis { Quantity::milli } else { Quantity::value };
    let quantity = if in_millis { Quantity::from_milli } else { Quantity::from_value };

    let steps = (count(requested - min) - 1) / count(step) + 1;
    let rounded = min + quantity(steps.checked_mul(count(step))?);
    let is_exact = !in_millis || is_in_millis(requested);
    (is_exact && (requested..=quantity(i64::MAX)).contains(&rounded)).then_some(rounded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_request_is_rounded_up_to_what_the_policy_allows() {
        let range = json!({"default": "2", "validRange": {"min": "2", "step": "3", "max": "8"}});
        let values = json!({"default": "1", "validValues": ["1", "4"]});
        for (policy, requested, expected) in [
            (&Value::Null, None, Some(10)),
            (&Value::Null, Some(3), Some(3)),
            (&Value::Null, Some(11), None),
            (&range, None, Some(2)),
            (&range, Some(1), Some(2)),
            (&range, Some(3), Some(5)),
            (&range, Some(8), Some(8)),
            (&range, Some(9), None),
            (&values, Some(2), Some(4)),
            (&values, Some(5), None),
        ] {
            let device =
                json!({"name": "d", "capacity": {"memory": {"value": "10", "requestPolicy": policy}}});
            let amounts = requested.map(|amount| ("memory".to_owned(), Quantity::from_value(amount)));
            let consumed =
                consumption(&serde_json::from_value(device).unwrap(), &amounts.into_iter().collect(), true);
            assert_eq!(
                consumed.unwrap().map(|all| all["memory"].value()),
                expected,
                "{policy} {requested:?}"
            );
        }
    }

    #[test]
    fn fractions_are_counted_in_thousandths_and_what_cannot_be_counted_is_an_error() {
        let fractional = json!({"validRange": {"min": "200m", "step": "100m"}});
        let whole = json!({"validRange": {"min": "0", "step": "2"}});
        for (policy, requested, allows_fractions, expected) in [
            (&fractional, "100m", true, Ok("200m")),
            (&fractional, "250m", true, Ok("300m")),
            (&fractional, "1", true, Ok("1")),
            (&fractional, "250m", false, Ok("1200m")),
            (&fractional, "10P", true, Err(NOT_REPRESENTABLE)),
            (&whole, "500m", true, Ok("2")),
            (&whole, "9223372036854775807", true, Err(NOT_REPRESENTABLE)),
            (&whole, "20E", true, Err(NOT_REPRESENTABLE)),
            (&Value::Null, "-1", true, Err("capacity value is negative")),
        ] {
            let device =
                json!({"name": "d", "capacity": {"cpu": {"value": "100E", "requestPolicy": policy}}});
            let amounts = [("cpu".to_owned(), Quantity::parse(requested).unwrap())].into();

            let consumed = consumption(&serde_json::from_value(device).unwrap(), &amounts, allows_fractions);

            let expected = expected.map(str::to_owned).map_err(|why| format!("capacity \"cpu\": {why}"));
            assert_eq!(consumed.map(|all| all.unwrap()["cpu"].to_string()), expected, "{policy} {requested}");
        }
    }
}
