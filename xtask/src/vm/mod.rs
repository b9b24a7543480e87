//! `cargo xtask vm-test`: tests the .deb on two QEMU guests with systemd and cgroup v2.

mod guest;
mod image;
mod scenario;
mod workloads;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::guest::Guest;
use crate::command::{missing_packages, output};
use crate::dist::{self, Architecture};

const HOST_PACKAGES: [&str; 5] =
    ["debian-archive-keyring", "dpkg-dev", "e2fsprogs", "mmdebstrap", "qemu-system-x86"];

/// Flags of `cargo xtask vm-test`.
#[derive(Args, Debug)]
pub(crate) struct VmTestArgs {
    /// The package to test [default: build one with the release profile].
    #[arg(long, value_name = "FILE")]
    deb: Option<PathBuf>,
    /// After a failure, keep the guests running until Enter is pressed. Their consoles have a root shell.
    #[arg(long)]
    hold: bool,
    /// Start a single guest, and test only installation, NFS, resize and eviction.
    #[arg(long)]
    one_guest: bool,
}

/// Runs the test. The guests' consoles and, after a failure, their journals stay in the cache directory.
pub(crate) fn run(root: &Path, args: &VmTestArgs) -> Result<()> {
    ensure!(std::env::consts::ARCH == "x86_64", "vm-test needs an x86-64 machine: its guests are amd64");
    ensure!(
        output(Command::new("id").arg("-u"))?.trim() == "0",
        "vm-test needs root to build the guests' disk"
    );
    if let Some(deb) = &args.deb {
        let fields = output(
            Command::new("dpkg-deb").args(["--show", "--showformat=${Package} ${Architecture}"]).arg(deb),
        )?;
        ensure!(fields == "windlass amd64", "{} is {fields}, not windlass amd64", deb.display());
    }
    install_host_packages()?;
    let cache = cache_directory()?;
    let work = cache.join("run");
    fs::create_dir_all(&work).with_context(|| format!("cannot create {}", work.display()))?;
    let lock = File::create(work.join("lock"))?;
    lock.try_lock().with_context(|| format!("another vm-test is using {}", work.display()))?;

    let deb = match &args.deb {
        Some(deb) => deb.clone(),
        None => dist::build_deb(root, Architecture::Amd64, "release", &work.join("dist"))?,
    };
    fs::write(work.join("windlass.deb"), fs::read(&deb)?)?;
    output(
        Command::new("tar")
            .args(["--create", "--file", guest::FILES, "windlass.deb", "--directory"])
            .arg(root.join("xtask/guest"))
            .args(["cluster.yaml", "clients.yaml", "workloads.yaml"])
            .current_dir(&work),
    )?;
    let image = image::prepare(root, &cache)?;

    let numbers = 1..=if args.one_guest { 1 } else { 2 };
    let guests = numbers.map(|number| Guest::start(number, &image, &work)).collect::<Result<Vec<_>>>()?;
    let result = scenario::run(&guests);
    if let Err(error) = &result {
        guests.iter().for_each(Guest::save_journal);
        if args.hold {
            eprintln!("{error:#}\nFor a shell: socat -,rawer UNIX:{}/guest1.console", work.display());
            eprintln!("Press Enter to stop the guests.");
            std::io::stdin().read_line(&mut String::new())?;
        }
    }
    result.with_context(|| format!("vm-test failed; consoles and journals are in {}", work.display()))
}

fn install_host_packages() -> Result<()> {
    let missing = missing_packages(&HOST_PACKAGES);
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
