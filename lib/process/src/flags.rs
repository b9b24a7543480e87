//! Flags and flag value parsers that follow upstream's components.

use std::time::Duration;

use clap::{ArgAction, Args};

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

/// Parses a duration in Go's syntax: `100ms`, `1h30m`, `5m0s`, `0`.
pub fn duration(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let span: jiff::SignedDuration = text.parse().map_err(|_| "write it with units, as 1m30s")?;
    span.try_into().map_err(|_| "it must not be negative".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        for (text, milliseconds) in [("0", 0), ("100ms", 100), ("1.5s", 1_500), ("1h0m1s", 3_601_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(milliseconds)));
        }
        for text in ["", "5", "-1s", "soon"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
