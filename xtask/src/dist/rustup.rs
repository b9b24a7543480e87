//! Adds to the installed Rust what a release build needs.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::command::output;

/// Installs the standard library of `target`, unless Rust has it.
pub(super) fn add_target(root: &Path, target: &str) -> Result<()> {
    if library_directory(root, &["--target", target])?.is_dir() {
        return Ok(());
    }
    add(root, "target", target)
}

/// The path of a tool of the compiler's LLVM, which is installed if it is missing.
pub(super) fn llvm_tool(root: &Path, name: &str) -> Result<PathBuf> {
    let tool = library_directory(root, &[])?.with_file_name("bin").join(name);
    if !tool.is_file() {
        add(root, "component", "llvm-tools")?;
    }
    Ok(tool)
}

fn library_directory(root: &Path, flags: &[&str]) -> Result<PathBuf> {
    let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    Ok(output(rustc.args(["--print", "target-libdir"]).args(flags).current_dir(root))?.trim().into())
}

fn add(root: &Path, kind: &str, name: &str) -> Result<()> {
    eprintln!("rustup {kind} add {name}");
    output(Command::new("rustup").args([kind, "add", name]).current_dir(root))
        .map(drop)
        .with_context(|| format!("the build needs Rust's {kind} {name}"))
}
