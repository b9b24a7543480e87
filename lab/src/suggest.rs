//! Words the commands in messages so that the user can paste them: with sudo, the binary's path and the lab's flags.

use std::path::{Path, PathBuf};

use nix::unistd::Uid;
use process::terminal::{Argument, built};
use wladm_host::command::is_in_path;

use crate::sudo;

pub(crate) const DEFAULT_NAME: &str = "lab";
pub(crate) const DEFAULT_STATE_DIRECTORY: &str = "/var/lib/windlass";

/// The command `wladm lab SUBCOMMAND` for the lab in `directory`. A `subcommand` with a name in it comes from `command!`.
pub(crate) fn lab(directory: &Path, subcommand: &str) -> String {
    let wladm = std::env::current_exe().unwrap_or_else(|_| "wladm".into());
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    Shell::current().lab(&wladm, &directory, subcommand)
}

/// Adds sudo to a command, if the user needs it.
pub(crate) fn as_root(command: &str) -> String {
    command!("{} {}", Shell::current().sudo(), built(command))
}

/// Returns kubectl if it is installed, and otherwise the wlctl in `binaries`.
pub(crate) fn kubectl(binaries: &Path) -> String {
    let wlctl = binaries.join("wlctl");
    if is_in_path("kubectl") || !wlctl.exists() {
        "kubectl".to_owned()
    } else {
        Shell::current().binary(&wlctl)
    }
}

/// What is known of the shell into which the user pastes a command.
struct Shell {
    needs_sudo: bool,
    path: Vec<PathBuf>,
    /// The lab that a command without flags means.
    default_lab: PathBuf,
}

impl Shell {
    fn current() -> Self {
        if sudo::user().is_some() || !Uid::effective().is_root() {
            return Self::with_sudo();
        }
        let variable = |name, default: &str| std::env::var_os(name).unwrap_or_else(|| default.into());
        Self {
            needs_sudo: false,
            path: std::env::split_paths(&variable("PATH", "")).collect(),
            default_lab: PathBuf::from(variable("WLADM_STATE_DIR", DEFAULT_STATE_DIRECTORY))
                .join(variable("WLADM_LAB", DEFAULT_NAME)),
        }
    }

    /// sudo drops the user's variables, and each distribution gives it another PATH.
    fn with_sudo() -> Self {
        let default_lab = Path::new(DEFAULT_STATE_DIRECTORY).join(DEFAULT_NAME);
        Self { needs_sudo: true, path: vec!["/usr/bin".into()], default_lab }
    }

    fn sudo(&self) -> Argument {
        built(if self.needs_sudo { "sudo" } else { "" })
    }

    fn lab(&self, wladm: &Path, directory: &Path, subcommand: &str) -> String {
        let mut command = command!("{} {} lab", self.sudo(), built(&self.binary(wladm)));
        if let Some(name) = directory.file_name().filter(|name| Some(*name) != self.default_lab.file_name()) {
            command = command!("{} --name {}", built(&command), name.display());
        }
        if let Some(parent) = directory.parent().filter(|parent| Some(*parent) != self.default_lab.parent()) {
            command = command!("{} --state-dir {}", built(&command), parent.display());
        }
        command!("{} {}", built(&command), built(subcommand))
    }

    /// The binary's name if that finds this very file, and otherwise its path.
    fn binary(&self, binary: &Path) -> String {
        let name = Path::new(binary.file_name().unwrap_or_default());
        let found = self.path.iter().find_map(|directory| directory.join(name).canonicalize().ok());
        let spelling = if found.as_deref() == Some(binary) { name } else { binary };
        command!("{}", spelling.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggestion_has_what_the_users_shell_lacks() {
        let installed = tempfile::tempdir().unwrap();
        let wladm = installed.path().canonicalize().unwrap().join("wladm");
        std::fs::write(&wladm, "").unwrap();
        let root =
            Shell { needs_sudo: false, path: vec![installed.path().into()], default_lab: "/labs/a".into() };
        let user = Shell::with_sudo();

        for (shell, binary, directory, expected) in [
            (&root, wladm.to_str().unwrap(), "/labs/a", "wladm lab start"),
            (&root, "/new/wladm", "/labs/lab", "/new/wladm lab --name lab start"),
            (&user, "/home/a/wladm", "/var/lib/windlass/lab", "sudo /home/a/wladm lab start"),
            (&user, "/a b/wladm", "/a's/b", r"sudo '/a b/wladm' lab --name b --state-dir '/a'\''s' start"),
        ] {
            assert_eq!(shell.lab(Path::new(binary), Path::new(directory), "start"), expected);
        }
    }
}
