//! The user who ran wladm through sudo.

use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use nix::unistd::{Uid, User};
use process::AtomicFile;
pub(crate) use wladm_host::sudo::user;

/// The owner of a file or, for a new one, the user who ran sudo.
pub(crate) fn owner(path: &Path) -> Option<u32> {
    path.metadata().ok().map(|file| file.uid()).or_else(|| Some(user()?.uid.as_raw()))
}

/// Replaces a file with one that only `owner` can read.
pub(crate) fn write_secret(path: &Path, content: &str, owner: Option<u32>) -> Result<()> {
    AtomicFile::new(path).mode(0o600).owner(owner).create_directories(0o755).concurrent().write(content)?;
    give(path, owner).with_context(|| format!("cannot change the group of {}", path.display()))
}

/// Gives a file to a user other than root, and to that user's primary group.
pub(crate) fn give(path: &Path, owner: Option<u32>) -> std::io::Result<()> {
    let Some(uid) = owner.filter(|uid| *uid != 0) else { return Ok(()) };
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    lchown(path, owner, user.map(|user| user.gid.as_raw()))
}

/// A command of root's that cannot tell who ran sudo, and so writes nothing into that user's home.
pub(crate) fn root_command(binary: &str) -> Command {
    let mut command = Command::new(binary);
    if user().is_none() {
        return command;
    }

    // `sudo -E` keeps HOME and the XDG directories.
    let root = User::from_uid(Uid::from_raw(0)).ok().flatten();
    command.env("HOME", root.map_or_else(|| "/root".into(), |root| root.dir));
    for (name, _) in std::env::vars_os() {
        if ["SUDO_", "XDG_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// A command that runs as `user`, with the variables by which a rootless container engine finds its storage.
pub(crate) fn user_command(binary: &str, user: &User) -> Command {
    let mut command = Command::new(binary);
    command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).current_dir("/");
    command.env("HOME", &user.dir).env("USER", &user.name);
    let runtime = format!("/run/user/{}", user.uid);
    if Path::new(&runtime).exists() {
        command.env("XDG_RUNTIME_DIR", runtime);
    }
    command
}
