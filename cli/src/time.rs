//! Times and durations as kubectl writes and reads them.

use std::time::Duration;

use jiff::Timestamp;

/// Formats the time since a timestamp as tables do: `5s`, `3m20s`, `4d`.
pub(crate) fn age(since: Option<Timestamp>) -> String {
    let Some(since) = since else { return "<unknown>".to_owned() };
    span(Timestamp::now().as_second() - since.as_second())
}

/// Formats seconds as tables do (upstream's `HumanDuration`).
pub(crate) fn span(seconds: i64) -> String {
    api::duration::human(seconds.max(0))
}

/// Reads what kubectl does, such as `1m30s` and `1.5h30m`, and also days. Plain numbers are seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = api::duration::parse_unsigned(text).or_else(|| process::flags::timeout(text).ok());
    duration.ok_or_else(|| format!("time: invalid duration {text:?}; write it as 90s, 1m30s or 2h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_short() {
        for (seconds, text) in [
            (5, "5s"),
            (119, "119s"),
            (200, "3m20s"),
            (240, "4m"),
            (900, "15m"),
            (11_000, "3h3m"),
            (90_000, "25h"),
            (200_000, "2d7h"),
            (864_000, "10d"),
        ] {
            assert_eq!(span(seconds), text);
        }
    }

    #[test]
    fn durations_are_read() {
        assert_eq!(duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("30"), Ok(Duration::from_secs(30)));
        assert_eq!(duration("1d12h"), Ok(Duration::from_hours(36)));
        assert!(duration("3x").is_err() && duration("3m2").is_err());
    }
}
