//! Flags and flag value parsers that follow upstream's components.

use std::time::Duration;

use clap::{ArgAction, Args};
use jiff::{SignedDuration, Span, SpanRelativeTo};

/// Upstream's `--profiling`. Go profiles are never served, so only `false` can be honoured.
#[derive(Args, Clone, Debug, Default)]
pub struct ProfilingArgs {
    /// Accepted for compatibility: /debug/pprof is never served, and true only logs a warning.
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    profiling: bool,
}

impl ProfilingArgs {
    /// Logs a warning if profiling was asked for.
    pub fn warn(&self) {
        if self.profiling {
            tracing::warn!("--profiling has no effect: Go profiles are not served");
        }
    }
}

/// Parses a duration: Go's `100ms`, `1h30m` and `0`, and also `1h 30m` and `1d12h`. A day has 24 hours.
pub fn duration(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }

    // Only a span has days, and only a duration has room for the 999999999h that people write for "never".
    let with_days = |_| text.parse::<Span>()?.to_duration(SpanRelativeTo::days_are_24_hours());
    let signed = text.parse::<SignedDuration>().or_else(with_days);
    let signed = signed.map_err(|_| "write it with units, as 1m30s, 12h or 7d")?;
    signed.try_into().map_err(|_| "it must not be negative".to_owned())
}

/// Parses the value of a `--timeout`: a [`duration`], or a number of seconds.
pub fn timeout(text: &str) -> Result<Duration, String> {
    text.parse().map(Duration::from_secs).or_else(|_| duration(text))
}

/// A [`timeout`] in seconds, rounded up.
pub fn timeout_seconds(text: &str) -> Result<u64, String> {
    timeout(text).map(|limit| limit.as_secs() + u64::from(limit.subsec_nanos() > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        for (text, milliseconds) in [("0", 0), ("100ms", 100), ("1.5s", 1_500), ("1h0m1s", 3_601_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(milliseconds)));
        }
        for (text, minutes) in
            [("1h 30m", 90), ("7d", 10_080), ("1d12h", 2160), ("999999999h", 59_999_999_940)]
        {
            assert_eq!(duration(text), Ok(Duration::from_mins(minutes)));
        }
        for text in ["", "5", "-1s", "-1d", "soon", "1mo"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_timeout_is_seconds_or_has_units() {
        for (text, seconds) in [("0", 0), ("180", 180), ("5m", 300), ("1d", 86_400), ("500ms", 1)] {
            assert_eq!(timeout_seconds(text), Ok(seconds));
        }
        assert_eq!(timeout("soon").unwrap_err(), "write it with units, as 1m30s, 12h or 7d");
    }
}
