//! Names the process `kubelet`. Longhorn looks for that first argument to read `--root-dir`, and scripts run
//! `pidof kubelet` or `pgrep -x kubelet`.

use std::convert::Infallible;
use std::ffi::{CString, NulError, OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

const NAME: &str = "kubelet";
/// Holds the original first argument. It also ends the recursion under an emulator that does not pass the new one on.
const INVOKED_AS: &str = "WINDLASS_KUBELET_INVOKED_AS";

/// Renames the process, by executing the binary once more, and returns the arguments as they were given.
pub(crate) fn rename() -> Vec<OsString> {
    let mut arguments = std::env::args_os();
    let (first, original) =
        (PathBuf::from(arguments.next().unwrap_or_default()), std::env::var_os(INVOKED_AS));
    if original.is_none() && !first.ends_with(NAME) {
        let Err(error) = reexec(&first);
        eprintln!("warning: cannot rename the process to {NAME}: {error}");
    }
    if let Err(error) = std::fs::write("/proc/self/comm", NAME) {
        eprintln!("warning: cannot write /proc/self/comm: {error}");
    }
    [original.unwrap_or(first.into())].into_iter().chain(arguments).collect()
}

fn reexec(invoked_as: &Path) -> io::Result<Infallible> {
    // After `ld.so BINARY`, /proc/self/exe is the loader, whose own arguments only the kernel still lists.
    let command_line = std::fs::read("/proc/self/cmdline")?;
    if command_line.split_inclusive(|&byte| byte == 0).count() > std::env::args_os().len() {
        return Err(io::Error::other("it was started through the dynamic loader"));
    }
    let arguments = [invoked_as.with_file_name(NAME).into()].into_iter().chain(std::env::args_os().skip(1));
    let variables = std::env::vars_os().chain([(INVOKED_AS.into(), invoked_as.into())]);
    let environment = variables.map(|(name, value)| [name, value].join(OsStr::new("=")));
    // `Command::exec` calls execvp, which runs the binary as a shell script under an emulator without binfmt_misc.
    nix::unistd::execve(c"/proc/self/exe", &c_strings(arguments)?, &c_strings(environment)?)
        .map_err(io::Error::from)
}

fn c_strings(strings: impl Iterator<Item = OsString>) -> Result<Vec<CString>, NulError> {
    strings.map(|string| CString::new(string.into_vec())).collect()
}
