//! Durations as Kubernetes reads and prints them.

use std::time::Duration;

use jiff::SignedDuration;

/// Parses a duration as Go's `time.ParseDuration` does: `1h30m`, `1.5s`, `-2ms`.
pub fn parse(text: &str) -> Option<SignedDuration> {
    const UNITS: [(&str, f64); 8] = [
        ("ns", 1.0),
        ("us", 1e3),
        ("µs", 1e3),
        ("μs", 1e3),
        ("ms", 1e6),
        ("s", 1e9),
        ("m", 6e10),
        ("h", 3.6e12),
    ];
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(SignedDuration::ZERO);
    }
    let mut sum = 0i128;
    while !rest.is_empty() {
        let end = rest.find(|ch: char| !ch.is_ascii_digit() && ch != '.')?;
        let (number, after) = rest.split_at(end);
        let end = after.find(|ch: char| ch.is_ascii_digit() || ch == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(end);
        let factor = UNITS.iter().find(|(name, _)| *name == unit)?.1;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let whole: i128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
        let fraction: f64 = if fraction.is_empty() { 0.0 } else { format!("0.{fraction}").parse().ok()? };
        sum =
            sum.checked_add(whole.checked_mul(factor as i128)?)?.checked_add((fraction * factor) as i128)?;
        rest = after;
    }
    let is_empty = text.trim_start_matches(['+', '-']).is_empty();
    let nanoseconds = i64::try_from(sum * sign).ok().filter(|_| !is_empty)?;
    Some(SignedDuration::from_nanos(nanoseconds))
}

/// As [`parse`], but a negative duration is `None` too.
pub fn parse_unsigned(text: &str) -> Option<Duration> {
    parse(text)?.try_into().ok()
}

/// Formats a duration as Go's `Duration.String` does, without the part below a millisecond: `250ms`, `1m20s`.
pub fn format(duration: Duration) -> String {
    let milliseconds = duration.as_millis();
    let (minutes, seconds) = (milliseconds / 60_000, (milliseconds % 60_000) as f64 / 1e3);
    match minutes {
        0 if (1..1000).contains(&milliseconds) => format!("{milliseconds}ms"),
        0 => format!("{seconds}s"),
        1..60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Formats seconds as an age in a table (upstream's `HumanDuration`): `5s`, `3m20s`, `4d`.
pub fn human(seconds: i64) -> String {
    let (minutes, hours, days, years) =
        (seconds / 60, seconds / 3600, seconds / 86400, seconds / 86400 / 365);
    let two_units = |big: i64, unit: &str, small: i64, rest: &str| match small {
        0 => format!("{big}{unit}"),
        _ => format!("{big}{unit}{small}{rest}"),
    };
    match seconds {
        ..-1 => "<invalid>".to_owned(),
        -1..0 => "0s".to_owned(),
        0..120 => format!("{seconds}s"),
        120..600 => two_units(minutes, "m", seconds % 60, "s"),
        600..10800 => format!("{minutes}m"),
        10800..28800 => two_units(hours, "h", minutes % 60, "m"),
        28800..172_800 => format!("{hours}h"),
        172_800..691_200 => two_units(days, "d", hours % 24, "h"),
        691_200..63_072_000 => format!("{days}d"),
        63_072_000..252_288_000 => two_units(years, "y", days % 365, "d"),
        _ => format!("{years}y"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_as_in_go() {
        for text in ["0s", "250ms", "1s", "15.02s", "1m20s", "5m0s", "1h0m0.5s"] {
            assert_eq!(format(parse(text).unwrap().unsigned_abs()), text);
        }
    }
}
