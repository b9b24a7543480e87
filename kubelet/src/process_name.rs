//! Names the process `kubelet`. Longhorn looks for that first argument to read `--root-dir`, and scripts run
//! `pidof kubelet` or `pgrep -x kubelet`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

const NAME: &str = "kubelet";
/// Holds the original first argument. It also ends the recursion under an emulator that does not pass the new one on.
const INVOKED_AS: &str = "WINDLASS_KUBELET_INVOKED_AS";

/// Renames the process, by executing the binary once more, and returns the arguments as they were given.
pub(crate) fn rename() -> Vec<OsString> {
    let mut arguments = std::env::args_os();
    let (first, original) =
        (PathBuf::from(arguments.next().unwrap_or_default()), std::env::var_os(INVOKED_AS));
    if original.is_none() && !first.ends_with(NAME) {
        let mut again = Command::new("/proc/self/exe");
        again.arg0(first.with_file_name(NAME)).args(std::env::args_os().skip(1)).env(INVOKED_AS, &first);
        eprintln!("warning: cannot rename the process to {NAME}: {}", again.exec());
    }
    if let Err(error) = std::fs::write("/proc/self/comm", NAME) {
        eprintln!("warning: cannot write /proc/self/comm: {error}");
    }
    [original.unwrap_or(first.into())].into_iter().chain(arguments).collect()
}
