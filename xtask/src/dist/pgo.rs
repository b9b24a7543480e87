//! Profile-guided optimization: builds instrumented binaries, runs `xtask/training` on a lab of them, and returns the
//! compiler flags that use the counts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::toolchain::{Toolchain, Variant};
use super::{BINARIES, create, rustup};
use crate::command::output;
use crate::lab::Lab;

const SUBNET: &str = "10.221.0.0/24";
/// The counts go to a mapped file as they happen, because the lab kills its processes. That mode cannot profile values.
const NO_VALUE_PROFILES: &str = "-Cllvm-args=-disable-vp";

/// What a training run needs.
pub(super) struct Trainer {
    llvm_profdata: PathBuf,
}

impl Trainer {
    /// Installs the tools, so that a missing one fails before the first build.
    pub(super) fn install(root: &Path) -> Result<Self> {
        ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "--pgo needs root for its lab");
        let lab = ["containerd", "containernetworking-plugins", "iproute2", "kmod", "nftables", "runc"];
        crate::debian::install(root, &[&lab[..], &["curl", "openssl"]].concat())?;

        // The format of the counts changes with LLVM, so the tool must be the compiler's own.
        let llvm_profdata = rustup::llvm_tool(root, "llvm-profdata")?;
        Ok(Self { llvm_profdata })
    }

    /// Profiles this machine's architecture, and returns the variant of the build that uses the result.
    pub(super) fn train(&self, root: &Path, toolchain: &Toolchain, cargo_profile: &str) -> Result<Variant> {
        let directory = create(&crate::target_directory(root).join("dist-build/pgo"))?;
        let counts = directory.join("counts");
        let instrumented = Variant {
            name: "instrumented",
            flags: vec![
                format!("-Cprofile-generate={}%c", counts.display()),
                "-Cllvm-args=-runtime-counter-relocation".to_owned(),
                NO_VALUE_PROFILES.to_owned(),
            ],
        };
        let binaries = toolchain.build(root, cargo_profile, Some(&instrumented))?.directory;

        // Each run adds to the files that it finds.
        for file in files(&create(&counts)?)? {
            fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
        }
        let lab = Lab::new(root, "pgo", &binaries)?;
        lab.up(SUBNET, &["--control-planes=3", "--timeout=400"])?;
        lab.run_script(&root.join("xtask/training/run"), &binaries).context("the training failed")?;
        lab.remove()?;

        let merged = directory.join("windlass.profdata");
        self.merge(&counts, &merged)?;
        let flags = [
            &format!("-Cprofile-use={}", merged.display()),
            NO_VALUE_PROFILES,
            // A few loops over bytes have most of the counts, and would leave a request's other code lukewarm.
            "-Cllvm-args=-profile-summary-cutoff-hot=999000",
            // By default, a hot call inlines nearly any function, and with it a copy of all its cold blocks. That makes
            // the hot crates half as large again, and the packages too large.
            "-Cllvm-args=-inline-enable-cost-benefit-analysis=false",
            "-Cllvm-args=-hot-callsite-threshold=500",
            // By default, all but the hottest 95% of the counts would be optimized for size.
            "-Cllvm-args=-pgso-cold-code-only",
            // Code that never ran gets pages of its own, which then take no memory.
            "-Cllvm-args=-enable-split-machine-functions",
            // By default, functions and blocks that ran only at startup are cold too, and would map those pages.
            "-Cllvm-args=-profile-summary-cold-count=0",
            "-Cllvm-args=-mfs-psi-cutoff=0",
            // GNU ld does not group the default prefix, and would leave that code between the functions that ran.
            "-Cllvm-args=-bbsections-cold-text-prefix=.text.unlikely.",
        ];
        // rustc's own linker, LLD, groups that code only on request. The portable toolchain's GNU ld warns of the flag.
        let linker_flag = (!toolchain.is_portable()).then_some("-Clink-arg=-Wl,-z,keep-text-section-prefix");

        let flags = flags.into_iter().chain(linker_flag).map(str::to_owned).collect();
        Ok(Variant { name: "optimized", flags })
    }

    fn merge(&self, counts: &Path, merged: &Path) -> Result<()> {
        let files = files(counts)?;
        ensure!(
            files.len() == BINARIES.len(),
            "{} has the counts of {} binaries, not {}. The lab's nodes must be able to write there, \
             so keep the target directory outside of /etc, /run, /var/lib and /var/log",
            counts.display(),
            files.len(),
            BINARIES.len()
        );
        output(Command::new(&self.llvm_profdata).args(["merge", "--output"]).arg(merged).args(files))
            .map(drop)
    }
}

fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))?;
    entries.map(|entry| Ok(entry?.path())).collect()
}
