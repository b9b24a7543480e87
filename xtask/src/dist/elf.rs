//! Reads what a binary needs of a host, and checks it against what a release may need.

use std::fmt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::Architecture;
use crate::command::output;

/// The oldest glibc that a release runs on: that of Debian 10 and RHEL 8.
pub(super) const MIN_GLIBC: GlibcVersion = GlibcVersion(2, 28);
/// The libraries of glibc and libgcc, which are all that the packages depend on.
const LIBRARIES: [&str; 7] = [
    "libc.so.6",
    "libdl.so.2",
    "libgcc_s.so.1",
    "libm.so.6",
    "libpthread.so.0",
    "librt.so.1",
    "libutil.so.1",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GlibcVersion(u32, u32);

/// The headers of an ELF file, as far as they decide where it runs.
#[derive(Debug, Default)]
pub(super) struct Elf {
    machine: String,
    libraries: Vec<String>,
    /// The highest `GLIBC_` symbol version. A static binary has none.
    pub glibc: Option<GlibcVersion>,
    /// `RPATH` or `RUNPATH`.
    search_path: Option<String>,
    /// The smallest alignment of a loadable segment, in bytes.
    alignment: Option<u64>,
}

impl Elf {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let flags = ["--wide", "--file-header", "--program-headers", "--dynamic", "--version-info"];
        Ok(Self::parse(&output(Command::new("readelf").args(flags).arg(path).env("LC_ALL", "C"))?))
    }

    pub(super) fn architecture(&self) -> Result<Architecture> {
        let found = Architecture::ALL.into_iter().find(|known| known.elf_machine() == self.machine);
        found.with_context(|| format!("it is built for {}, not for amd64 or arm64", self.machine))
    }

    /// Fails if the binary would not run on a host that has installed a package for `architecture`.
    pub(super) fn check(&self, architecture: Architecture) -> Result<()> {
        let found = self.architecture()?;
        ensure!(found == architecture, "it is built for {found}, not for {architecture}");
        for library in &self.libraries {
            let is_provided = LIBRARIES.contains(&library.as_str()) || library == architecture.loader();
            ensure!(is_provided, "it needs {library}, which the packages do not depend on");
        }
        Ok(())
    }

    /// Fails if the binary runs on only some of the supported hosts, or depends on the build machine's paths.
    pub(super) fn check_portable(&self, architecture: Architecture) -> Result<()> {
        if let Some(glibc) = self.glibc {
            ensure!(glibc <= MIN_GLIBC, "it needs glibc {glibc}, but a release must run on {MIN_GLIBC}");
        }
        ensure!(
            self.search_path.is_none(),
            "it loads libraries from {}",
            self.search_path.as_deref().unwrap_or_default()
        );
        let (alignment, page) = (self.alignment.unwrap_or_default(), architecture.max_page_size());
        ensure!(
            alignment >= page,
            "its segments are aligned to {alignment} bytes, but pages can have {page}"
        );
        Ok(())
    }

    fn parse(readelf: &str) -> Self {
        let mut elf = Self::default();
        for line in readelf.lines().map(str::trim) {
            let bracketed = || Some(line.split_once('[')?.1.strip_suffix(']')?.to_owned());
            if let Some(machine) = line.strip_prefix("Machine:") {
                elf.machine = machine.trim().to_owned();
            } else if line.starts_with("LOAD ") {
                let alignment = line.rsplit_once("0x").and_then(|(_, hex)| u64::from_str_radix(hex, 16).ok());
                elf.alignment = elf.alignment.into_iter().chain(alignment).min();
            } else if line.contains("(NEEDED)") {
                elf.libraries.extend(bracketed());
            } else if line.contains("(RPATH)") || line.contains("(RUNPATH)") {
                elf.search_path = bracketed();
            } else if let Some((_, version)) = line.split_once("Name: GLIBC_") {
                elf.glibc = elf.glibc.max(GlibcVersion::parse(version));
            }
        }
        elf
    }
}

impl GlibcVersion {
    /// Parses the start of what follows `GLIBC_` in a version's name.
    fn parse(text: &str) -> Option<Self> {
        if text.starts_with("ABI_DT_RELR") {
            return Some(Self(2, 36));
        }
        let mut numbers = text.split(['.', ' ']).map(|number| number.parse().ok());
        Some(Self(numbers.next()??, numbers.next()??))
    }
}

impl fmt::Display for GlibcVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PORTABLE: &str = "
  Machine:                           AArch64
  LOAD           0x000000 0x0000000000000000 0x0000000000000000 0x06c1d4 0x06c1d4 R E 0x10000
  LOAD           0x07d4f8 0x000000000008d4f8 0x000000000008d4f8 0x004d10 0x00fa58 RW  0x10000
  GNU_STACK      0x000000 0x0000000000000000 0x0000000000000000 0x000000 0x000000 RW  0x10
 0x0000000000000001 (NEEDED)             Shared library: [libc.so.6]
 0x0000000000000001 (NEEDED)             Shared library: [ld-linux-aarch64.so.1]
  0x0010:   Name: GCC_4.2.0  Flags: none  Version: 9
  0x0020:   Name: GLIBC_2.28  Flags: none  Version: 8
  0x0030:   Name: GLIBC_2.3.4  Flags: none  Version: 7";

    fn check(readelf: &str) -> Result<()> {
        let elf = Elf::parse(readelf);
        elf.check(Architecture::Arm64).and_then(|()| elf.check_portable(Architecture::Arm64))
    }

    #[test]
    fn rejects_each_way_in_which_a_binary_would_not_run_on_a_supported_host() {
        check(PORTABLE).unwrap();
        for (from, to, message) in [
            ("AArch64", "Advanced Micro Devices X86-64", "built for amd64, not for arm64"),
            ("AArch64", "RISC-V", "built for RISC-V"),
            ("libc.so.6", "libssl.so.3", "needs libssl.so.3"),
            ("GLIBC_2.28", "GLIBC_2.29", "needs glibc 2.29"),
            ("GLIBC_2.3.4", "GLIBC_ABI_DT_RELR", "needs glibc 2.36"),
            (
                "(NEEDED)             Shared library: [libc.so.6]",
                "(RPATH) Library rpath: [/build]",
                "from /build",
            ),
            ("RW  0x10000", "RW  0x1000", "aligned to 4096 bytes"),
        ] {
            let error = check(&PORTABLE.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(message), "{to}: {error}");
        }
    }

    #[test]
    fn understands_the_installed_readelf() {
        let elf = Elf::read(&std::env::current_exe().unwrap()).unwrap();
        assert_eq!(elf.architecture().unwrap(), Architecture::host().unwrap());
        assert!(elf.libraries.iter().any(|library| library == "libc.so.6"), "{elf:?}");
        assert!(elf.glibc >= Some(GlibcVersion(2, 17)) && elf.alignment >= Some(4096), "{elf:?}");
    }
}
