//! `cargo xtask vm-test`: tests the .deb on QEMU guests with systemd and cgroup v2.

mod guest;
mod hosts;
mod image;
mod link;
mod machine;
mod packages;
mod scenario;
mod steps;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use self::guest::Guest;
use self::machine::Machine;
pub(crate) use self::scenario::Scenario;
use crate::command::{missing_packages, output};
use crate::dist::{self, Architecture};

const HOST_PACKAGES: [&str; 5] =
    ["debian-archive-keyring", "dpkg-dev", "e2fsprogs", "mmdebstrap", "qemu-utils"];
const ARM64_HOST_PACKAGES: [&str; 2] = ["qemu-user", "qemu-user-static"];

/// Flags of `cargo xtask vm-test`.
#[derive(Args, Debug)]
pub(crate) struct VmTestArgs {
    /// The scenarios to run [default: all, or with --deb all for which packages are given].
    scenarios: Vec<Scenario>,
    /// A package to test, at most one for each architecture [default: build them with the release profile].
    #[arg(long, value_name = "FILE")]
    deb: Vec<PathBuf>,
    /// The package that the upgrade starts from [default: build it from the repository's history].
    #[arg(long, value_name = "FILE")]
    previous_deb: Option<PathBuf>,
    /// After a failure, keep the guests running until Enter is pressed. Their consoles have a root shell.
    #[arg(long)]
    hold: bool,
    /// Boot the disks that the last run left, and continue with the step that failed. They keep the package that
    /// they had.
    #[arg(long)]
    resume: bool,
    /// Run only the scenario `workloads`.
    #[arg(long, conflicts_with = "scenarios")]
    one_guest: bool,
}

/// Runs the scenarios up to the first failure. The guests' consoles and then also their journals stay in the cache.
pub(crate) fn run(root: &Path, args: &VmTestArgs) -> Result<()> {
    ensure!(std::env::consts::ARCH == "x86_64", "vm-test needs an x86-64 machine: most guests are amd64");
    ensure!(
        output(Command::new("id").arg("-u"))?.trim() == "0",
        "vm-test needs root to build the guests' disks"
    );
    let mut debs = Vec::new();
    for deb in &args.deb {
        let architecture = packages::architecture(deb)?;
        ensure!(debs.iter().all(|(other, _)| *other != architecture), "--deb names two for {architecture}");
        debs.push((architecture, deb.clone()));
    }
    let is_given = |scenario: &Scenario| {
        debs.iter().any(|(architecture, _)| *architecture == scenario.hosts()[0].architecture)
            && (*scenario != Scenario::Upgrade || args.previous_deb.is_some())
    };
    let (scenarios, skipped) = match args.scenarios.as_slice() {
        [] if args.one_guest => (vec![Scenario::Workloads], Vec::new()),
        [] => Scenario::value_variants().iter().partition(|scenario| debs.is_empty() || is_given(scenario)),
        named => (named.to_vec(), Vec::new()),
    };
    ensure!(
        args.previous_deb.is_none() || scenarios.contains(&Scenario::Upgrade),
        "--previous-deb applies only to the scenario upgrade, which is not among those that would run"
    );
    install_host_packages(&HOST_PACKAGES)?;
    if scenarios.contains(&Scenario::Arm64) {
        install_host_packages(&ARM64_HOST_PACKAGES)?;
    }
    let cache = cache_directory()?;
    fs::create_dir_all(&cache).with_context(|| format!("cannot create {}", cache.display()))?;
    let lock = File::create(cache.join("lock"))?;
    lock.try_lock().with_context(|| format!("another vm-test is using {}", cache.display()))?;

    for scenario in scenarios {
        let wanted = scenario.hosts()[0].architecture;
        install_emulator(wanted)?;
        if debs.iter().all(|(architecture, _)| *architecture != wanted) {
            debs.push((wanted, dist::build_deb(root, wanted, "release", &cache.join("dist"))?));
        }
        let (_, deb) = debs.iter().find(|(architecture, _)| *architecture == wanted).expect("it was added");
        let previous = (scenario == Scenario::Upgrade)
            .then(|| args.previous_deb.clone().map_or_else(|| packages::build_previous(root, &cache), Ok))
            .transpose()?;
        let work = cache.join("run").join(scenario.name());
        if !args.resume {
            image::remove(&work)?;
        }
        fs::create_dir_all(&work)?;
        let lab_image = (scenario == Scenario::Container)
            .then(|| packages::build_lab_image(root, &work, deb))
            .transpose()?;
        packages::pack(root, &work, deb, previous.as_deref(), lab_image.as_deref())?;
        let machines = (1..)
            .zip(scenario.hosts())
            .map(|(number, host)| Machine::new(number, host, image::prepare(root, &cache, host)?, &work));
        run_scenario(scenario, machines.collect::<Result<_>>()?, &work, args.hold)
            .with_context(|| format!("vm-test failed; consoles and journals are in {}", work.display()))?;
    }
    for scenario in skipped {
        println!("== {}: skipped, since its package was not given", Scenario::name(scenario));
    }
    Ok(())
}

fn run_scenario(scenario: Scenario, machines: Vec<Machine>, work: &Path, hold: bool) -> Result<()> {
    let guests = machines.into_iter().map(Guest::start).collect::<Result<Vec<_>>>()?;
    while let Err(error) = scenario.run(&guests, &work.join("passed-steps")) {
        if hold {
            eprintln!("{error:#}");
        }
        guests.iter().for_each(Guest::save_journal);
        if !(hold && asks_to_continue(&guests[0])?) {
            return Err(error);
        }
    }
    Ok(())
}

fn asks_to_continue(guest: &Guest) -> Result<bool> {
    eprintln!("For a shell: socat -,rawer UNIX:{}", guest.machine.file("console").display());
    eprintln!("Type `continue` to run the step again, or press Enter to stop the guests.");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == "continue")
}

/// Any emulator on PATH will do: Debian 12's package conflicts with the qemu-utils of its backports.
fn install_emulator(architecture: Architecture) -> Result<()> {
    let binary = format!("qemu-system-{}", architecture.machine());
    if output(Command::new(&binary).arg("--version")).is_ok() {
        return Ok(());
    }
    let package = match architecture {
        Architecture::Amd64 => "qemu-system-x86",
        Architecture::Arm64 => "qemu-system-arm",
    };
    install_host_packages(&[package]).with_context(|| format!("install {package}, or put {binary} on PATH"))
}

fn install_host_packages(packages: &[&str]) -> Result<()> {
    let missing = missing_packages(packages);
    if missing.is_empty() {
        return Ok(());
    }
    eprintln!("Installing {}", missing.join(" "));
    output(Command::new("apt-get").args(["update", "-qq"]))?;
    output(
        Command::new("apt-get")
            .args(["install", "--yes", "--no-remove", "--no-install-recommends"])
            .args(missing)
            .env("DEBIAN_FRONTEND", "noninteractive"),
    )?;
    Ok(())
}

fn cache_directory() -> Result<PathBuf> {
    let cache = match std::env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty()) {
        Some(cache) => PathBuf::from(cache),
        None => std::env::home_dir().context("neither XDG_CACHE_HOME nor HOME is set")?.join(".cache"),
    };
    Ok(std::path::absolute(cache)?.join("windlass/vm-test"))
}
