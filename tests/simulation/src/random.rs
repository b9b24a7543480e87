//! Random choices. They follow from the seed, as all entropy in this process does.

use std::ops::Range;
use std::time::Duration;

pub(crate) fn between(range: Range<u32>) -> u32 {
    rand::random_range(range)
}

pub(crate) fn chance(percent: u32) -> bool {
    percent > 0 && between(0..100) < percent
}

pub(crate) fn pick<T: Clone>(choices: &[T]) -> T {
    choices[rand::random_range(0..choices.len())].clone()
}

pub(crate) fn millis(range: Range<u32>) -> Duration {
    Duration::from_millis(between(range).into())
}

/// Sleeps for a number of milliseconds in `range`.
pub(crate) async fn pause(range: Range<u32>) {
    tokio::time::sleep(millis(range)).await;
}
