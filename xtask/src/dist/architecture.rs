//! The architectures that Windlass is released for, and their names in each tool.

use std::fmt;

use anyhow::{Context, Result};
use clap::ValueEnum;

/// Displays as Debian and Kubernetes name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(crate) const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];

    /// The architecture of this machine.
    pub(crate) fn host() -> Result<Self> {
        let machine = std::env::consts::ARCH;
        let host = Self::ALL.into_iter().find(|architecture| architecture.machine() == machine);
        host.with_context(|| format!("packaging needs an x86_64 or aarch64 machine, not {machine}"))
    }

    pub(crate) fn is_host(self) -> bool {
        self.machine() == std::env::consts::ARCH
    }

    /// The name in `uname -m`, RPM and QEMU.
    pub(crate) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub(super) fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    pub(super) fn conda_platform(self) -> &'static str {
        match self {
            Self::Amd64 => "linux-64",
            Self::Arm64 => "linux-aarch64",
        }
    }

    /// The `Machine` in readelf's output.
    pub(super) fn elf_machine(self) -> &'static str {
        match self {
            Self::Amd64 => "Advanced Micro Devices X86-64",
            Self::Arm64 => "AArch64",
        }
    }

    /// The file name of glibc's dynamic loader.
    pub(super) fn loader(self) -> &'static str {
        match self {
            Self::Amd64 => "ld-linux-x86-64.so.2",
            Self::Arm64 => "ld-linux-aarch64.so.1",
        }
    }

    /// The largest page size that a kernel can be built with, in bytes.
    pub(super) fn max_page_size(self) -> u64 {
        match self {
            Self::Amd64 => 4 << 10,
            Self::Arm64 => 64 << 10,
        }
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        })
    }
}
