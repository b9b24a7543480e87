//! `cargo xtask dist`: builds a .deb, an .rpm, a tarball and the lab's image for each architecture, and their checksums.

mod architecture;
mod deb;
mod elf;
mod image;
mod licenses;
mod package;
mod pgo;
mod rpm;
mod rustup;
mod toolchain;
pub(crate) mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use jiff::Timestamp;

pub(crate) use self::architecture::Architecture;
use self::elf::{Elf, MIN_GLIBC};
use self::package::{Format, Package};
use self::pgo::Trainer;
use self::toolchain::Toolchain;
use crate::command::{missing_packages, output};
use crate::conda;

/// The binaries of a release. Each has the name of its cargo package.
pub(crate) const BINARIES: [&str; 9] = [
    "windlass-apiserver",
    "windlass-controller-manager",
    "windlass-ingress",
    "windlass-kubelet",
    "windlass-proxy",
    "windlass-scheduler",
    "windlass-store",
    "wladm",
    "wlctl",
];
const INSTALL_SCRIPT: &str = "install.sh";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHECKSUMS: &str = "SHA256SUMS";
/// The size limit of each package of an optimized build.
const MAX_PACKAGE_BYTES: u64 = 50_000_000;

/// Flags of `cargo xtask dist`.
#[derive(Args, Debug)]
pub(crate) struct DistArgs {
    /// The cargo profile to build with.
    #[arg(long, default_value = "production", conflicts_with = "binaries")]
    profile: String,
    /// Build only for this architecture [default: both].
    #[arg(long, conflicts_with = "binaries")]
    arch: Option<Architecture>,
    /// Optimize this machine's architecture with a profile of a lab. This needs root, and builds twice.
    #[arg(long, conflicts_with = "binaries")]
    pgo: bool,
    /// Build nothing and package the binaries in this directory, for their architecture.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Where to write the artifacts [default: dist in cargo's target directory].
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// The compression level, from 0 (fastest) to 9 [default: 9, or 0 with an unoptimized profile].
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u8).range(0..=9))]
    xz_level: Option<u8>,
}

/// Writes the artifacts, one architecture after the other, so that a failure keeps the finished ones.
pub(crate) fn run(root: &Path, args: &DistArgs) -> Result<()> {
    check_tools()?;
    let time = source_date(root)?;
    let mut formats = Format::ALL.to_vec();
    let mut warnings = Vec::new();
    for (format, what, package) in [(Format::Rpm, ".rpm", "rpm"), (Format::Image, "image", "mmdebstrap")] {
        if !missing_packages(&[package]).is_empty() {
            formats.retain(|other| *other != format);
            warnings.push(format!("no {what} is built, since a tool is missing: apt-get install {package}"));
        }
    }
    let toolchains = toolchains(root, args, &mut warnings)?;
    ensure!(
        !args.pgo || toolchains.iter().any(|toolchain| toolchain.architecture.is_host()),
        "--pgo runs the binaries, so it needs a machine of their architecture"
    );
    let trainer = args.pgo.then(|| Trainer::install(root)).transpose()?;
    let warn = || warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    warn();
    let destination =
        create(&args.output.clone().unwrap_or_else(|| crate::target_directory(root).join("dist")))?;

    let (mut written, mut oversized) = (Vec::new(), Vec::new());
    for toolchain in &toolchains {
        let (binaries, is_optimized) = match &args.binaries {
            Some(directory) => (directory.clone(), None),
            None => {
                // A profile names functions by hashes that differ between architectures.
                let trainer = trainer.as_ref().filter(|_| toolchain.architecture.is_host());
                let variant =
                    trainer.map(|trainer| trainer.train(root, toolchain, &args.profile)).transpose()?;
                let build = toolchain.build(root, &args.profile, variant.as_ref())?;
                (build.directory, Some(build.is_optimized))
            }
        };
        let xz_level = args.xz_level.unwrap_or(if is_optimized == Some(false) { 0 } else { 9 });
        Package { root, toolchain, binaries: &binaries, time, xz_level }.write(&formats, &destination)?;
        for format in &formats {
            let name = format.file_name(toolchain.architecture);
            let bytes = fs::metadata(destination.join(&name))?.len();
            if is_optimized == Some(true) && *format != Format::Image && bytes > MAX_PACKAGE_BYTES {
                oversized.push(format!("{name} has {bytes}"));
            }
            written.push(name);
        }
        write_index(root, &destination, &listed(&destination, &written))?;
    }

    for name in listed(&destination, &written).iter().map(String::as_str).chain([INSTALL_SCRIPT, CHECKSUMS]) {
        println!("{}", destination.join(name).display());
    }
    for name in listed(&destination, &written).iter().filter(|name| !written.contains(name)) {
        eprintln!("{name} is from an earlier run");
    }
    // Again, because the build's output has scrolled them away.
    warn();
    ensure!(
        oversized.is_empty(),
        "the packages are written, but exceed the limit of {MAX_PACKAGE_BYTES} bytes: {}",
        oversized.join(", ")
    );
    Ok(())
}

/// Builds only a .deb, with the fastest compression and no size limit, and returns its path.
pub(crate) fn build_deb(
    root: &Path,
    architecture: Architecture,
    profile: &str,
    directory: &Path,
) -> Result<PathBuf> {
    check_tools()?;
    let (time, destination) = (source_date(root)?, create(directory)?);
    let toolchain = if architecture.is_host() && !Toolchain::is_portable_available(root, architecture) {
        Toolchain::host()?
    } else {
        Toolchain::portable(root, architecture)?.with_rust(root)?
    };
    let binaries = toolchain.build(root, profile, None)?.directory;
    Package { root, toolchain: &toolchain, binaries: &binaries, time, xz_level: 0 }
        .write(&[Format::Deb], &destination)?;
    Ok(destination.join(deb_name(architecture)))
}

/// Builds only the lab's image, from this machine's `binaries` and with the fastest compression, and returns its path.
pub(crate) fn build_lab_image(root: &Path, binaries: &Path, directory: &Path) -> Result<PathBuf> {
    check_tools()?;
    let toolchain = Toolchain::host()?;
    let destination = create(directory)?;

    Package { root, toolchain: &toolchain, binaries, time: source_date(root)?, xz_level: 0 }
        .write(&[Format::Image], &destination)?;
    Ok(destination.join(Format::Image.file_name(toolchain.architecture)))
}

pub(crate) fn deb_name(architecture: Architecture) -> String {
    Format::Deb.file_name(architecture)
}

fn check_tools() -> Result<()> {
    let missing = missing_packages(&["binutils", "dpkg-dev", "xz-utils"]);
    ensure!(missing.is_empty(), "packaging needs Debian's tools: apt-get install {}", missing.join(" "));
    Ok(())
}

/// Installs every toolchain before the first build, so that a missing one fails at once.
fn toolchains(root: &Path, args: &DistArgs, warnings: &mut Vec<String>) -> Result<Vec<Toolchain>> {
    let host = Architecture::host()?;
    if let Some(directory) = &args.binaries {
        let wladm = directory.join("wladm");
        ensure!(wladm.is_file(), "{} lacks wladm", directory.display());
        let architecture = Elf::read(&wladm)?
            .architecture()
            .with_context(|| format!("cannot package {}", wladm.display()))?;
        return Ok(vec![if architecture == host {
            Toolchain::host()?
        } else {
            Toolchain::portable(root, architecture)?
        }]);
    }
    if args.arch.is_none() && !Toolchain::is_portable_available(root, host) {
        warnings.push(format!(
            "only {host} is built, and for this machine's glibc. For both architectures and glibc {MIN_GLIBC}, {}",
            conda::INSTALL_HINT
        ));
        return Ok(vec![Toolchain::host()?]);
    }
    let wanted = Architecture::ALL.into_iter().filter(|one| args.arch.is_none_or(|only| only == *one));
    wanted.map(|architecture| Toolchain::portable(root, architecture)?.with_rust(root)).collect()
}

fn create(directory: &Path) -> Result<PathBuf> {
    let created = fs::create_dir_all(directory).and_then(|()| fs::canonicalize(directory));
    created.with_context(|| format!("cannot create {}", directory.display()))
}

/// The packages for SHA256SUMS: those `written`, and what earlier runs left of this version for other architectures.
fn listed(destination: &Path, written: &[String]) -> Vec<String> {
    let of_architecture = |architecture| {
        let names = Format::ALL.map(|format| format.file_name(architecture));
        let is_rebuilt = names.iter().any(|name| written.contains(name));
        names.into_iter().filter(move |name| {
            if is_rebuilt { written.contains(name) } else { destination.join(name).is_file() }
        })
    };
    Architecture::ALL.into_iter().flat_map(of_architecture).collect()
}

/// Writes install.sh, and the checksums of it and the packages.
pub(crate) fn write_index(root: &Path, destination: &Path, packages: &[String]) -> Result<()> {
    tree::copy(&root.join("deploy/package").join(INSTALL_SCRIPT), &destination.join(INSTALL_SCRIPT))?;
    let sums = output(Command::new("sha256sum").args(packages).arg(INSTALL_SCRIPT).current_dir(destination))?;
    tree::write(&destination.join(CHECKSUMS), sums)
}

/// The time stamp of all files: `SOURCE_DATE_EPOCH` or that of the last commit, so that equal inputs give equal archives.
fn source_date(root: &Path) -> Result<Timestamp> {
    let seconds = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(seconds) => seconds,
        Err(_) => output(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(root))
            .context("outside a git checkout, set SOURCE_DATE_EPOCH")?,
    };
    let time = seconds.trim().parse().ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.with_context(|| format!("SOURCE_DATE_EPOCH must be seconds since 1970, not {seconds:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_keep_another_architecture_but_no_stale_format_or_version() {
        let directory = tempfile::tempdir().unwrap();
        let [tar, rpm, _, deb] = Format::ALL.map(|format| format.file_name(Architecture::Amd64));
        let other = Format::Deb.file_name(Architecture::Arm64);
        for name in [&tar, &rpm, &deb, &other, "windlass-0.0.1-linux-arm64.tar.xz"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        assert_eq!(listed(directory.path(), &[tar.clone(), deb.clone()]), [tar, deb, other]);
    }
}
