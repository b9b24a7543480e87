//! `cargo xtask ecosystem`: runs third-party software on labs. The scenarios are in `xtask/ecosystem`.

mod packages;
mod scenario;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use self::scenario::Scenario;
use crate::binaries::BinariesArgs;
use crate::command::output;
use crate::lab::Lab;

/// Flags of `cargo xtask ecosystem`.
#[derive(Args, Debug)]
pub(crate) struct EcosystemArgs {
    /// The scenarios to run [default: all].
    #[arg(value_name = "SCENARIO")]
    scenarios: Vec<Scenario>,
    #[command(flatten)]
    binaries: BinariesArgs,
    /// The lab's subnet.
    #[arg(long, value_name = "A.B.C.0/24", default_value = "10.216.0.0/24")]
    subnet: String,
    /// Install the scenarios' packages and exit.
    #[arg(long, conflicts_with_all = ["binaries", "subnet", "hold"])]
    install_only: bool,
    /// After a failure, keep the lab until Enter is pressed.
    #[arg(long)]
    hold: bool,
}

/// Runs each scenario on a new lab. A failed scenario does not stop the others.
pub(crate) fn run(root: &Path, args: &EcosystemArgs) -> Result<()> {
    ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "the scenarios need root for their labs");
    let scenarios = if args.scenarios.is_empty() { Scenario::value_variants() } else { &args.scenarios };
    let cache = crate::target_directory(root).join("ecosystem");
    fs::create_dir_all(&cache).with_context(|| format!("cannot create {}", cache.display()))?;
    let lock = File::create(cache.join("lock"))?;
    lock.try_lock().with_context(|| format!("another run is using {}", cache.display()))?;

    crate::debian::install(root, &packages::DEBIAN)?;
    let prefixes: Vec<_> =
        scenarios.iter().map(|scenario| scenario.install(root, &cache)).collect::<Result<_>>()?;
    if args.install_only {
        return Ok(());
    }
    let binaries = args.binaries.resolve(root)?;

    let (mut summary, mut failures) = (Vec::new(), 0);
    for (scenario, prefix) in scenarios.iter().zip(&prefixes) {
        let (name, started) = (scenario.name(), Instant::now());
        eprintln!("\n== {name}");
        let lab = Lab::new(root, "ecosystem", &binaries)?;
        lab.up(&args.subnet, &[])?;
        let result = scenario.run(root, &lab, prefix);
        let verdict = if result.is_ok() { "passed" } else { "FAILED" };
        summary.push(format!("{name:<13}{verdict} in {} s", started.elapsed().as_secs()));
        if let Err(error) = result {
            failures += 1;
            scenario.diagnose(root, &lab, prefix, &cache.join("logs").join(name))?;
            eprintln!("{name} failed: {error:#}");
            if args.hold {
                eprintln!("KUBECONFIG={}\nPress Enter to remove the lab.", lab.kubeconfig().display());
                std::io::stdin().read_line(&mut String::new())?;
            }
        }
        lab.remove()?;
    }
    eprintln!("\n{}", summary.join("\n"));
    ensure!(failures == 0, "{failures} of {} scenarios failed", scenarios.len());
    Ok(())
}
