//! A CronJob's schedule, and when it is next due in zones with and without daylight saving time.
#![cfg_attr(feature = "libfuzzer", no_main)]

use api::schedule::Schedule;
use jiff::Timestamp;
use jiff::tz::TimeZone;

windlass_api_fuzz::fuzz_target!(|text: &str| {
    let changing = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a valid rule");
    for zone in [TimeZone::UTC, changing] {
        let Ok(schedule) = Schedule::parse(text, zone) else { return };
        let before_a_gap = Timestamp::from_second(1_774_745_940).expect("2026-03-29T00:59:00Z");
        for last in [Timestamp::MIN, before_a_gap, Timestamp::MAX] {
            assert!(schedule.after(last).is_none_or(|next| next > last), "a schedule moves forward");
        }
    }
});
