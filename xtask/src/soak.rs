//! `cargo xtask soak`: creates an HA lab, runs the driver in `tests/tests/soak` on it, and keeps the daemons' logs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use jiff::{SignedDuration, Timestamp};

use crate::binaries::{BinariesArgs, test_executable};
use crate::command::output;
use crate::lab::Lab;

/// Flags of `cargo xtask soak`.
#[derive(Debug, clap::Args)]
pub(crate) struct SoakArgs {
    /// The seed of the faults [default: a random one, which is printed].
    #[arg(long)]
    seed: Option<u64>,
    /// How long churn and faults last. Growth is judged from 30m on.
    #[arg(long, default_value = "1h", value_parser = seconds)]
    duration: u64,
    /// Use a third of the churn and a quarter of the requests, for unoptimized binaries or a busy machine.
    #[arg(long)]
    light: bool,
    #[command(flatten)]
    binaries: BinariesArgs,
    /// The executable of the test target `soak` [default: build it].
    #[arg(long, value_name = "FILE")]
    driver: Option<PathBuf>,
    /// The lab's subnet.
    #[arg(long, value_name = "A.B.C.0/24", default_value = "10.217.0.0/24")]
    subnet: String,
}

pub(crate) fn run(root: &Path, args: &SoakArgs) -> Result<()> {
    ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "the soak needs root for its lab");
    let binaries = args.binaries.resolve(root)?;
    let driver = test_executable(root, "soak", args.driver.as_deref())?;
    let seed = args.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let runs = crate::target_directory(root).join("soak");
    let results = runs.join(format!("{}-seed-{seed}", Timestamp::now().strftime("%Y%m%d-%H%M%S")));
    fs::create_dir_all(&results).with_context(|| format!("cannot create {}", results.display()))?;
    let lock = fs::File::create(runs.join("lock"))?;
    lock.try_lock().context("another soak is running")?;
    println!("Seed {seed}; results go to {}", results.display());

    let lab = Lab::new(root, "soak", &binaries)?;
    let mut command = lab.command(&driver, &binaries)?;
    command
        .env("WINDLASS_TEST_BINARIES", &binaries)
        .env("WINDLASS_TEST_KUBECONFIG", lab.kubeconfig())
        .env("WINDLASS_SOAK_SEED", seed.to_string())
        .env("WINDLASS_SOAK_SECONDS", args.duration.to_string())
        .env("WINDLASS_SOAK_LIGHT", args.light.to_string())
        .env("WINDLASS_SOAK_OUTPUT", &results);
    let result = start(root, &lab, &binaries, &args.subnet).and_then(|()| {
        let status = command.status().context("cannot run the driver")?;
        ensure_no_panic(&lab.logs()?)?;
        ensure!(status.success(), "the driver failed ({status})");
        Ok(())
    });
    if let Err(error) = save_logs(&lab, &results.join("logs")) {
        eprintln!("cannot save the daemons' logs: {error:#}");
    }
    result.with_context(|| format!("the soak failed with seed {seed}; see {}", results.display()))?;
    lab.remove()?;
    println!("No check failed.");
    Ok(())
}

fn start(root: &Path, lab: &Lab, binaries: &Path, subnet: &str) -> Result<()> {
    let config = format!("--config={}", root.join("tests/tests/soak/cluster.yaml").display());
    lab.up(subnet, &["--control-planes=3", "--timeout=400", &config])?;
    let build = ["image", "build", "-t", "docker.io/library/busybox:1", "-o", "image.tar"];
    output(lab.command("wladm", binaries)?.args(build).arg(root.join("tests/images/busybox")))?;
    output(lab.command("wladm", binaries)?.args(["lab", "image", "load", "image.tar"])).map(drop)
}

/// A contained panic restarts nothing, so only the log shows it.
fn ensure_no_panic(logs: &[(String, PathBuf)]) -> Result<()> {
    for (name, path) in logs {
        let log = fs::read(path)?;
        for line in String::from_utf8_lossy(&log).lines() {
            ensure!(
                !line.contains("panicked at") && !line.contains("recovered from a panic"),
                "{name}: {line}"
            );
        }
    }
    Ok(())
}

fn save_logs(lab: &Lab, directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    for (name, path) in lab.logs()? {
        fs::copy(path, directory.join(name))?;
    }
    Ok(())
}

pub(crate) fn seconds(text: &str) -> Result<u64> {
    let duration = text
        .parse::<jiff::Span>()
        .and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()));
    let duration = duration.ok().context("write it with units, as 1h30m or 2d")?;
    let range = SignedDuration::from_mins(1)..=SignedDuration::from_hours(720);
    ensure!(range.contains(&duration), "it must be between 1m and 720h");
    Ok(duration.as_secs().unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_units_and_bounds() {
        assert_eq!(seconds("1h30m").unwrap(), 5400);
        assert_eq!(seconds("2d").unwrap(), 172_800);
        for text in ["", "60", "59s", "-1h", "721h"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_panic_in_a_log_fails() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, is_ok) in [("set kernel.panic", true), ("ready\nthread 'a' panicked at b.rs:1", false)] {
            fs::write(&file, text).unwrap();
            assert_eq!(ensure_no_panic(&[("log".into(), file.path().into())]).is_ok(), is_ok);
        }
    }
}
