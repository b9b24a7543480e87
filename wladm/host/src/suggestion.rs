//! Spells the commands in a message so that they work for the user who reads it.
//!
//! Messages name plain `wladm` and `wlctl`, since many come from an agent or another host, which cannot know that user.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};
use process::terminal::built;

use crate::command::is_in_path;
use crate::sudo::{self, HomeKubeconfig};

pub(crate) const ADMIN_KUBECONFIG: &str = "/etc/windlass/admin.conf";
/// The subcommands of wladm that need root. `apply` and `federation` must keep the user's SSH keys and kubeconfig.
const ROOT_COMMANDS: &str = "addons address backup certs config image init join kubeconfig node preflight reset \
    restore status store support-bundle token upgrade volume";

/// As `println!`, for a message that suggests commands.
#[macro_export]
macro_rules! suggest {
    ($($argument:tt)*) => {
        println!("{}", $crate::suggestion::adapt(&format!($($argument)*)))
    };
}
pub use suggest;

/// Adds sudo, a path or a kubeconfig to the commands in `message`, where this user needs them.
///
/// A command starts the message, or follows a backtick, a colon or an indentation.
pub fn adapt(message: &str) -> String {
    let wladm = match sudo::user() {
        // On RHEL, sudo's PATH lacks /usr/local/bin.
        Some(_) => command!("sudo {}", binary("wladm")),
        None if Uid::effective().is_root() => "wladm".to_owned(),
        None => "sudo wladm".to_owned(),
    };
    respell(message, &wladm, wlctl)
}

/// The command that runs wlctl with a kubeconfig that only this process's user can read.
pub fn wlctl_with(kubeconfig: &Path) -> String {
    let sudo = if sudo::user().is_some() { "sudo" } else { "" };
    command!("{} {} --kubeconfig {}", built(sudo), binary("wlctl"), kubeconfig.display())
}

/// Root's default kubeconfig. After `sudo -E` or `su -m`, `HOME` is another user's.
pub fn root_kubeconfig() -> Option<PathBuf> {
    let home = std::env::home_dir().filter(|home| home.metadata().is_ok_and(|home| home.uid() == 0));
    Some(home.or_else(|| Some(User::from_uid(Uid::from_raw(0)).ok()??.dir))?.join(".kube/config"))
}

/// The command by which the user reaches the cluster of this control plane. Elsewhere, their kubeconfig is unknown.
fn wlctl() -> String {
    let admin = Path::new(ADMIN_KUBECONFIG);
    if !Uid::effective().is_root() || !admin.exists() {
        return "wlctl".to_owned();
    }

    let is_admin = |path: PathBuf| path == admin || path.read_link().is_ok_and(|target| target == admin);
    let variable = std::env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty());
    let is_default = match (sudo::user(), variable) {
        // After `sudo -i`, the user types the command as root, so it must work for both.
        (Some(user), None) => {
            HomeKubeconfig::of(user).is_managed() && root_kubeconfig().is_some_and(is_admin)
        }
        (Some(_), Some(_)) => false,
        (None, Some(paths)) => is_admin(paths.into()),
        (None, None) => std::env::home_dir().is_some_and(|home| is_admin(home.join(".kube/config"))),
    };
    if is_default { command!("{}", binary("wlctl")) } else { wlctl_with(admin) }
}

/// A binary's name or, if `PATH` lacks it, its path beside this wladm.
fn binary(name: &str) -> String {
    let sibling = std::env::current_exe().ok().map(|own| own.with_file_name(name));
    let sibling = sibling.filter(|path| path.exists() && !is_in_path(name));
    sibling.map_or_else(|| name.to_owned(), |path| path.display().to_string())
}

fn respell(message: &str, wladm: &str, wlctl: impl Fn() -> String) -> String {
    let mut result = String::new();
    let mut copied = 0;
    for (start, _) in message.match_indices("wl") {
        let (before, command) = message.split_at(start);
        if start > 0 && !["`", ": ", "  "].iter().any(|lead| before.ends_with(lead)) {
            continue;
        }

        let Some((name, arguments)) = command.split_once(' ') else { continue };
        let first = arguments.split([' ', '`', '\n']).next().unwrap_or_default();
        let spelling = match name {
            "wladm" if ROOT_COMMANDS.split(' ').any(|command| command == first) => wladm.to_owned(),
            "wlctl" if first != "--kubeconfig" => wlctl(),
            _ => continue,
        };
        result.extend([&message[copied..start], &spelling]);
        copied = start + name.len();
    }
    result + &message[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_respelled_once_and_prose_is_not() {
        let respell = |message| respell(message, "sudo wladm", || "wlctl --kubeconfig k".to_owned());
        for (message, expected) in [
            ("run `wladm apply`, or `wladm status`", "run `wladm apply`, or `sudo wladm status`"),
            ("run:\n  wladm certs renew", "run:\n  sudo wladm certs renew"),
            ("wladm join host", "sudo wladm join host"),
            ("Try: wlctl get nodes", "Try: wlctl --kubeconfig k get nodes"),
            ("é: wladm sets it, as wlctl does", "é: wladm sets it, as wlctl does"),
        ] {
            assert_eq!(respell(message), expected);
            // The errors of `apply` pass two wladms.
            assert_eq!(respell(expected), expected);
        }
    }

    #[test]
    fn a_shell_reads_a_quoted_path_back() {
        let path = "/home/ann's $files/a b";
        assert_eq!(crate::command::run("sh", &["-c", &command!("printf %s {}", path)]).unwrap(), path);
    }
}
