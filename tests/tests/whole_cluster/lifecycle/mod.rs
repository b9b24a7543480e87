//! The driver of `cargo xtask lifecycle`: takes clusters through generated sequences of operations.
//!
//! An [`Admin`] performs an operation, which may be disturbed. It then brings the hosts back and follows the printed
//! remedies until the cluster is healthy, and the [`Writers`] check their ledgers.

mod admin;
mod bucket;
mod disturbance;
mod full_node;
mod hosts;
mod layout;
mod operations;
mod process;
mod recoveries;
mod remedies;
mod restores;
mod settle;
mod writers;

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Deserialize;
use windlass_tests::lifecycle::sequence::{Coverage, Operation, Step};

use self::admin::Admin;
use self::hosts::Hosts;
use self::operations::Outcome;
use self::writers::Writers;
use crate::site::Site;

/// What `cargo xtask lifecycle` passes in `WINDLASS_LIFECYCLE`.
#[derive(Deserialize)]
struct Options {
    seed: u64,
    seconds: u64,
    /// The steps to take instead of drawn ones.
    steps: Vec<String>,
    lab: String,
    subnet: String,
    /// The binaries with which a cluster is created, if its first step is to be an upgrade.
    previous: Option<PathBuf>,
    /// The file of the sequences that have passed. Runs share it.
    pairs: PathBuf,
    results: PathBuf,
}

#[test]
fn no_sequence_loses_data_or_splits_the_cluster() -> Result<()> {
    let options = std::env::var("WINDLASS_LIFECYCLE").context("run this as `cargo xtask lifecycle`")?;
    let options: Options = serde_json::from_str(&options)?;
    let given = options.steps.iter().map(|step| step.parse()).collect::<Result<Vec<Step>>>()?;
    let deadline = Instant::now() + Duration::from_secs(options.seconds);

    // A failure ends only its cluster, so that one run can find several.
    let mut failures = Vec::new();
    let mut seed = options.seed;
    while Instant::now() < deadline {
        let mut taken = Vec::new();
        let mut fail = |taken: &[Step], error: &str| {
            let steps = Vec::from_iter(taken.iter().map(Step::to_string)).join(",");
            let layout = layout::draw(seed);
            let failure = format!("--seed {seed} --steps {steps}\nin {layout:?}\n{error}");
            println!("FAILED: {failure}");
            failures.push(failure);
        };
        if let Err(error) = live(&options, seed, &given, deadline, &mut taken, &mut fail) {
            fail(&taken, &format!("{error:#}"));
        }
        if !given.is_empty() || taken.is_empty() {
            break;
        }
        seed = StdRng::seed_from_u64(seed).random::<u32>().into();
    }

    println!("All runs have covered {}.", coverage(&options)?);
    ensure!(failures.is_empty(), "these sequences failed:\n\n{}", failures.join("\n\n"));
    Ok(())
}

/// Creates a cluster, and takes the `given` steps, or else drawn ones until the deadline. A wrong rejection harms
/// nothing, so it goes to `fail`, and the cluster lives on.
fn live(
    options: &Options,
    seed: u64,
    given: &[Step],
    deadline: Instant,
    taken: &mut Vec<Step>,
    fail: &mut dyn FnMut(&[Step], &str),
) -> Result<()> {
    let layout = layout::draw(seed);
    let site = Site::boot_as(&options.lab, &options.subnet, layout, 3, 3)?;
    let hosts = Hosts::new(&site, &options.results.join(format!("seed-{seed}.log")))?;
    let writers = Writers::new(&hosts);

    let result = writers.write_during(|| {
        let mut admin = Admin::create(&hosts, &writers, seed, options.previous.as_deref())?;
        // The steps are drawn apart from their details, so that `--steps` repeats those.
        let mut random = StdRng::seed_from_u64(!seed);
        let mut passed = vec![Operation::Backup];
        loop {
            let next = if given.is_empty() {
                let drawn = coverage(options)?.draw_after(&passed, &admin.possible_operations(), &mut random);
                drawn.filter(|_| Instant::now() < deadline)
            } else {
                given.get(taken.len()).copied()
            };
            let Some(step) = next else { return Ok(()) };

            taken.push(step);
            hosts.announce(&format!("Step {}: {step}", taken.len()));
            match admin.take(step)? {
                Outcome::Done if given.is_empty() => {
                    passed.push(step.operation);
                    let lines = Coverage::lines(&passed);
                    File::options().append(true).open(&options.pairs)?.write_all(lines.as_bytes())?;
                }
                Outcome::Done => {}
                Outcome::Rejected(error) => fail(taken, &format!("wladm rejects a valid operation: {error}")),
            }
        }
    });
    site.finish(result)
}

fn coverage(options: &Options) -> Result<Coverage> {
    fs::read_to_string(&options.pairs)?.parse().with_context(|| options.pairs.display().to_string())
}
