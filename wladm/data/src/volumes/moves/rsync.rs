//! Runs the host's rsync on a socket: as the client on the source, and as the server on the target.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::process::Command;
use wladm_host::command;

/// The name of the copy in the receiver's directory.
pub(super) const DATA: &str = crate::volumes::location::STAGED;
const NAMESPACES: &str = "--mount --propagation=slave --net --pid --fork --kill-child sh -ec";
/// The runtime labels a volume for each pod, and `--acls` covers `system.*`. Twice `-X` includes rsync's own attributes.
/// Never `--inplace`, which with `--sparse` corrupts an existing file before rsync 3.3.
const TREE: &str = "--archive --hard-links --acls -XX --filter=-x_security.selinux --filter=-x_system.* --atimes \
                    --sparse --numeric-ids --modify-window=-1 --delete";
const IMAGE: &str = "--perms --inplace --ignore-times";
/// rsync sends a hole as zeros, and compression keeps those off the network.
const COMPRESS: [&str; 2] = ["--compress", "--compress-level=1"];
/// Connects the client to the socket, which `jail.sh` leaves on descriptor 3.
const REMOTE_SHELL: &str = "--rsh=sh -c 'exec 4<&0; cat <&4 >&3 & exec cat <&3'";
/// What a client of 3.2 would put on the server's command line. The target takes no arguments from the source.
const CLIENT_CAPABILITIES: &str = "-e.iLsfxCIv";
/// The exit codes for files that changed or vanished while they were read.
const PARTIAL: [i32; 2] = [23, 24];
const MAX_ERROR_BYTES: u64 = 800;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Pass {
    /// While pods write. It only saves time: nothing relies on its result.
    First,
    /// From the fenced copy. It compares contents, since writes through `mmap` may change no time.
    Final,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    /// Reads the directory or image at the path.
    Sender,
    /// Writes [`DATA`] in the directory at the path.
    Receiver,
}

pub(super) fn ensure_installed() -> Result<()> {
    let version = command::run("rsync", &["--version"])?;
    ensure!(version.contains("Checksum list"), "rsync 3.2 or later is needed");
    Ok(())
}

/// Returns rsync's connection, the PID of its jail, and a future for its result. Dropping that kills it.
pub(super) fn start(
    role: Role,
    path: &Path,
    is_image: bool,
    pass: Pass,
    compress: bool,
) -> Result<(UnixStream, u32, impl Future<Output = Result<()>> + use<>)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    let mut rsync = Command::new("unshare");
    rsync.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin").kill_on_drop(true);
    rsync.args(NAMESPACES.split(' ')).args([include_str!("jail.sh"), "jail"]).arg(path);
    rsync.stdin(OwnedFd::from(theirs.try_clone()?)).stderr(Stdio::piped());
    let options = if is_image { IMAGE } else { TREE }.split(' ').chain(match (pass, is_image) {
        (Pass::First, true) => Some("--sparse"),
        (Pass::Final, false) => Some("--checksum"),
        _ => None,
    });
    let options = options.chain(COMPRESS.into_iter().filter(|_| compress));
    let data = format!("/volume/{DATA}");
    match role {
        Role::Sender => {
            rsync.args([&data, "ro", "--blocking-io", REMOTE_SHELL]).args(options).args([&data, "target:"]);
            rsync.stdout(Stdio::null());
        }
        Role::Receiver => {
            if pass == Pass::Final {
                // rsync would keep a hard link that the source has split since. It links the others again.
                command::run(
                    "find",
                    &[&*path.to_string_lossy(), "!", "-type", "d", "-links", "+1", "-delete"],
                )?;
            }
            rsync
                .args(["/volume", "rw", "--server", CLIENT_CAPABILITIES])
                .args(options)
                .args([".", "/volume/"]);
            rsync.stdout(OwnedFd::from(theirs));
        }
    }
    let mut child = rsync.spawn().map_err(|error| command::spawn_error("unshare", error))?;
    let pid = child.id().expect("it has not been awaited");
    let result = async move {
        let mut stderr = child.stderr.take().expect("it is piped");
        let mut message = Vec::new();
        (&mut stderr).take(MAX_ERROR_BYTES).read_to_end(&mut message).await?;
        tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await?;
        let status = child.wait().await?;
        let is_expected = pass == Pass::First && status.code().is_some_and(|code| PARTIAL.contains(&code));
        ensure!(
            status.success() || is_expected,
            "rsync failed ({status}): {}",
            String::from_utf8_lossy(&message).trim()
        );
        Ok(())
    };
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, pid, result))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn copy(root: &Path, is_image: bool, pass: Pass) {
        let compress = is_image || pass == Pass::First;
        let (mut one, _, sent) = start(Role::Sender, &root.join("from"), is_image, pass, compress).unwrap();
        let (mut other, _, received) =
            start(Role::Receiver, &root.join("to"), is_image, pass, compress).unwrap();
        let relay = async move { tokio::io::copy_bidirectional(&mut one, &mut other).await };
        let (sent, received, _) = tokio::join!(sent, received, relay);
        assert!(sent.is_ok() && received.is_ok(), "{sent:?} {received:?}");
    }

    fn shell(directory: &Path, script: &str) -> String {
        command::run("sh", &["-ec", &format!("cd {}; {script}", directory.display())]).unwrap()
    }

    #[tokio::test]
    async fn the_copy_is_exact_after_changes_that_no_time_shows() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        shell(
            root,
            r#"mkdir to from outside from/swapped; cd from; echo old | tee mapped linked split gone swapped/f
            ln linked linked2; ln split split2; ln -s "$PWD/../outside" out; mkfifo fifo; truncate -s 9M sparse
            chown 12:34 . linked; chmod 6751 . linked; touch -d @5.1 mapped fifo "$(printf 'a\n\377')"
            python3 -c 'import os; [os.setxattr("linked", n, b"v") for n in ("user.a", "user.rsync.%stat", "trusted.a")]'"#,
        );
        copy(root, false, Pass::First).await;
        shell(
            root,
            r#"cd from; echo new >mapped; touch -d @5.1 mapped; touch -d @5.2 fifo; rm -r gone split2 swapped
            cp -p split split2; mv out swapped; mkdir out; echo in >out/f
            python3 -c 'import os; os.removexattr("linked", "user.a"); os.setxattr(".", "user.b", b"v")'"#,
        );
        copy(root, false, Pass::Final).await;
        let describe = r#"find -printf '%p %y %m %U:%G %n %T@ %l\n' | sort; cat mapped linked2 out/f; du sparse
            python3 -c 'import os; print(sorted(os.listxattr("linked")), os.listxattr("."))'"#;
        assert_eq!(shell(&root.join("to/data"), describe), shell(&root.join("from"), describe));
        assert_eq!(shell(root, "ls -A outside"), "");
    }

    #[tokio::test]
    async fn an_image_gets_new_data_and_new_zeros() {
        let root = tempfile::tempdir().unwrap();
        shell(root.path(), "mkdir to; head -c 1M /dev/urandom >from; truncate -s 8M from");
        copy(root.path(), true, Pass::First).await;
        shell(
            root.path(),
            "w='of=from count=99 conv=notrunc'; dd if=/dev/zero $w; dd if=/dev/urandom seek=9000 $w",
        );
        copy(root.path(), true, Pass::Final).await;
        assert_eq!(shell(root.path(), "cksum <to/data"), shell(root.path(), "cksum <from"));
    }
}
