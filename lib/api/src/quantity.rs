//! Resource quantities (upstream's `resource.Quantity`): `100m`, `1.5Gi`, `2e3`.

use std::fmt;

use thiserror::Error;

/// Why a string is not a quantity; the messages are upstream's.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum QuantityError {
    /// Not a number with a suffix at all.
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Format,
    /// The number is malformed.
    #[error("unable to parse numeric part of quantity")]
    Number,
    /// The suffix is none of those known.
    #[error("unable to parse quantity's suffix")]
    Suffix,
}

/// An exact quantity, stored in units of 10^-9, upstream's finest precision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Quantity(i128);

/// How a quantity is written (upstream's `Format`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Notation {
    /// With powers of 1000: `100m`, `5G`.
    #[default]
    Decimal,
    /// With powers of 1024: `5Gi`.
    Binary,
    /// With an exponent: `5e9`.
    Exponent,
}

const NANO: i128 = 1_000_000_000;
const DECIMAL: [(&str, i32); 10] =
    [("n", -9), ("u", -6), ("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];
const BINARY: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

impl Quantity {
    /// Parses the text form.
    pub fn parse(text: &str) -> Result<Self, QuantityError> {
        Ok(Self::parse_with_notation(text)?.0)
    }

    /// Parses the text form, and returns its notation too.
    pub fn parse_with_notation(text: &str) -> Result<(Self, Notation), QuantityError> {
        let (number, suffix) = split(text)?;
        let (notation, factor) = Factor::of(suffix)?;
        let amount = Self(factor.scale(number)?);
        let below_one = amount.0 != 0 && amount.0.abs() < NANO;
        let notation = if notation == Notation::Binary && below_one { Notation::Decimal } else { notation };
        Ok((amount, notation))
    }

    /// Creates a quantity from whole units.
    pub fn from_value(value: i64) -> Self {
        Self(i128::from(value) * NANO)
    }

    /// Creates a quantity from thousandths.
    pub fn from_milli(milli: i64) -> Self {
        Self(i128::from(milli) * (NANO / 1000))
    }

    /// Whole units, rounded up: bytes of memory.
    pub fn value(self) -> i64 {
        clamp(divide_up(self.0, NANO))
    }

    /// Thousandths, rounded up: millicores of CPU.
    pub fn milli(self) -> i64 {
        clamp(divide_up(self.0, NANO / 1000))
    }

    /// Whether the quantity is zero.
    pub fn is_zero(self) -> bool {
        self.0 == 0
    }

    /// The canonical text in that notation: the largest suffix that leaves a whole number.
    pub fn text(self, notation: Notation) -> String {
        let small = self.0.saturating_abs() < 1024 * NANO;
        if self.0 == 0 {
            "0".to_owned()
        } else if notation == Notation::Binary && !small && self.0 % NANO == 0 {
            let (mut number, mut power) = (self.0 / NANO, 0);
            while number % 1024 == 0 && power < BINARY.len() {
                (number, power) = (number / 1024, power + 1);
            }
            let suffix = if power == 0 { "" } else { BINARY[power - 1] };
            format!("{number}{suffix}")
        } else {
            let (mut number, mut power) = (self.0, 0);
            while number % 1000 == 0 && power + 1 < DECIMAL.len() {
                (number, power) = (number / 1000, power + 1);
            }
            let (suffix, exponent) = DECIMAL[power];
            match notation {
                Notation::Exponent if exponent != 0 => format!("{number}e{exponent}"),
                Notation::Exponent => number.to_string(),
                _ => format!("{number}{suffix}"),
            }
        }
    }
}

impl std::ops::Add for Quantity {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl std::ops::Sub for Quantity {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(Notation::Decimal))
    }
}

/// The text in upstream's canonical form: `1024Mi` becomes `1Gi`, `0.5` becomes `500m`.
pub fn canonical(text: &str) -> Result<String, QuantityError> {
    let (amount, notation) = Quantity::parse_with_notation(text)?;
    Ok(amount.text(notation))
}

/// Splits a quantity into its number and suffix.
fn split(text: &str) -> Result<(&str, &str), QuantityError> {
    if text.is_empty() {
        return Err(QuantityError::Format);
    }
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = unsigned.trim_start_matches(|c: char| c.is_ascii_digit());
    let after = match digits.strip_prefix('.') {
        Some(fraction) => fraction.trim_start_matches(|c: char| c.is_ascii_digit()),
        None => digits,
    };
    let exponent = after.trim_start_matches(|c: char| "eEinumkKMGTP".contains(c));
    let exponent = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    if !exponent.bytes().all(|b| b.is_ascii_digit()) {
        return Err(QuantityError::Format);
    }
    Ok(text.split_at(text.len() - after.len()))
}

/// The multiplier of a suffix, as a power of ten or two.
enum Factor {
    Ten(i32),
    Two(u32),
}

impl Factor {
    fn of(suffix: &str) -> Result<(Notation, Self), QuantityError> {
        if let Some((_, exponent)) = DECIMAL.iter().find(|(name, _)| *name == suffix) {
            return Ok((Notation::Decimal, Self::Ten(*exponent)));
        }
        if let Some(power) = BINARY.iter().position(|name| *name == suffix) {
            return Ok((Notation::Binary, Self::Two(10 * (power as u32 + 1))));
        }
        let exponent = suffix.strip_prefix(['e', 'E']).ok_or(QuantityError::Suffix)?;
        let exponent = exponent.parse().map_err(|_| QuantityError::Suffix)?;
        Ok((Notation::Exponent, Self::Ten(exponent)))
    }

    /// Multiplies `number` into nano units, rounding away from zero and saturating.
    fn scale(&self, number: &str) -> Result<i128, QuantityError> {
        let negative = number.starts_with('-');
        let (whole, fraction) = number.trim_start_matches(['+', '-']).split_once('.').unwrap_or((number, ""));
        let whole = whole.trim_start_matches(['+', '-']);
        let (multiplier, more) = match *self {
            Self::Ten(more) => (1, i64::from(more)),
            Self::Two(power) => (1i128 << power, 0),
        };
        // Digits past the precision of the amount only move the decimal point, and round up.
        let (mut digits, mut dropped, mut is_inexact) = (0i128, 0i64, false);
        for digit in whole.bytes().chain(fraction.bytes()) {
            if !digit.is_ascii_digit() {
                return Err(QuantityError::Number);
            }
            let next = digits.checked_mul(10).and_then(|tens| tens.checked_add(i128::from(digit - b'0')));
            match next.filter(|next| dropped == 0 && next.checked_mul(multiplier).is_some()) {
                Some(next) => digits = next,
                None => (dropped, is_inexact) = (dropped + 1, is_inexact || digit != b'0'),
            }
        }
        let digits = digits.saturating_add(is_inexact.into()).saturating_mul(multiplier);
        let exponent = 9 + more + dropped - i64::try_from(fraction.len()).unwrap_or_default();
        let power = u32::try_from(exponent.unsigned_abs()).ok().and_then(|power| 10i128.checked_pow(power));
        let amount = match (exponent >= 0, power) {
            (true, Some(power)) => digits.saturating_mul(power),
            (true, None) if digits != 0 => i128::MAX,
            (false, Some(power)) => divide_up(digits, power),
            (false, None) if digits != 0 => 1,
            _ => 0,
        };
        let max = if matches!(self, Self::Two(_)) { i128::from(i64::MAX) * NANO } else { i128::MAX };
        let amount = amount.min(max);
        Ok(if negative { -amount } else { amount })
    }
}

fn divide_up(amount: i128, by: i128) -> i128 {
    let quotient = amount / by;
    if amount % by == 0 { quotient } else { quotient + amount.signum() }
}

fn clamp(amount: i128) -> i64 {
    i64::try_from(amount).unwrap_or(if amount < 0 { i64::MIN } else { i64::MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_texts_are_upstreams() {
        for (text, expected) in [
            ("0", "0"),
            ("0.5", "500m"),
            ("100m", "100m"),
            ("1000m", "1"),
            ("1024Mi", "1Gi"),
            ("1.5Gi", "1536Mi"),
            ("1Ki", "1Ki"),
            ("1000Ki", "1000Ki"),
            ("0.5Ki", "512"),
            ("123456789", "123456789"),
            ("5000k", "5M"),
            ("2e3", "2e3"),
            ("2E", "2E"),
            ("20e2", "2e3"),
            ("-1.5", "-1500m"),
            ("1n", "1n"),
            ("0.1n", "1n"),
            (".5", "500m"),
            ("1.", "1"),
        ] {
            assert_eq!(canonical(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_quantities_are_rejected() {
        for (text, error) in [
            ("", QuantityError::Format),
            ("abc", QuantityError::Format),
            ("1 Gi", QuantityError::Format),
            ("1.2.3", QuantityError::Format),
            ("1Kii", QuantityError::Suffix),
            ("1e", QuantityError::Suffix),
        ] {
            assert_eq!(Quantity::parse(text), Err(error), "{text}");
        }
    }

    #[test]
    fn amounts_round_up_and_never_overflow() {
        let parse = |text| Quantity::parse(text).unwrap();
        assert_eq!((parse("1500m").value(), parse("1.0001").milli()), (2, 1001));
        assert_eq!((parse("-1500m").value(), parse("1Gi").value()), (-2, 1 << 30));
        assert_eq!((parse("1e99999").value(), parse("9999999999Ei").value()), (i64::MAX, i64::MAX));
        assert_eq!(parse("1e-99999").milli(), 1);
    }

    #[test]
    fn long_numbers_keep_their_value() {
        let zeros = "0".repeat(1000);
        for (text, expected) in [
            (format!("1.{zeros}"), "1"),
            (format!("1.{zeros}1"), "1000000001n"),
            (format!("1.5{zeros}Gi"), "1536Mi"),
            (format!("{zeros}2{zeros}e-1000"), "2"),
            ("1e-2147483648".to_owned(), "1e-9"),
        ] {
            assert_eq!(canonical(&text).as_deref(), Ok(expected), "{text}");
        }
        let largest = canonical("1e2147483647").unwrap();
        assert_eq!(canonical(&largest), Ok(largest));
        let min = Quantity::parse("-1e99").unwrap() - Quantity::from_value(1);
        assert_eq!(Quantity::parse(&min.to_string()).unwrap().value(), i64::MIN);
    }
}
