//! Ages in table cells. They can be left as placeholders, so that a rendered row can be cached.

use bytes::BufMut;
use jiff::Timestamp;
use serde_json::Value;

pub(super) use crate::duration::human as duration;

/// Delimits the timestamp in an age placeholder.
const MARK: char = '\u{1}';
/// [`MARK`] as JSON escapes it.
const ESCAPED_MARK: &str = "\\u0001";

/// The time against which ages are computed: seconds since the epoch, or `Later` for placeholders.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Clock {
    At(i64),
    Later,
}

impl Clock {
    /// Formats the age of an RFC 3339 time, as `5m30s` or `3d`.
    pub(super) fn age(self, time: &Value) -> String {
        epoch_seconds(time).map_or_else(|| "<unknown>".to_owned(), |time| self.since(time))
    }

    /// Formats the age of a time in seconds since the epoch.
    pub(super) fn since(self, time: i64) -> String {
        match self {
            Self::At(now) => duration(now.saturating_sub(time)),
            Self::Later => format!("{MARK}{time}{MARK}"),
        }
    }
}

/// Whether JSON contains the delimiter of age placeholders.
pub fn has_marks(json: &str) -> bool {
    json.contains(ESCAPED_MARK)
}

/// Writes JSON with its age placeholders filled in for `now`, in seconds since the epoch.
pub fn write_aged(out: &mut impl BufMut, json: &str, now: i64) {
    for (index, part) in json.split(ESCAPED_MARK).enumerate() {
        match part.parse::<i64>() {
            Ok(time) if index % 2 == 1 => out.put_slice(duration(now.saturating_sub(time)).as_bytes()),
            _ => out.put_slice(part.as_bytes()),
        }
    }
}

/// Parses a time as seconds since the epoch.
pub(super) fn epoch_seconds(time: &Value) -> Option<i64> {
    let text = time.as_str()?;
    // Custom resources may hold forms that built-in kinds do not.
    crate::time::seconds(text).or_else(|| Some(text.parse::<Timestamp>().ok()?.as_second()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_can_be_written_later() {
        let cells =
            |now: Clock| serde_json::json!(["a\"b", format!("3 ({} ago)", now.since(1_000)), now.since(990)]);
        let (open, mut written) = (cells(Clock::Later).to_string(), Vec::new());
        assert!(has_marks(&open));
        write_aged(&mut written, &open, 1_700);
        assert_eq!(written, cells(Clock::At(1_700)).to_string().as_bytes());
    }
}
