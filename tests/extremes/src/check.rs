//! Runs code on extreme objects, and checks its cost.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use serde_json::Value;

use crate::cases::{self, Bodies, Case, Mutation};
use crate::cost::{Cost, CpuClock, measure};
use crate::instructions::{self, Counter, Role};
use crate::watchdog::Watchdog;

/// How many times the allocations and instructions an input of ten times the size may take; n log n is just below.
const MAX_RATIO: u64 = 15;
/// The ratio for bytes. A buffer that doubles can be 16 times as large for 10 times the items.
const MAX_BYTES_RATIO: u64 = 20;
/// What the larger input may take beyond the ratio, since work that is skipped for small inputs distorts it.
const SLACK: Cost = Cost { allocations: 500, bytes: 512 << 10, peak_bytes: 0 };
const SLACK_INSTRUCTIONS: u64 = 2_000_000;
/// No generated object is larger than about 1 MB.
const MAX_PEAK_BYTES: u64 = 128 << 20;
/// The CPU time for an object that has extreme values and ordinary size, which takes milliseconds. A loop over a value
/// may allocate nothing and end before the watchdog fires.
const MAX_SMALL_OBJECT_TIME: Duration = Duration::from_secs(10);
/// Counting instructions takes seconds, so CPU time picks the cases for it. A ratio of times fails no case.
const SUSPECT_RATIO: u32 = 20;
const SUSPECT_TIME: Duration = Duration::from_millis(2);
/// A ratio of CPU times that hints at a quadratic term which is still small. The long run then grows the list further.
const STEEP_RATIO: f64 = 11.5;
/// The short run's number of cases that grow all lists, that grow one field, and that set values.
const SAMPLE: [usize; 3] = [1, 12, 120];
/// Cases that have found a fault. The short run has them whatever its seed.
const REGRESSIONS: [&str; 5] = [
    "Service web: /spec/externalIPs/0 times /spec/ports/0",
    "NetworkPolicy web: /spec/ingress/0/from/0 times /spec/ingress/0/ports/0",
    "StatefulSet parallel: /spec/replicas = 2147483647",
    r#"CronJob web: /spec/schedule = ", * * * *""#,
    "Pod environment: /spec/containers/0/env grows by References",
];

/// Calls `work` with valid but extreme objects of these kinds, or of all if there is none, as the API server stores them.
///
/// Fails if it panics, holds more than 128 MiB or computes for 10 s on a small object, or if ten times the size costs
/// more than 15 times the allocations or instructions.
/// Call it from a test's own thread: to count instructions, the test is run again by its name.
pub fn check(kinds: &[&str], work: impl Fn(&Value)) {
    run(kinds, cases::of, Case::objects, false, &work);
}

/// Like [`check`], with request bodies, which may be invalid. The long run grows every list as far as it goes.
pub fn check_requests(kinds: &[&str], work: impl Fn(&Value)) {
    run(kinds, cases::of, Case::bodies, true, &work);
}

/// Like [`check`], with objects in which two lists grow together, past the API server's limits on their product. An
/// earlier release or kube-apiserver stores such objects.
pub fn check_products(kinds: &[&str], work: impl Fn(&Value)) {
    run(kinds, cases::pairs, Case::products, false, &work);
}

/// Checks the cost of `work` as [`check`] does, on `input(size)` and `input(10 * size)`.
pub fn assert_linear<T, R>(what: &str, size: usize, input: impl Fn(usize) -> T, work: impl Fn(&T) -> R) {
    let (inputs, work) = (|| [size, 10 * size].map(&input), |input: &T| drop(work(input)));
    let counter = match instructions::role() {
        Role::Check(counter) => counter,
        Role::Replay(_) => instructions::replay(&inputs(), work),
        Role::Skip => return,
    };
    let watchdog = Watchdog::start();
    watchdog.enter(what);
    let compared = compare(&inputs(), &work, || counter.count([&Value::Null; 2]));
    if let Err(failure) = compared.and_then(|compared| check_peak(compared.large)) {
        panic!("{what}: {failure}");
    }
}

fn run(
    kinds: &[&str],
    list: fn(&[&str], u64) -> Vec<Case>,
    generate: fn(&Case) -> Option<Bodies>,
    grows_all_far: bool,
    work: &dyn Fn(&Value),
) {
    let counter = match instructions::role() {
        Role::Check(counter) => counter,
        Role::Replay(inputs) => instructions::replay(&inputs, work),
        Role::Skip => return,
    };
    let variable = |name| std::env::var(name).ok();
    let seed =
        variable("WINDLASS_EXTREMES_SEED").map_or(1, |seed| seed.parse().expect("the seed is a number"));
    let filter = variable("WINDLASS_EXTREMES_CASE");
    let is_long = variable("WINDLASS_EXTREMES").is_some_and(|run| run == "long") || filter.is_some();
    let (watchdog, mut failures, mut counts) = (Watchdog::start(), Vec::new(), [0; 4]);
    for case in list(kinds, seed) {
        let group = match &case.mutation {
            Mutation::GrowAll(_) => 0,
            Mutation::Grow(..) => 1,
            Mutation::Set(changes) => 2 + usize::from(changes.is_empty()),
        };
        let is_sampled = is_long
            || REGRESSIONS.contains(&&*case.name)
            || SAMPLE.get(group).is_none_or(|&size| counts[group] < size);
        if !is_sampled || filter.as_ref().is_some_and(|filter| !case.name.contains(filter)) {
            continue;
        }
        watchdog.enter(&case.name);
        // Once the check has failed, further suspects are listed without a count.
        let counter = failures.is_empty().then_some(&counter);
        let far = |is_steep| (is_long && (is_steep || grows_all_far)).then(|| case.far_objects()).flatten();
        let result = catch_unwind(AssertUnwindSafe(|| {
            generate(&case).map(|bodies| check_bodies(&bodies, work, counter, far))
        }));
        let Some(result) = result.unwrap_or_else(|panic| Some(Err(panic_message(&*panic)))) else { continue };
        counts[group] += 1;
        failures.extend(result.err().map(|failure| format!("{}: {failure}", case.name)));
    }
    let total: usize = counts.iter().sum();
    println!("{total} cases of {kinds:?}, {} of them at two sizes, seed {seed}", counts[0] + counts[1]);
    assert!(total > 0 || filter.is_some(), "no case was generated");
    failures.sort();
    assert!(
        failures.is_empty(),
        "{} of {total} cases failed, seed {seed}:\n{}",
        failures.len(),
        failures.join("\n")
    );
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let message =
        panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    format!("panicked: {:.300}", message.unwrap_or_default().escape_debug().to_string())
}

fn check_bodies(
    bodies: &Bodies,
    work: &dyn Fn(&Value),
    counter: Option<&Counter>,
    far: impl FnOnce(bool) -> Option<[Value; 2]>,
) -> Result<(), String> {
    let objects = match bodies {
        Bodies::One(object) => return check_small(object, work),
        Bodies::Two(objects) => objects,
    };
    let compared = compare(objects, work, || counter?.count(objects.each_ref()))?;
    check_peak(compared.large)?;
    match far(compared.is_steep) {
        Some(objects) => compare(&objects, work, || counter?.count(objects.each_ref())).map(drop),
        None => Ok(()),
    }
}

fn check_small(object: &Value, work: &dyn Fn(&Value)) -> Result<(), String> {
    let clock = CpuClock::of_this_thread();
    // The first run may also initialize something.
    for _ in 0..2 {
        let start = clock.now();
        check_peak(measure(|| work(object)))?;
        if clock.now() - start <= MAX_SMALL_OBJECT_TIME {
            return Ok(());
        }
    }
    Err(format!("computed for more than {MAX_SMALL_OBJECT_TIME:?}"))
}

/// A comparison of two sizes that passed.
struct Compared {
    large: Cost,
    is_steep: bool,
}

fn check_peak(cost: Cost) -> Result<(), String> {
    if cost.peak_bytes > MAX_PEAK_BYTES { Err(format!("held {} MiB", cost.peak_bytes >> 20)) } else { Ok(()) }
}

fn compare<T>(
    inputs: &[T; 2],
    work: &dyn Fn(&T),
    count: impl FnOnce() -> Option<[u64; 2]>,
) -> Result<Compared, String> {
    let clock = CpuClock::of_this_thread();
    let timed = |input| {
        let start = clock.now();
        (measure(|| work(input)), clock.now() - start)
    };
    // What is initialized on first use would count as the cost of the smaller input.
    let (_, first_time) = timed(&inputs[0]);
    let [(small, small_time), (large, large_time)] = inputs.each_ref().map(timed);
    let small_time = small_time.min(first_time);
    let compared = Compared { large, is_steep: large_time > small_time.mul_f64(STEEP_RATIO) + SUSPECT_TIME };
    within("allocations", [small.allocations, large.allocations], MAX_RATIO, SLACK.allocations)?;
    within("bytes", [small.bytes, large.bytes], MAX_BYTES_RATIO, SLACK.bytes)?;
    let is_suspect = |time: Duration| time > SUSPECT_RATIO * small_time + SUSPECT_TIME;
    if !is_suspect(large_time) || (0..2).any(|_| !is_suspect(timed(&inputs[1]).1)) {
        return Ok(compared);
    }
    let uncounted =
        || format!("suspect, not counted: {small_time:?}, then {large_time:?} for ten times the size");
    within("instructions", count().ok_or_else(uncounted)?, MAX_RATIO, SLACK_INSTRUCTIONS)?;
    Ok(compared)
}

fn within(unit: &str, [small, large]: [u64; 2], ratio: u64, slack: u64) -> Result<(), String> {
    if large <= ratio * small + slack {
        return Ok(());
    }
    Err(format!("ten times the size took {} times the {unit} ({small}, then {large})", large / small.max(1)))
}
