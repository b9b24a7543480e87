//! Times as objects hold them: RFC 3339, in the years 0 to 9999 of UTC. That range ends a day after `Timestamp`'s.

use jiff::civil::{DateTime, date};
use jiff::{SignedDuration, Timestamp};

const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);
/// 0000-01-01T00:00:00Z.
const FIRST_SECOND: i64 = -62_167_219_200;

/// Parses an object's time. One after 9999-12-30T22:00:00Z, the last that `Timestamp` holds, is clamped to that.
pub fn parse(text: &str) -> Option<Timestamp> {
    let Time { seconds, nanos } = Time::parse(text, false).ok()?;
    let last = Timestamp::MAX.as_second();
    Timestamp::new(seconds.clamp(FIRST_SECOND, last), if seconds < last { nanos } else { 0 }).ok()
}

/// Parses an object's time as seconds since the epoch.
pub fn seconds(text: &str) -> Option<i64> {
    Time::parse(text, false).ok().map(|time| time.seconds)
}

/// A time as protobuf has it: `nanos` is never negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Time {
    pub(crate) seconds: i64,
    pub(crate) nanos: i32,
}

impl Time {
    /// Parses as Go does, with its messages. `micro` demands six digits after the seconds.
    pub(crate) fn parse(text: &str, micro: bool) -> Result<Self, String> {
        if !micro && let Some(seconds) = canonical_seconds(text.as_bytes()) {
            return Ok(Self { seconds, nanos: 0 });
        }
        // Stored objects may hold the last day of the year -1, and must remain writable.
        if ["-001-12-3", "-0001-12-3"].iter().any(|start| text.starts_with(start)) && text.ends_with('Z') {
            return Ok(Self { seconds: FIRST_SECOND, nanos: 0 });
        }
        let layout = if micro { "2006-01-02T15:04:05.000000Z07:00" } else { "2006-01-02T15:04:05Z07:00" };
        let (fraction, zone) = split(text, micro).map_err(|(rest, element)| match element {
            "" => format!("parsing time {text:?}: extra text: {rest:?}"),
            _ => format!("parsing time {text:?} as {layout:?}: cannot parse {rest:?} as {element:?}"),
        })?;
        let out_of_range = |what: &str| format!("parsing time {text:?}: {what} out of range");
        let number = |digits: &str, what: &str, min: i8, max: i8| {
            digits.parse().ok().filter(|it| (min..=max).contains(it)).ok_or_else(|| out_of_range(what))
        };
        let month = number(&text[5..7], "month", 1, 12)?;
        let hour = number(&text[11..13], "hour", 0, 23)?;
        let minute = number(&text[14..16], "minute", 0, 59)?;
        let second = number(&text[17..19], "second", 0, 59)?;
        let mut offset = 0;
        if zone != "Z" {
            let hours = number(&zone[1..3], "time zone offset hour", 0, 24)?;
            let minutes = number(&zone[4..6], "time zone offset minute", 0, 60)?;
            offset =
                (i64::from(hours) * 60 + i64::from(minutes)) * if zone.starts_with('-') { -60 } else { 60 };
        }
        let (year, day) = (text[..4].parse().unwrap_or_default(), number(&text[8..10], "day", 1, 31)?);
        let local =
            DateTime::new(year, month, day, hour, minute, second, 0).map_err(|_| out_of_range("day"))?;
        let digits = fraction.bytes().chain(std::iter::repeat(b'0')).take(9);
        let nanos = digits.fold(0, |nanos, digit| nanos * 10 + i32::from(digit - b'0'));
        Ok(Self { seconds: local.duration_since(EPOCH).as_secs() - offset, nanos })
    }

    /// Formats as RFC 3339 in UTC; `None` outside the years 0 to 9999, which no client can parse.
    pub(crate) fn text(self, micro: bool) -> Option<String> {
        let time = EPOCH.checked_add(SignedDuration::from_secs(self.seconds)).ok()?;
        let whole = time.strftime("%Y-%m-%dT%H:%M:%S");
        (time.year() >= 0)
            .then(|| if micro { format!("{whole}.{:06}Z", self.nanos / 1000) } else { format!("{whole}Z") })
    }
}

/// The fast path for a valid time in whole seconds of UTC, as nearly all are.
pub(crate) fn canonical_seconds(text: &[u8]) -> Option<i64> {
    let [_, _, _, _, b'-', _, _, b'-', _, _, b'T', _, _, b':', _, _, b':', _, _, b'Z'] = text else {
        return None;
    };
    let digit = |at: usize| text[at].is_ascii_digit().then(|| (text[at] - b'0').cast_signed());
    let pair = |at: usize| Some(digit(at)? * 10 + digit(at + 1)?);
    let year = i16::from(pair(0)?) * 100 + i16::from(pair(2)?);
    let time = DateTime::new(year, pair(5)?, pair(8)?, pair(11)?, pair(14)?, pair(17)?, 0).ok()?;
    Some(time.duration_since(EPOCH).as_secs())
}

/// Checks the layout and returns the fraction's digits and the zone. The error is the unparsed rest and the layout
/// element that it does not match.
fn split(text: &str, micro: bool) -> Result<(&str, &str), (&str, &'static str)> {
    let is_digits = |bytes: &[u8]| bytes.iter().all(u8::is_ascii_digit);
    let mut rest = text;
    for element in ["2006", "-", "01", "-", "02", "T", "15", ":", "04", ":", "05"] {
        let fits = match element.len() {
            1 => rest.starts_with(element),
            digits => rest.as_bytes().get(..digits).is_some_and(is_digits),
        };
        if !fits {
            return Err((rest, element));
        }
        rest = &rest[element.len()..];
    }
    let after = rest.strip_prefix(['.', ',']).unwrap_or_default();
    let (fraction, zone) = match (micro, after.bytes().take_while(u8::is_ascii_digit).count()) {
        (true, ..6) => return Err((rest, ".000000")),
        (true, _) => after.split_at(6),
        (false, 0) => ("", rest),
        (false, digits) => after.split_at(digits),
    };
    match zone.as_bytes() {
        [b'Z'] => Ok((fraction, zone)),
        [b'Z', ..] => Err((&zone[1..], "")),
        &[b'+' | b'-', a, b, b':', c, d] if is_digits(&[a, b, c, d]) => Ok((fraction, zone)),
        _ => Err((zone, "Z07:00")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_in_utc_within_four_digit_years() {
        for (text, expected) in [
            ("9999-12-31T23:59:59Z", Some("9999-12-31T23:59:59Z")),
            ("0000-01-01T01:00:00+01:00", Some("0000-01-01T00:00:00Z")),
            ("1969-12-31T23:59:59.9999999999Z", Some("1969-12-31T23:59:59Z")),
            ("2024-02-29T23:30:00-00:45", Some("2024-03-01T00:15:00Z")),
            ("0000-01-01T00:00:00+01:00", None),
            ("9999-12-31T23:59:59-00:01", None),
        ] {
            assert_eq!(Time::parse(text, false).unwrap().text(false).as_deref(), expected, "{text}");
        }
        let micro = "1969-12-31T23:59:59.000010Z";
        assert_eq!(Time::parse(micro, true), Ok(Time { seconds: -1, nanos: 10_000 }));
        assert_eq!(Time { seconds: -1, nanos: 10_000 }.text(true).unwrap(), micro);
        assert_eq!(Time { seconds: i64::MIN, nanos: 0 }.text(false), None);
    }

    #[test]
    fn numbers_out_of_range_are_named() {
        for (text, what) in [
            ("2023-13-01T00:00:00Z", "month"),
            ("2023-02-29T00:00:00Z", "day"),
            ("2023-01-01T24:00:00Z", "hour"),
            ("2023-01-01T23:59:60Z", "second"),
            ("2023-01-01T00:00:00+25:00", "time zone offset hour"),
        ] {
            assert_eq!(Time::parse(text, false), Err(format!("parsing time {text:?}: {what} out of range")));
        }
        assert!(Time::parse("2023-01-01T00:00:00+é:00", false).is_err());
    }

    #[test]
    fn every_stored_time_has_a_timestamp() {
        assert_eq!(seconds("9999-12-31T23:59:59Z"), Some(253_402_300_799));
        assert_eq!(parse("9999-12-31T23:59:59Z").unwrap().to_string(), "9999-12-30T22:00:00Z");
        let early: Timestamp = "0000-01-01T00:00:00+01:00".parse().unwrap();
        let stored = early.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        assert_eq!(parse(&stored).unwrap().to_string(), "0000-01-01T00:00:00Z");
    }
}
