//! Runs the fuzz targets of `tests/fuzz`, starting from their checked-in corpora.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::dist::tree::entries;

/// Flags of cargo-fuzz. Safe code needs no sanitizer, and without one a stable toolchain is enough.
const CARGO_FUZZ: &str = "--fuzz-dir tests/fuzz --sanitizer none --no-default-features --features libfuzzer";
/// libFuzzer's limits: seconds per input, and MiB of memory for the process.
const LIMITS: &str = "-timeout=25 -rss_limit_mb=2048";
/// The number of seeded mutations of the corpus that each target gets in a run without `--seconds`.
const MUTATIONS: u64 = 2_000;
/// How much of a failed target's log is shown, in bytes.
const LOG_TAIL_BYTES: usize = 8_000;
/// The API server's limit for a request body, in bytes.
const MAX_INPUT: usize = 3 << 20;
/// Inputs of up to `MAX_INPUT` bytes that each target gets before it fuzzes: libFuzzer alone rarely grows them that far.
const LARGE_INPUTS: usize = 60;

#[derive(Debug, clap::Args)]
pub(crate) struct FuzzArgs {
    /// Fuzz each target for this long, with inputs of up to 3 MiB, continuing from earlier runs. Needs cargo-fuzz and
    /// g++. Without this flag, each target replays its corpus and fixed mutations of it.
    #[arg(long)]
    seconds: Option<u32>,
    /// The targets to run; all by default.
    targets: Vec<String>,
}

/// Fails with the first crash, whose input it names.
pub(crate) fn run(root: &Path, args: &FuzzArgs) -> Result<()> {
    let (target, corpora) = (crate::target_directory(root), root.join("tests/fuzz/corpus"));
    let corpora: Vec<_> = match args.targets.as_slice() {
        [] => entries(&corpora)?,
        names => names.iter().map(|name| corpora.join(name)).collect(),
    };
    if args.seconds.is_none() {
        crate::cargo(root, "build --quiet --package windlass-api-fuzz --features targets")?;
    }
    for corpus in corpora {
        let name = corpus.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let directory = |purpose: &str| -> Result<PathBuf> {
            let path = target.join(format!("fuzz-{purpose}")).join(&name);
            fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
            Ok(path)
        };
        let Some(seconds) = args.seconds else {
            let inputs = directory("variations")?;
            write_mutations(&corpus, &inputs)?;
            check(&name, Command::new(target.join(format!("debug/fuzz-{name}"))).args([&corpus, &inputs]))?;
            continue;
        };
        let large = directory("large")?;
        write_large_inputs(&corpus, &large)?;
        fuzz(root, &name, [&large, &corpus], "-runs=0")?;
        fuzz(root, &name, [&directory("corpus")?, &corpus], &format!("-max_total_time={seconds}"))?;
    }
    Ok(())
}

fn fuzz(root: &Path, target: &str, corpora: [&Path; 2], until: &str) -> Result<()> {
    let [inputs, corpus] = corpora.map(Path::display);
    let options = format!("-artifact_prefix={inputs}- -max_len={MAX_INPUT} {until} {LIMITS}");
    let arguments = format!("fuzz run {CARGO_FUZZ} fuzz-{target} {inputs} {corpus} -- {options}");
    eprintln!("cargo {arguments}");
    // A higher level takes longer to build than most runs last. The hot crates of `release` keep theirs.
    check(target, crate::cargo_command(root, &arguments).env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1"))
}

fn check(target: &str, command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot run the target {target}"))?;
    // The log matters only after a crash.
    let log = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{target}: {}\n{}",
        output.status,
        &log[log.floor_char_boundary(log.len().saturating_sub(LOG_TAIL_BYTES))..]
    );
    eprintln!("{target}: {}", log.lines().next_back().unwrap_or_default());
    Ok(())
}

/// Writes large inputs, each repeating a short part of a corpus input: long chains, lists and nestings.
fn write_large_inputs(corpus: &Path, inputs: &Path) -> Result<()> {
    let corpus = entries(corpus)?.iter().map(fs::read).collect::<std::io::Result<Vec<_>>>()?;
    let mut random = StdRng::seed_from_u64(1);
    for number in 0..LARGE_INPUTS {
        let mut input = corpus.choose(&mut random).context("the corpus is empty")?.clone();
        let (range, size) = (random_range_in(&mut random, &input), MAX_INPUT >> (number % 3 * 4));
        let repeated = input[range.clone()].repeat(size.saturating_sub(input.len()) / range.len().max(1));
        input.splice(range, repeated);
        fs::write(inputs.join(number.to_string()), input)?;
    }
    Ok(())
}

/// Writes small mutations of the corpus: parts are deleted, spliced in from other inputs or randomized.
fn write_mutations(corpus: &Path, inputs: &Path) -> Result<()> {
    let corpus = entries(corpus)?.iter().map(fs::read).collect::<std::io::Result<Vec<_>>>()?;
    let mut random = StdRng::seed_from_u64(1);
    for number in 0..MUTATIONS {
        let mut input = corpus.choose(&mut random).context("the corpus is empty")?.clone();
        for _ in 0..random.random_range(1..5) {
            let other = corpus.choose(&mut random).unwrap_or(&input);
            let (from, to) = (random_range_in(&mut random, other), random_range_in(&mut random, &input));
            let new = match random.random_range(0..3) {
                0 => Vec::new(),
                1 => other[from].to_vec(),
                _ => vec![random.random(); to.len().min(4)],
            };
            input.splice(to, new);
        }
        fs::write(inputs.join(number.to_string()), input)?;
    }
    Ok(())
}

/// A random range in `text`, usually short.
fn random_range_in(random: &mut StdRng, text: &[u8]) -> Range<usize> {
    let begin = random.random_range(0..=text.len());
    let longest = if random.random_bool(0.8) { 12 } else { text.len() };
    begin..(begin + random.random_range(0..=longest)).min(text.len())
}
