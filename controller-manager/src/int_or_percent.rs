//! Integers that may be given as percentages, and sums that cannot overflow.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// How a fractional result is rounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Round {
    Up,
    Down,
}

/// The integer itself, or that percentage of `total`; 0 for anything else. Upstream: `GetScaledValueFromIntOrPercent`.
pub(crate) fn scaled_value(value: Option<&IntOrString>, total: i32, round: Round) -> i32 {
    match value {
        None => 0,
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(text)) => {
            let percent: i64 = text.strip_suffix('%').and_then(|digits| digits.parse().ok()).unwrap_or(0);
            let hundredths = i128::from(total) * i128::from(percent);
            let rounded = (hundredths + if round == Round::Up { 99 } else { 0 }).div_euclid(100);
            i32::try_from(rounded.max(0)).unwrap_or(i32::MAX)
        }
    }
}

/// Sums counts, saturating at `i32::MAX`.
pub(crate) fn total(counts: impl IntoIterator<Item = i32>) -> i32 {
    counts.into_iter().fold(0, i32::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_as_asked() {
        let quarter = IntOrString::String("25%".to_owned());
        assert_eq!(scaled_value(Some(&quarter), 3, Round::Up), 1);
        assert_eq!(scaled_value(Some(&quarter), 3, Round::Down), 0);
        assert_eq!(scaled_value(Some(&quarter), 8, Round::Up), 2);
        assert_eq!(scaled_value(Some(&IntOrString::Int(5)), 3, Round::Up), 5);
    }

    #[test]
    fn huge_percentages_and_sums_saturate() {
        let percent = IntOrString::String(format!("{}%", i64::MAX));
        assert_eq!([scaled_value(Some(&percent), i32::MAX, Round::Up), total([i32::MAX, 1])], [i32::MAX; 2]);
    }
}
