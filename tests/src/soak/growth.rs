//! Decides whether the use of a resource grows in the second half of a run.

use std::collections::HashSet;
use std::time::Duration;

/// In a shorter run, bounded caches still fill during the second half.
pub const MIN_DURATION: Duration = Duration::from_secs(30 * 60);
/// An API server keeps the last 100 events of each resource however old they are. The soak's tenants take about this
/// long to write as many of each kind.
const API_SERVER_WARM_UP: Duration = Duration::from_secs(25 * 60);
const MIN_SAMPLES_PER_WINDOW: usize = 8;
const MIB: u64 = 1 << 20;
/// Two checkpoint intervals of 128 MiB, which with their framing touch up to six segments of 64 MiB; a preallocated
/// segment; and the checkpoints.
const MAX_STORE_DISK_BYTES: u64 = 512 * MIB;

/// What is sampled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Anonymous memory, resident or swapped.
    MemoryBytes,
    /// Open file descriptors.
    Descriptors,
    /// containerd's descriptors, of which each running pod has a dozen.
    RuntimeDescriptors,
    /// Kernel tasks.
    Threads,
    /// Async tasks.
    Tasks,
    /// The result of [`label_values`].
    LabelValues,
    /// Open watches on all API servers.
    Watches,
    /// Keys and values in the store, with their history.
    StoredBytes,
    /// The disk use of a directory.
    DiskBytes,
    /// The store's directory. Its WAL rises for longer than a window before it is trimmed, so it has a limit instead.
    StoreDiskBytes,
}

/// One measurement.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// The time since the start of the run.
    pub at: Duration,
    /// The process, unless the resource outlives it.
    pub pid: Option<u32>,
    /// `None` if it could not be read.
    pub value: Option<u64>,
}

/// The verdict on one series of samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No growth, with the floor of each window.
    Steady([u64; 3]),
    /// The floor rose from each window to the next.
    Grows([u64; 3]),
    /// The peak, which is above the resource's limit.
    OverLimit(u64),
    /// The process restarted, which would hide a leak.
    Restarted,
    /// A window has too few samples.
    TooFewSamples,
    /// The run is shorter than [`MIN_DURATION`], or too short for an API server's caches to fill.
    RunTooShort,
}

/// Splits the second half into three windows and compares their floors: the first deciles, which a sawtooth or a burst
/// does not raise. A single step is no growth, since an allocator keeps memory after a new peak.
pub fn judge(resource: Resource, samples: &[Sample], duration: Duration) -> Verdict {
    if duration < MIN_DURATION {
        return Verdict::RunTooShort;
    }
    let sixths = |from: u32, to: u32| {
        samples.iter().filter(move |sample| (duration * from / 6..duration * to / 6).contains(&sample.at))
    };
    let pids = || sixths(3, 6).filter_map(|sample| sample.pid);
    if pids().min() != pids().max() {
        return Verdict::Restarted;
    }
    let floors =
        [3, 4, 5].map(|from| floor(sixths(from, from + 1).filter_map(|sample| sample.value).collect()));
    let [Some(first), Some(second), Some(third)] = floors else { return Verdict::TooFewSamples };
    let floors = [first, second, third];
    let noise = match resource {
        Resource::MemoryBytes | Resource::StoredBytes => 2 * MIB,
        Resource::DiskBytes => MIB,
        Resource::Descriptors => 8,
        // The floor moves by what a few pods, or a host that is away, account for.
        Resource::RuntimeDescriptors | Resource::Tasks | Resource::Watches => 48,
        Resource::Threads => 4,
        Resource::LabelValues => 40,
        Resource::StoreDiskBytes => {
            let peak = samples.iter().filter_map(|sample| sample.value).max();
            return peak
                .filter(|peak| *peak > MAX_STORE_DISK_BYTES)
                .map_or(Verdict::Steady(floors), Verdict::OverLimit);
        }
    };
    let tolerance = noise.max(first / 20);
    let rises = floors.windows(2).all(|pair| pair[1] > pair[0] + tolerance / 4);
    if rises && third > first + tolerance { Verdict::Grows(floors) } else { Verdict::Steady(floors) }
}

/// Like [`judge`], but growth counts only if the API server had filled its caches before the second half.
pub fn judge_api_server_memory(samples: &[Sample], duration: Duration) -> Verdict {
    let pid = samples.iter().rfind(|sample| sample.at < duration).and_then(|sample| sample.pid);
    let started = samples.iter().find(|sample| sample.pid == pid).map_or(duration, |sample| sample.at);
    let is_warm = started + API_SERVER_WARM_UP <= duration / 2;

    match judge(Resource::MemoryBytes, samples, duration) {
        Verdict::Grows(_) if !is_warm => Verdict::RunTooShort,
        verdict => verdict,
    }
}

/// Counts the distinct label values in `/metrics`. Series would be no measure: they multiply whenever a fault brings an
/// API server another client or status code, but grow without bound only if a label's values do.
pub fn label_values(metrics: &str) -> u64 {
    let series = metrics.lines().filter(|line| !line.starts_with('#') && !line.contains("_bucket{"));
    let labels = series.filter_map(|line| Some(line.split_once('{')?.1.rsplit_once("\"}")?.0));
    labels.flat_map(|labels| labels.split("\",")).collect::<HashSet<_>>().len() as u64
}

fn floor(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    (values.len() >= MIN_SAMPLES_PER_WINDOW).then(|| values[values.len() / 10])
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn series(value: impl Fn(u64) -> u64) -> Vec<Sample> {
        let sample =
            |second| Sample { at: Duration::from_secs(second), pid: Some(1), value: Some(value(second)) };
        (0..3600).step_by(10).map(sample).collect()
    }

    fn memory(kib: impl Fn(u64) -> u64) -> Verdict {
        judge(Resource::MemoryBytes, &series(|second| 30 * MIB + (kib(second) << 10)), HOUR)
    }

    #[test]
    fn a_leak_is_growth_even_under_a_larger_sawtooth() {
        assert!(matches!(memory(|second| 2 * second), Verdict::Grows(_)));
        assert!(matches!(memory(|second| 4 * second + second % 130 * 200), Verdict::Grows(_)));
        for (resource, per_minute) in [
            (Resource::Descriptors, 1),
            (Resource::Threads, 1),
            (Resource::RuntimeDescriptors, 3),
            (Resource::Tasks, 3),
            (Resource::Watches, 3),
            (Resource::LabelValues, 3),
            (Resource::StoredBytes, MIB / 8),
            (Resource::DiskBytes, MIB / 16),
        ] {
            let verdict = judge(resource, &series(|second| second / 60 * per_minute), HOUR);
            assert!(matches!(verdict, Verdict::Grows(_)), "{resource:?}");
        }
    }

    #[test]
    fn warm_up_a_sawtooth_a_step_and_a_burst_are_no_growth() {
        assert!(matches!(memory(|second| 50 * second.min(1800)), Verdict::Steady(_)));
        for period in 20..=600 {
            assert!(
                matches!(memory(|second| second % period * 20_000 / period), Verdict::Steady(_)),
                "{period}"
            );
        }
        assert!(matches!(memory(|second| u64::from(second > 2700) * 20_000), Verdict::Steady(_)));
        assert!(matches!(memory(|second| u64::from(second % 600 > 400) * second * 99), Verdict::Steady(_)));
    }

    #[test]
    fn an_api_server_is_judged_once_its_caches_are_full() {
        let mut samples = series(|second| 30 * MIB + second * MIB / 200);
        assert!(matches!(judge_api_server_memory(&samples, HOUR), Verdict::Grows(_)));
        assert_eq!(judge_api_server_memory(&samples, HOUR / 2), Verdict::RunTooShort);

        samples[..100].iter_mut().for_each(|sample| sample.pid = Some(2));
        assert_eq!(judge_api_server_memory(&samples, HOUR), Verdict::RunTooShort);

        samples[300..].iter_mut().for_each(|sample| sample.pid = Some(3));
        assert_eq!(judge_api_server_memory(&samples, HOUR), Verdict::Restarted);
    }

    #[test]
    fn a_new_name_counts_but_a_new_combination_does_not() {
        let series = |code, group| format!("total{{code=\"{code}\",group=\"{group}\"}} 1\n");
        let known = format!("up 1\n{}{}", series(200, "a"), series(504, "b"));
        assert_eq!(label_values(&(series(504, "a") + &known)), 4);
        assert_eq!(label_values(&(series(200, "c") + &known)), 5);
    }

    #[test]
    fn restarts_and_missing_samples_hide_no_leak() {
        let mut samples = series(|second| second % 600);
        samples[..100].iter_mut().for_each(|sample| sample.pid = Some(2));
        assert!(matches!(judge(Resource::Threads, &samples, HOUR), Verdict::Steady(_)));
        samples[305..].iter_mut().for_each(|sample| sample.value = None);
        assert_eq!(judge(Resource::Threads, &samples, HOUR), Verdict::TooFewSamples);
        samples[300..].iter_mut().for_each(|sample| sample.pid = Some(3));
        assert_eq!(judge(Resource::Threads, &samples, HOUR), Verdict::Restarted);
        assert_eq!(judge(Resource::Threads, &samples, HOUR / 3), Verdict::RunTooShort);
    }

    #[test]
    fn the_wal_may_rise_but_must_be_trimmed() {
        let wal =
            |peak: u64| judge(Resource::StoreDiskBytes, &series(|second| second * peak * MIB / 3600), HOUR);
        assert!(matches!(wal(470), Verdict::Steady(_)));
        assert!(matches!(wal(580), Verdict::OverLimit(_)));
    }
}
