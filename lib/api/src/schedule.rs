//! CronJob schedules as robfig/cron parses them: five fields, or a descriptor such as `@daily`.
//!
//! Written here since the libraries for it calculate with other date and zone types than the API's.

use std::path::Path;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan, Zoned};

/// How many years ahead the next time is searched for, as in robfig/cron.
const MAX_YEARS_AHEAD: i16 = 5;
/// The maximum steps of one search, whatever a time zone does to the clock; enough for every day of those years.
const MAX_STEPS: usize = 10_000;
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// The values that a field admits, as bits, and whether it was written as `*`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Field {
    values: u64,
    is_any: bool,
}

/// A parsed cron schedule.
#[derive(Clone, Debug)]
pub enum Schedule {
    /// Five cron fields.
    Calendar(Box<Calendar>),
    /// `@every`: a fixed interval after the last time.
    Every(SignedDuration),
}

/// The five fields of a cron expression, with their time zone.
#[derive(Clone, Debug)]
pub struct Calendar {
    minute: Field,
    hour: Field,
    day: Field,
    month: Field,
    weekday: Field,
    zone: TimeZone,
}

impl Schedule {
    /// Parses a schedule, in `zone` unless it has a `TZ=` or `CRON_TZ=` prefix.
    pub fn parse(text: &str, zone: TimeZone) -> Result<Self, String> {
        if text.is_empty() {
            return Err("empty spec string".to_owned());
        }
        if let Some(zoned) = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ=")) {
            let Some((name, rest)) = zoned.split_once(' ') else {
                return Err(
                    "invalid schedule format: runtime error: slice bounds out of range [:-1]".to_owned()
                );
            };
            let named_zone =
                self::zone(name).map_err(|msg| format!("provided bad location {name}: {msg}"))?;
            return Self::parse_in(rest.trim(), named_zone);
        }
        Self::parse_in(text, zone)
    }

    fn parse_in(text: &str, zone: TimeZone) -> Result<Self, String> {
        let fields = match text {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            other => match other.strip_prefix("@every ") {
                Some(interval) => {
                    let fits = |interval: &SignedDuration| i64::try_from(interval.as_nanos()).is_ok();
                    // Stored schedules may use jiff's spellings, as `1h 30m`.
                    let parsed =
                        crate::duration::parse(interval).or_else(|| interval.parse().ok().filter(fits));
                    let interval = parsed.ok_or_else(|| {
                        format!("failed to parse duration {text}: time: invalid duration {interval:?}")
                    })?;
                    return Ok(Self::Every(SignedDuration::from_secs(interval.as_secs().max(1))));
                }
                None if other.starts_with('@') => return Err(format!("unrecognized descriptor: {other}")),
                None => other,
            },
        };
        let parts: Vec<_> = fields.split_whitespace().collect();
        let [minute, hour, day, month, weekday] = parts[..] else {
            return Err(format!("expected exactly 5 fields, found {}: [{}]", parts.len(), parts.join(" ")));
        };
        Ok(Self::Calendar(Box::new(Calendar {
            minute: parse_field(minute, 0, 59, &[])?,
            hour: parse_field(hour, 0, 23, &[])?,
            day: parse_field(day, 1, 31, &[])?,
            month: parse_field(month, 1, 12, &MONTHS)?,
            weekday: parse_field(weekday, 0, 6, &DAYS)?,
            zone,
        })))
    }

    /// The first time after `last`; `None` if there is none, as on 30 February.
    pub fn after(&self, last: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Every(interval) => {
                let last = Timestamp::from_second(last.as_second()).ok()?;
                last.checked_add(*interval).ok()
            }
            Self::Calendar(calendar) => calendar.after(last),
        }
    }
}

impl Calendar {
    fn has_day(&self, time: &Zoned) -> bool {
        let has = |field: Field, value: i8| field.values & (1 << value) != 0;
        let day = has(self.day, time.day());
        let weekday = has(self.weekday, time.weekday().to_sunday_zero_offset());
        // If both day of month and day of week are restricted, either may match.
        if self.day.is_any || self.weekday.is_any { day && weekday } else { day || weekday }
    }

    fn after(&self, last: Timestamp) -> Option<Timestamp> {
        // A field that is only commas is valid and admits nothing.
        if self.minute.values == 0 || self.hour.values == 0 {
            return None;
        }
        let minute = last.as_second().div_euclid(60) + 1;
        let mut time = Timestamp::from_second(minute * 60).ok()?.to_zoned(self.zone.clone());
        let last_year = time.year() + MAX_YEARS_AHEAD;
        for _ in 0..MAX_STEPS {
            let minutes = self.minute.values >> time.minute();
            time = if time.year() > last_year {
                break;
            } else if self.month.values & (1 << time.month()) == 0 {
                time.date().last_of_month().tomorrow().ok()?.to_zoned(self.zone.clone()).ok()?
            } else if !self.has_day(&time) {
                time.date().tomorrow().ok()?.to_zoned(self.zone.clone()).ok()?
            } else if self.hour.values & (1 << time.hour()) == 0 || minutes == 0 {
                // Hours that a DST change skips are skipped; those that it repeats match twice.
                time.checked_add((60 - i64::from(time.minute())).minutes()).ok()?
            } else if minutes & 1 == 0 {
                time.checked_add(i64::from(minutes.trailing_zeros()).minutes()).ok()?
            } else {
                return Some(time.timestamp());
            };
        }
        None
    }
}

/// Parses `*`, `5`, `1-5`, `*/10`, `mon,wed` and their combinations. Messages are upstream's.
fn parse_field(text: &str, min: i64, max: i64, names: &[&str]) -> Result<Field, String> {
    let number = |text: &str| match names.iter().position(|name| name.eq_ignore_ascii_case(text)) {
        Some(at) => Ok(min + i64::try_from(at).unwrap_or(0)),
        None => parse_integer(text),
    };
    let mut field = Field { values: 0, is_any: false };
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (range, steps) = part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
        let bounds: Vec<_> = range.split('-').collect();
        let is_any = matches!(bounds[0], "*" | "?");
        let (first, mut last) = match bounds[..] {
            _ if is_any => (min, max),
            [only] => (number(only)?, number(only)?),
            [first, last] => (number(first)?, number(last)?),
            _ => return Err(format!("too many hyphens: {part}")),
        };
        let step = match steps {
            Some(steps) if steps.contains('/') => return Err(format!("too many slashes: {part}")),
            Some(step) => parse_integer(step)?,
            None => 1,
        };
        if bounds.len() == 1 && steps.is_some() {
            last = max;
        }
        if first < min {
            return Err(format!("beginning of range ({first}) below minimum ({min}): {part}"));
        }
        if last > max {
            return Err(format!("end of range ({last}) above maximum ({max}): {part}"));
        }
        if first > last {
            return Err(format!("beginning of range ({first}) beyond end of range ({last}): {part}"));
        }
        if step == 0 {
            return Err(format!("step of range should be a positive number: {part}"));
        }
        field.is_any |= is_any && step == 1;
        let step = usize::try_from(step).unwrap_or(1);
        (first..=last).step_by(step).for_each(|value| field.values |= 1 << value);
    }
    Ok(field)
}

fn parse_integer(text: &str) -> Result<i64, String> {
    match text.parse::<i64>() {
        Err(_) => {
            Err(format!("failed to parse int from {text}: strconv.Atoi: parsing {text:?}: invalid syntax"))
        }
        Ok(number) if number < 0 => Err(format!("negative number ({number}) not allowed: {text}")),
        Ok(number) => Ok(number),
    }
}

/// Loads a time zone from `/usr/share/zoneinfo`; the empty name is UTC.
pub fn zone(name: &str) -> Result<TimeZone, String> {
    if matches!(name, "" | "UTC" | "Etc/UTC") {
        return Ok(TimeZone::UTC);
    }
    let is_plain = name.split('/').all(|part| !part.is_empty() && !part.starts_with('.'));
    let unknown = || format!("unknown time zone {name}");
    let path = Path::new("/usr/share/zoneinfo").join(name);
    let data = is_plain.then_some(path).and_then(|path| std::fs::read(path).ok()).ok_or_else(unknown)?;
    TimeZone::tzif(name, &data).map_err(|_| unknown())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(text: &str, last: &str) -> String {
        let schedule = Schedule::parse(text, TimeZone::UTC).unwrap();
        schedule.after(last.parse().unwrap()).map_or("never".to_owned(), |time| time.to_string())
    }

    /// From the tests of robfig/cron, which upstream uses (spec_test.go).
    #[test]
    fn next_times_are_those_of_upstreams_library() {
        for (last, text, expected) in [
            ("2012-07-09T14:45:00Z", "0/15 * * * *", "2012-07-09T15:00:00Z"),
            ("2012-07-09T14:59:59Z", "0/15 * * * *", "2012-07-09T15:00:00Z"),
            ("2012-07-09T15:45:00Z", "20-35/15 * * * *", "2012-07-09T16:20:00Z"),
            ("2012-07-09T23:46:00Z", "*/15 * * * *", "2012-07-10T00:00:00Z"),
            ("2012-07-09T23:35:00Z", "0 0 9 apr-oct ?", "2012-08-09T00:00:00Z"),
            ("2012-07-09T23:35:00Z", "0 0 */5 apr,aug,oct mon", "2012-08-01T00:00:00Z"),
            ("2012-07-09T23:35:00Z", "0 0 29 feb ?", "2016-02-29T00:00:00Z"),
            ("2012-07-09T23:35:00Z", "0 0 30 feb ?", "never"),
            ("2012-07-09T14:45:00Z", ", * * * *", "never"),
            ("2012-07-09T14:45:00Z", "* , * * *", "never"),
            ("2012-07-09T14:45:00Z", "* * , , ,", "never"),
            ("2012-07-09T14:45:00Z", "0 0 , * sun", "2012-07-15T00:00:00Z"),
            ("2096-03-01T00:00:00Z", "0 0 29 feb ?", "never"),
            ("9999-12-30T22:00:00Z", "* * * * *", "never"),
            ("2012-07-09T14:45:10Z", "@every 1.9s", "2012-07-09T14:45:11Z"),
            ("2012-07-09T14:45:10Z", "@every 1h30m", "2012-07-09T16:15:10Z"),
            ("2012-07-09T14:45:00Z", "@weekly", "2012-07-15T00:00:00Z"),
        ] {
            assert_eq!(next(text, last), expected, "{text} after {last}");
        }
    }

    #[test]
    fn invalid_schedules_are_rejected() {
        for text in ["", "* * * *", "60 * * * *", "* * * * 7", "5-1 * * * *", "*/0 * * * *", "x * * * *"] {
            assert!(Schedule::parse(text, TimeZone::UTC).is_err(), "{text}");
        }
        assert!(Schedule::parse(&("TZ=UTC ".repeat(100_000) + "@daily"), TimeZone::UTC).is_err());
        assert!(Schedule::parse("@every 9999999999h", TimeZone::UTC).is_err());
        assert!(zone("Mars/Base").is_err() && zone("../../../etc/passwd").is_err());
    }
}
