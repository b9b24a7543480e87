//! Seeds that must pass, and bugs that must not.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

use super::schedule::{Fault, Step, members, schedule};
use super::world;
use crate::planted::{Bug, plant};

/// Seeds in an ordinary run. `cargo xtask simulate-store` runs more.
const SEEDS: u64 = 100;
/// Seeds within which a planted bug must be found.
const SEARCH_SEEDS: u64 = 600;

/// Runs a schedule. A panic counts as a failure.
fn run(seed: u64, schedule: &[Step]) -> Result<usize, String> {
    catch_unwind(AssertUnwindSafe(|| world::run(seed, schedule))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        Err(text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default())
    })
}

/// Leaves out of a failing schedule whatever is not needed for it to fail.
fn minimise(seed: u64, mut steps: Vec<Step>) -> Vec<Step> {
    let mut slot = 0;
    while slot < steps.len() {
        let mut fewer = steps.clone();
        fewer.remove(slot);
        if run(seed, &fewer).is_err() {
            steps = fewer;
        } else {
            slot += 1;
        }
    }
    steps
}

fn report(seed: u64, failure: &str) -> String {
    let steps = minimise(seed, schedule(seed));
    let why = run(seed, &steps).err().unwrap_or_default();
    let steps: Vec<_> = steps.iter().map(|step| format!("    {step:?}")).collect();
    format!(
        "seed {seed}: {failure}\nWINDLASS_SEED={seed} repeats it. This is enough for it to fail:\n{}\n    {why}",
        steps.join("\n")
    )
}

#[test]
fn invariants_hold_under_every_schedule() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let (first, last) = match number("WINDLASS_SEED") {
        Some(seed) => (seed, seed + 1),
        None => (0, number("WINDLASS_SEEDS").unwrap_or(SEEDS)),
    };
    let (next, completed) = (AtomicU64::new(first), AtomicU64::new(0));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= last {
                return;
            }
            match run(seed, &schedule(seed)) {
                Ok(operations) => completed.fetch_add(operations as u64, Ordering::Relaxed),
                Err(failure) => panic!("{}", report(seed, &failure)),
            };
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    println!("{} requests completed in {} runs", completed.into_inner(), last - first);
}

/// The new member must learn that the old one is out: with its vote still needed, it could never lead.
#[test]
fn the_only_member_can_be_replaced_over_a_bad_network() {
    let at_first = |at, fault| Step { at, member: 0, fault };
    for seed in (0..).filter(|seed| members(*seed) == 1).take(100) {
        let faults = [Fault::BadNetwork { time: 7_000_000 }, Fault::Replace];
        let schedule = [at_first(1_000_000, faults[0]), at_first(1_500_000, faults[1])];
        run(seed, &schedule).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}

/// Bugs, each with a seed that showed it when this was written. Another one does as well.
const BUGS: [(Bug, u64); 17] = [
    (Bug::EntriesNotSynced, 2),
    (Bug::VoteNotSynced, 18),
    (Bug::SyncBelieved, 147),
    (Bug::NameNotSynced, 1),
    (Bug::DamageCutOff, 252),
    (Bug::TailForgotten, 1),
    (Bug::VoteForgotten, 30),
    (Bug::AppliedOutOfOrder, 0),
    (Bug::StaleRead, 9),
    (Bug::ProposedTwice, 0),
    (Bug::WatchSkipsCompacted, 2),
    (Bug::WatchStartsLate, 0),
    (Bug::ProgressAhead, 0),
    (Bug::TakeoverUnannounced, 1),
    (Bug::LeaseExpiredByFollower, 10),
    (Bug::LeaseClockNotRestarted, 1),
    (Bug::CheckpointWithoutLeases, 1),
];

/// A simulation that finds nothing proves nothing unless it would find something.
#[test]
fn planted_bugs_are_found() {
    for (bug, likely) in BUGS {
        plant(Some(bug));
        let mut seeds = std::iter::once(likely).chain(0..SEARCH_SEEDS);
        let found = seeds.find_map(|seed| run(seed, &schedule(seed)).err().map(|failure| (seed, failure)));
        let (seed, failure) = found.unwrap_or_else(|| panic!("nobody notices {bug:?}"));
        println!("{bug:?}, seed {seed}: {failure:.200}");
    }
}
