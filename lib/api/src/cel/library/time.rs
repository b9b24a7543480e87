//! CEL's timestamp and duration functions.

use jiff::civil::Date;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp, Zoned};

use super::Function;
use crate::cel::value::Value;

macro_rules! timestamp_getter {
    ($name:literal, $part:expr) => {
        ($name, |args| {
            let time = zoned(args)?;
            let part: fn(&Zoned) -> i64 = $part;
            Ok(Value::Int(part(&time)))
        })
    };
}

macro_rules! timestamp_or_duration_getter {
    ($name:literal, $part:expr, $whole:expr) => {
        ($name, |args| {
            if let [Value::Duration(length)] = args {
                let whole: fn(&SignedDuration) -> i64 = $whole;
                return Ok(Value::Int(whole(length)));
            }
            let time = zoned(args)?;
            let part: fn(&Zoned) -> i64 = $part;
            Ok(Value::Int(part(&time)))
        })
    };
}

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    timestamp_getter!("getFullYear", |time| time.year().into()),
    timestamp_getter!("getMonth", |time| i64::from(time.month()) - 1),
    timestamp_getter!("getDayOfYear", |time| i64::from(time.day_of_year()) - 1),
    timestamp_getter!("getDayOfMonth", |time| i64::from(time.day()) - 1),
    timestamp_getter!("getDate", |time| time.day().into()),
    timestamp_getter!("getDayOfWeek", |time| time.weekday().to_sunday_zero_offset().into()),
    timestamp_or_duration_getter!("getHours", |time| time.hour().into(), SignedDuration::as_hours),
    timestamp_or_duration_getter!("getMinutes", |time| time.minute().into(), SignedDuration::as_mins),
    timestamp_or_duration_getter!("getSeconds", |time| time.second().into(), SignedDuration::as_secs),
    timestamp_or_duration_getter!("getMilliseconds", |time| time.millisecond().into(), |length| {
        length.as_secs().saturating_mul(1000).saturating_add(length.subsec_millis().into())
    }),
];

/// The timestamp argument, in the time zone that the optional second argument names.
fn zoned(args: &[Value<'_>]) -> Result<Zoned, String> {
    let zone = match args {
        [Value::Timestamp(_)] => TimeZone::UTC,
        [Value::Timestamp(_), Value::String(name)] => match name.split_once(':') {
            Some((hours, minutes)) => {
                let invalid = |_| format!("invalid time zone {name:?}");
                let hours: i32 = hours.parse().map_err(invalid)?;
                let minutes: i32 = minutes.parse().map_err(invalid)?;
                let minutes = if name.starts_with('-') { minutes.saturating_neg() } else { minutes };
                let offset = Offset::from_seconds(
                    hours.saturating_mul(3600).saturating_add(minutes.saturating_mul(60)),
                );
                TimeZone::fixed(offset.map_err(|error| error.to_string())?)
            }
            None => crate::schedule::zone(name)?,
        },
        _ => return Err("no such overload".to_owned()),
    };
    match &args[0] {
        Value::Timestamp(time) => Ok(time.to_zoned(zone)),
        _ => Err("no such overload".to_owned()),
    }
}

/// Parses RFC 3339; a bare date means midnight UTC.
pub(in crate::cel) fn parse(text: &str) -> Option<Timestamp> {
    let midnight = |date: Date| crate::time::parse(&format!("{date}T00:00:00Z"));
    let day = || text.parse().ok().filter(|_| text.len() == 10).and_then(midnight);
    text.parse().ok().or_else(|| crate::time::parse(text)).or_else(day)
}

/// Formats a timestamp as `string()` does.
pub(in crate::cel) fn format_timestamp(time: Timestamp) -> String {
    time.to_string()
}

/// Formats a duration in seconds, as `string()` does.
pub(in crate::cel) fn format_duration(length: SignedDuration) -> String {
    let text = format!("{}.{:09}", length.as_secs().unsigned_abs(), length.subsec_nanos().abs());
    let sign = if length.is_negative() { "-" } else { "" };
    format!("{sign}{}s", text.trim_end_matches('0').trim_end_matches('.'))
}
