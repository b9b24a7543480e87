//! The controllers and the scheduler under simulation: see docs/develop/simulation.md.

mod clock;
mod cluster;
mod daemon;
mod host;
mod invariants;
mod kubelet;
mod network;
mod object;
mod random;
mod report;
mod scenarios;
mod server;

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use clap::builder::PossibleValuesParser;

use crate::host::Child;
use crate::report::{Report, Summary};

/// Runs the real controllers and scheduler against a faulty network and checks their invariants.
#[derive(Debug, Parser)]
struct Args {
    /// How many seeds to run.
    #[arg(long, default_value = "10000")]
    seeds: NonZeroUsize,
    /// The first seed to run.
    #[arg(long, default_value_t = 0)]
    first: u32,
    /// Run only the seeds of this scenario.
    #[arg(long, value_parser = PossibleValuesParser::new(scenarios::ALL.iter().map(|one| one.name)))]
    scenario: Option<String>,
    /// Replay one seed and print every write, rejection and fault.
    #[arg(long, conflicts_with_all = ["seeds", "first", "scenario"])]
    seed: Option<u64>,
    /// Seeds that run at once [default: the number of cores].
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Print a checksum of each seed's writes and their times.
    #[arg(long)]
    checksums: bool,
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    let jobs = args.jobs.map_or_else(std::thread::available_parallelism, Ok)?.get();
    let is_wanted = |seed: &u64| args.scenario.as_ref().is_none_or(|name| scenarios::of(*seed).name == name);
    let (first, count) = args.seed.map_or((args.first.into(), args.seeds.get()), |seed| (seed, 1));
    let mut seeds = (first..=u64::MAX).filter(is_wanted).take(count);
    server::load_tables();
    let (mut running, mut summary) = (VecDeque::new(), Summary::default());
    loop {
        for seed in seeds.by_ref().take(jobs - running.len()) {
            running.push_back((seed, start(seed, args.seed.is_some()).context("cannot start a seed")?));
        }
        let Some((seed, child)) = running.pop_front() else { break };
        let report = match child.wait() {
            Ok(output) => serde_json::from_slice(&output).context("cannot read a seed's report")?,
            Err(error) => Report::crashed(&error),
        };
        if args.checksums {
            println!("checksum {seed} {:08x}", report.checksum);
        }
        summary.add(seed, report);
    }
    print!("{summary}");
    Ok(if summary.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn start(seed: u64, traces: bool) -> std::io::Result<Child> {
    Child::spawn(seed, async move || {
        clock::install();
        let report = cluster::run(scenarios::of(seed), traces).await;
        serde_json::to_vec(&report).expect("a report has string keys only")
    })
}
