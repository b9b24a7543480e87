//! The tools that build, strip and run the binaries of one architecture.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::elf::MIN_GLIBC;
use super::{Architecture, BINARIES, rustup};
use crate::command::output;
use crate::conda::Environment;

const GCC_VERSION: &str = "14.3.0";

pub(super) struct Toolchain {
    pub architecture: Architecture,
    /// Without it, this machine's compiler and glibc are used.
    gcc: Option<Gcc>,
}

/// What [`Toolchain::build`] made.
pub(super) struct Build {
    pub directory: PathBuf,
    pub is_optimized: bool,
}

/// A build with further flags for rustc. It has its own build directory, since other flags would rebuild everything.
pub(super) struct Variant {
    pub name: &'static str,
    pub flags: Vec<String>,
}

/// conda-forge's GCC and binutils, with the headers and libraries of [`MIN_GLIBC`].
struct Gcc {
    /// The path of each tool, up to its last hyphen.
    tool_prefix: String,
    sysroot: PathBuf,
    /// The directory of libgcc_s, which the sysroot lacks.
    libgcc: PathBuf,
}

impl Toolchain {
    /// This machine's own tools.
    pub(super) fn host() -> Result<Self> {
        Ok(Self { architecture: Architecture::host()?, gcc: None })
    }

    /// Whether [`Self::portable`] can get its compiler.
    pub(super) fn is_portable_available(root: &Path, architecture: Architecture) -> bool {
        Gcc::environment(root, architecture).is_available()
    }

    /// Installs the tools for [`MIN_GLIBC`], except for Rust.
    pub(super) fn portable(root: &Path, architecture: Architecture) -> Result<Self> {
        let qemu = qemu(architecture);
        ensure!(
            architecture.is_host() || output(Command::new(&qemu).arg("--version")).is_ok(),
            "packaging for {architecture} runs its binaries with {qemu}: apt-get install qemu-user, or pass --arch {}",
            Architecture::host()?
        );
        Ok(Self { architecture, gcc: Some(Gcc::install(root, architecture)?) })
    }

    /// Installs Rust's standard library for the architecture.
    pub(super) fn with_rust(self, root: &Path) -> Result<Self> {
        rustup::add_target(root, &self.architecture.rust_target())?;
        Ok(self)
    }

    pub(super) fn is_portable(&self) -> bool {
        self.gcc.is_some()
    }

    /// Builds the binaries. An interrupted build continues with the crates that were not finished.
    pub(super) fn build(&self, root: &Path, profile: &str, variant: Option<&Variant>) -> Result<Build> {
        let arguments = format!("build --locked --profile {profile} -p {}", BINARIES.join(" -p "));
        let suffix = variant.map(|variant| format!("-{}", variant.name)).unwrap_or_default();
        let name = format!("{}{suffix}", self.architecture);
        eprintln!("cargo {arguments} ({name})");

        let mut cargo = crate::cargo_command(root, &arguments);
        let target = self.architecture.rust_target();
        if self.gcc.is_some() || variant.is_some() {
            // The linker of this machine's architecture also links build scripts. In a shared directory,
            // each architecture's build would invalidate the other's.
            let directory = crate::target_directory(root).join("dist-build").join(name);
            // With a target, build scripts and macros do not get the variant's flags.
            cargo.args(["--target", &target, "--target-dir"]).arg(directory);
        }
        if let Some(variant) = variant {
            let own = env::var("RUSTFLAGS").unwrap_or_default();
            let flags = own.split_whitespace().chain(variant.flags.iter().map(String::as_str));
            cargo.env("CARGO_ENCODED_RUSTFLAGS", Vec::from_iter(flags).join("\x1f"));
        }
        if let Some(gcc) = &self.gcc {
            let suffix = target.replace('-', "_");
            cargo.env(format!("CARGO_TARGET_{}_LINKER", suffix.to_uppercase()), gcc.tool("gcc"));
            cargo.env(format!("CC_{suffix}"), gcc.tool("gcc")).env(format!("AR_{suffix}"), gcc.tool("ar"));
        }

        cargo.args(["--keep-going", "--message-format=json-render-diagnostics"]).stderr(Stdio::inherit());
        let messages =
            output(&mut cargo).with_context(|| format!("cannot build for {}", self.architecture))?;
        Build::from_messages(&messages).context("cargo reported no executable")
    }

    pub(super) fn strip(&self) -> Command {
        Command::new(self.gcc.as_ref().map_or_else(|| "strip".to_owned(), |gcc| gcc.tool("strip")))
    }

    /// A command that runs a binary of this architecture on the glibc that it was built for.
    pub(super) fn command(&self, binary: &Path) -> Command {
        let Some(Gcc { sysroot, libgcc, .. }) = &self.gcc else { return Command::new(binary) };
        let glibc = sysroot.join("lib64");
        let libraries = format!("{}:{}", glibc.display(), libgcc.display());
        let loader = glibc.join(self.architecture.loader());
        let mut command;
        if self.architecture.is_host() {
            command = Command::new(loader);
        } else {
            command = Command::new(qemu(self.architecture));
            // With QEMU's `-L` instead, the kubelet would execute itself again and lose the sysroot.
            command.arg(loader);
        }
        command.args(["--library-path", &libraries]).arg(binary);
        command
    }
}

impl Build {
    fn from_messages(messages: &str) -> Option<Self> {
        messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()).find_map(|message| {
            Some(Self {
                directory: Path::new(message["executable"].as_str()?).parent()?.to_owned(),
                is_optimized: message["profile"]["opt_level"].as_str()? != "0",
            })
        })
    }
}

impl Gcc {
    fn environment(root: &Path, architecture: Architecture) -> Environment {
        let platform = architecture.conda_platform();
        Environment {
            prefix: directory(root).join(architecture.to_string()),
            packages: vec![
                format!("gcc_impl_{platform}={GCC_VERSION}"),
                format!("sysroot_{platform}={MIN_GLIBC}"),
            ],
        }
    }

    fn install(root: &Path, architecture: Architecture) -> Result<Self> {
        let environment = Self::environment(root, architecture);
        environment.install()?;
        let tool_prefix =
            format!("{}/bin/{}-conda-linux-gnu", environment.prefix.display(), architecture.machine());
        let print = |flag: &str| -> Result<PathBuf> {
            Ok(output(Command::new(format!("{tool_prefix}-gcc")).arg(flag))?.trim().into())
        };
        // conda-forge's specs file gives every binary an RPATH into the environment. Without the file, GCC uses
        // its built-in specs and prints the bare name.
        let specs = print("-print-file-name=specs")?;
        if specs.starts_with(fs::canonicalize(&environment.prefix)?) || specs.starts_with(&environment.prefix)
        {
            fs::remove_file(&specs).with_context(|| format!("cannot remove {}", specs.display()))?;
        }
        let libgcc = print("-print-file-name=libgcc_s.so.1")?;
        let libgcc = libgcc.parent().filter(|directory| directory.is_dir()).context("GCC has no libgcc_s")?;
        Ok(Self { sysroot: print("-print-sysroot")?, libgcc: libgcc.to_owned(), tool_prefix })
    }

    fn tool(&self, name: &str) -> String {
        format!("{}-{name}", self.tool_prefix)
    }
}

fn directory(root: &Path) -> PathBuf {
    crate::target_directory(root).join("dist-toolchains")
}

fn qemu(architecture: Architecture) -> String {
    format!("qemu-{}", architecture.machine())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_is_optimized_if_its_executables_are_whatever_its_libraries_are() {
        for (level, is_optimized) in [("0", false), ("3", true), ("s", true)] {
            let messages = format!(
                r#"{{"reason":"compiler-artifact","profile":{{"opt_level":"2"}},"executable":null}}
                {{"reason":"compiler-artifact","profile":{{"opt_level":"{level}"}},"executable":"/t/quick/wlctl"}}"#
            );
            let build = Build::from_messages(&messages).unwrap();
            assert_eq!((build.directory, build.is_optimized), ("/t/quick".into(), is_optimized));
        }
    }
}
