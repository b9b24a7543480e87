//! How cells show times.

use bytes::BufMut;
use jiff::Timestamp;
use serde_json::Value;

/// Stands before and after the time of an age that is yet to be written.
const MARK: char = '\u{1}';
/// The same in JSON.
const ESCAPED_MARK: &str = "\\u0001";

/// When ages are written: now, which is given in seconds since 1970, or later.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Now {
    At(i64),
    Later,
}

impl Now {
    /// How long ago a time was, as `5m30s` or `3d`.
    pub(super) fn age(self, time: &Value) -> String {
        second(time).map_or_else(|| "<unknown>".to_owned(), |time| self.since(time))
    }

    /// The same for a time in seconds since 1970.
    pub(super) fn since(self, time: i64) -> String {
        match self {
            Self::At(now) => duration(now - time),
            Self::Later => format!("{MARK}{time}{MARK}"),
        }
    }
}

/// Whether JSON has texts that look like marks.
pub fn has_marks(json: &str) -> bool {
    json.contains(ESCAPED_MARK)
}

/// Writes JSON whose ages were left open, as they are at `now`, in seconds since 1970.
pub fn write_aged(out: &mut impl BufMut, json: &str, now: i64) {
    for (place, part) in json.split(ESCAPED_MARK).enumerate() {
        match part.parse::<i64>() {
            Ok(time) if place % 2 == 1 => out.put_slice(duration(now - time).as_bytes()),
            _ => out.put_slice(part.as_bytes()),
        }
    }
}

/// A time in seconds since 1970.
pub(super) fn second(time: &Value) -> Option<i64> {
    Some(time.as_str()?.parse::<Timestamp>().ok()?.as_second())
}

/// A span of seconds, the coarser the longer: at most two units.
pub(super) fn duration(seconds: i64) -> String {
    let (minutes, hours, days, years) =
        (seconds / 60, seconds / 3600, seconds / 86400, seconds / 86400 / 365);
    let two = |big: i64, unit: &str, small: i64, rest: &str| match small {
        0 => format!("{big}{unit}"),
        _ => format!("{big}{unit}{small}{rest}"),
    };
    match seconds {
        ..-1 => "<invalid>".to_owned(),
        -1..0 => "0s".to_owned(),
        0..120 => format!("{seconds}s"),
        120..600 => two(minutes, "m", seconds % 60, "s"),
        600..10800 => format!("{minutes}m"),
        10800..28800 => two(hours, "h", minutes % 60, "m"),
        28800..172_800 => format!("{hours}h"),
        172_800..691_200 => two(days, "d", hours % 24, "h"),
        691_200..63_072_000 => format!("{days}d"),
        63_072_000..252_288_000 => two(years, "y", days % 365, "d"),
        _ => format!("{years}y"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_can_be_written_later() {
        let cells =
            |now: Now| serde_json::json!(["a\"b", format!("3 ({} ago)", now.since(1_000)), now.since(990)]);
        let (open, mut written) = (cells(Now::Later).to_string(), Vec::new());
        assert!(has_marks(&open));
        write_aged(&mut written, &open, 1_700);
        assert_eq!(written, cells(Now::At(1_700)).to_string().as_bytes());
    }
}
