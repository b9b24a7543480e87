//! The `Date` header of responses, by which other hosts judge this one's clock. hyper's own stands still after the
//! clock is set back, until the clock has caught up.

use std::cell::RefCell;

use http::HeaderValue;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;

thread_local! {
    /// The last second that was formatted.
    static CACHED: RefCell<(i64, HeaderValue)> = const { RefCell::new((i64::MIN, HeaderValue::from_static(""))) };
}

/// Formats `now` as RFC 9110 has it.
pub(crate) fn header(now: Timestamp) -> HeaderValue {
    CACHED.with_borrow_mut(|(second, value)| {
        if *second != now.as_second() {
            let text = DateTimePrinter::new().timestamp_to_rfc9110_string(&now).unwrap_or_default();
            *second = now.as_second();
            *value = HeaderValue::try_from(text).expect("a date is ASCII");
        }
        value.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_date_follows_a_clock_that_is_set_back() {
        let at = |time: &str| header(time.parse().unwrap());
        assert_eq!(at("1994-11-06T18:49:37Z"), "Sun, 06 Nov 1994 18:49:37 GMT");
        assert_eq!(at("1994-11-06T08:49:37Z"), "Sun, 06 Nov 1994 08:49:37 GMT");
    }
}
