//! `cargo xtask release-check`: runs the tests that are too long for CI, and records their results for the commit.

mod results;
mod steps;

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use self::results::Results;
use self::steps::{Input, Step};
use crate::command::output;
use crate::dist::{self, Architecture};

/// Environment variables that would narrow a step to one case, or give it other binaries.
const FILTER_VARIABLES: [&str; 3] = ["WINDLASS_EXTREMES_CASE", "WINDLASS_SEED", "WINDLASS_TEST_BINARIES"];

/// Flags of `cargo xtask release-check`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReleaseCheckArgs {
    /// The steps to run, or groups such as `vm` [default: all].
    #[arg(value_name = "STEP")]
    steps: Vec<String>,
    /// Leave out these steps or groups. They do not count as passed.
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    skip: Vec<String>,
    /// Also run the steps that have passed at this commit.
    #[arg(long)]
    again: bool,
    /// Print the steps with their results at this commit, and exit.
    #[arg(long, conflicts_with_all = ["steps", "skip", "again"])]
    list: bool,
}

/// Runs the selected steps that have not passed yet. A failed step does not stop the others.
pub(crate) fn run(root: &Path, args: &ReleaseCheckArgs) -> Result<()> {
    let selected = steps::select(&args.steps, &args.skip)?;
    let (commit, directory) =
        (git(root, "rev-parse HEAD")?, crate::target_directory(root).join("release-check"));
    let results = Results(directory.join(&commit));
    if args.list {
        return summarize(&results, &commit);
    }
    ensure_checked_out(root, &commit)?;
    fs::create_dir_all(&results.0).with_context(|| format!("cannot create {}", results.0.display()))?;
    let lock = File::create(directory.join("lock"))?;
    lock.try_lock().context("another release-check is running")?;

    // Read now: a step may rebuild this executable.
    let check = Check { root, commit: &commit, results: &results, xtask: std::env::current_exe()? };
    for step in if args.again { selected.iter().collect() } else { results.remaining(&selected)? } {
        let log = results.file(step, "log");
        println!("== {}: log in {}", step.name, log.display());
        if !results.record(step, || check.run(step, &File::create(&log)?))? {
            Command::new("tail").arg("-n20").arg(&log).status()?;
        }
        println!("== {}: {}", step.name, results.outcome(step)?);
    }
    summarize(&results, &commit)?;
    let failed: Vec<_> = results.remaining(&selected)?.iter().map(|step| &*step.name).collect();
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

struct Check<'a> {
    root: &'a Path,
    commit: &'a str,
    results: &'a Results,
    xtask: PathBuf,
}

impl Check<'_> {
    /// Returns whether the step passed.
    fn run(&self, step: &Step, mut log: &File) -> Result<bool> {
        let mut task = self.task(&step.task);
        match step.input {
            Input::Source => &mut task,
            Input::Binaries => task.arg("--binaries").arg(self.binaries()?),
            Input::Package => match self.package(&self.binaries()?) {
                Ok(package) => task.arg("--deb").arg(package),
                Err(error) => {
                    writeln!(log, "cannot build the package: {error:#}")?;
                    return Ok(false);
                }
            },
        };
        let status =
            task.stdout(log.try_clone()?).stderr(log.try_clone()?).status().context("cannot run xtask")?;
        ensure_checked_out(self.root, self.commit)?;
        Ok(status.success())
    }

    /// The commit's release binaries. They are copies, which no later build replaces under a running lab.
    fn binaries(&self) -> Result<PathBuf> {
        self.build_once("bin", |directory| {
            crate::cargo(self.root, &format!("build --release --locked -p {}", dist::BINARIES.join(" -p ")))?;
            for name in dist::BINARIES {
                fs::copy(
                    crate::target_directory(self.root).join("release").join(name),
                    directory.join(name),
                )?;
            }
            Ok(())
        })
    }

    fn package(&self, binaries: &Path) -> Result<PathBuf> {
        let directory = self.build_once("dist", |directory| {
            let mut task = self.task("dist --xz-level=0 --binaries");
            output(task.arg(binaries).arg("--output").arg(directory)).map(drop)
        })?;
        Ok(directory.join(dist::deb_name(Architecture::Amd64)))
    }

    /// Returns a directory among the results, which `build` fills unless an earlier run has.
    fn build_once(&self, name: &str, build: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let directory = self.results.0.join(name);
        if !directory.exists() {
            let partial = directory.with_extension("partial");
            fs::create_dir_all(&partial)?;
            build(&partial)?;
            ensure_checked_out(self.root, self.commit)?;
            fs::rename(partial, &directory)?;
        }
        Ok(directory)
    }

    fn task(&self, arguments: &str) -> Command {
        let mut command = Command::new(&self.xtask);
        command.args(arguments.split(' ')).stdin(Stdio::null());
        for name in FILTER_VARIABLES {
            command.env_remove(name);
        }
        command
    }
}

fn summarize(results: &Results, commit: &str) -> Result<()> {
    let all = steps::all();
    for step in &all {
        println!("{:<24}{:<20}cargo xtask {}", step.name, results.outcome(step)?, step.task);
    }
    match results.remaining(&all)?.len() {
        0 => println!("All {} steps have passed at {commit}.", all.len()),
        remaining => println!("INCOMPLETE: {remaining} of {} steps have not passed at {commit}.", all.len()),
    }
    Ok(())
}

fn ensure_checked_out(root: &Path, commit: &str) -> Result<()> {
    ensure!(git(root, "rev-parse HEAD")? == commit, "HEAD has moved from {commit} during the check");
    let changes = git(root, "status --porcelain")?;
    ensure!(
        changes.is_empty(),
        "results are recorded for a commit, so commit or remove these changes:\n{changes}"
    );
    Ok(())
}

fn git(root: &Path, arguments: &str) -> Result<String> {
    Ok(output(Command::new("git").args(arguments.split(' ')).current_dir(root))?.trim_end().to_owned())
}
