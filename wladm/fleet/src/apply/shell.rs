//! Runs scripts on hosts as root, through the system's ssh, so that its keys, agent, known hosts and jump hosts apply.

use std::fs::Permissions;
use std::io::{IsTerminal, stdin};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader,
};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;
use tokio::time::error::Elapsed;
use wladm_host::cluster_file::HostSpec;
use wladm_host::deadline::Deadline;
use wladm_host::node::supervisor::SERVICE_PATH;
use wladm_host::orders::action;
use wladm_host::orders::staging::BUFFER_BYTES;
use wladm_host::progress::Timeout;
use wladm_host::prompt;

use super::limits::Limits;
use super::session::{self, Session};

/// No prompts, since several connections run at once; and a dead host ends its connection within a minute.
const OPTIONS: [&str; 4] = ["-T", "-oBatchMode=yes", "-oConnectTimeout=20", "-oServerAliveInterval=15"];
/// A host's sessions share a connection, since `ufw limit ssh` rejects the sixth in 30 seconds.
const MULTIPLEX: [&str; 2] = ["-oControlMaster=auto", "-oControlPersist=1h"];
/// Waits for the end of its input, then closes the connections whose control sockets are in the directory `$0`.
const CLOSE: &str =
    r#"read -r _; for s in "$0"/*; do ssh -F /dev/null -S "$s" -O exit host; rm -f "$s"; done; rmdir "$0""#;
/// Prints `password` if sudo needs one.
const TRY_SUDO: &str = r#"sh -c 'echo; [ "$(id -u)" = 0 ] || [ -z "$(command -v sudo)" ] || sudo -kn sh -c : 2>/dev/null || echo password'"#;
/// The line by which a script announces that sudo has started it.
const STARTED: &str = "wladm-script-started";
/// Timeout for [`STARTED`]. A sudo that rejects the password waits for another.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// An empty line precedes the script's input, so that the script can skip a password that sudo has not asked for.
const SKIP_PASSWORD: &str = r#"if read -r line && [ -n "$line" ]; then read -r line || :; fi; unset line"#;
/// The exit code of ssh for its own errors.
const SSH_FAILED: i32 = 255;

/// What the logins of a run share.
pub(super) struct Ssh<'a> {
    config: Option<&'a Path>,
    sockets: PathBuf,
    /// Runs [`CLOSE`]. As a process of its own, it also cleans up after a wladm that was killed.
    closer: Child,
    /// The sudo password to try first. Locked during a trial, so that a wrong one counts against one account only.
    password: Mutex<Option<String>>,
    /// Whether a worker has rejected a password. The first to do so may lie, so the next host still gets it.
    has_worker_rejected: AtomicBool,
    /// For a call that has none of its own.
    limits: Limits,
}

/// A login on one host.
pub(super) struct Shell<'a> {
    ssh: &'a Ssh<'a>,
    pub host: &'a HostSpec,
    password: Option<String>,
    /// One session at a time beside that of the lock: beyond sshd's MaxSessions, ssh would open more connections.
    session: Mutex<()>,
}

/// The error of a host that ssh did not reach, or lost.
#[derive(Debug)]
pub(super) struct Unreachable(String);

/// The standard input of a remote command.
#[derive(Default)]
struct Input<'a> {
    /// The password for sudo. The rest then waits for [`STARTED`], since sudo-rs 0.2.5 reads beyond the password.
    password: Option<&'a str>,
    text: &'a str,
    files: &'a [PathBuf],
}

impl<'a> Ssh<'a> {
    pub(super) fn new(config: Option<&'a Path>, password: Option<String>, timeout: Timeout) -> Result<Self> {
        // TMPDIR may be too long for a socket's path.
        let sockets = tempfile::Builder::new()
            .prefix("wladm-ssh-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in("/tmp")?
            .keep();
        let mut closer = std::process::Command::new("sh");
        closer.args(["-c", CLOSE]).arg(&sockets).process_group(0);
        let closer = closer.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self {
            config,
            sockets,
            closer,
            password: Mutex::new(password),
            has_worker_rejected: AtomicBool::new(false),
            limits: Limits::of_query(timeout),
        })
    }

    /// Connects to `host`, and asks for a password if its sudo needs one.
    pub(super) async fn log_in(&'a self, host: &'a HostSpec) -> Result<Shell<'a>> {
        let mut shell = Shell { ssh: self, host, password: None, session: Mutex::new(()) };
        if shell.exchange(self.limits, TRY_SUDO, Input::default()).await? != "password" {
            return Ok(shell);
        }
        let mut known = self.password.lock().await;
        let is_accepted = match known.clone() {
            Some(password) => shell.try_password(password).await?,
            None => false,
        };
        if !is_accepted {
            if host.has_store() || self.has_worker_rejected.swap(true, Ordering::Relaxed) {
                *known = None;
            }
            ensure!(
                stdin().is_terminal(),
                "sudo needs a valid password: run wladm in a terminal, or give it with --sudo-password-stdin"
            );
            let password = prompt::password(&format!("sudo password for {}: ", host.destination()))?;
            ensure!(shell.try_password(password).await?, "sudo rejected the password or the user");
        }
        known.clone_from(&shell.password);
        Ok(shell)
    }
}

impl Drop for Ssh<'_> {
    fn drop(&mut self) {
        // Waiting closes its input.
        let _ = self.closer.wait();
    }
}

impl Shell<'_> {
    /// Runs `script` with `text` and then `files` as its input, and returns the last line of its output.
    pub(super) async fn run(&self, script: &str, text: &str, files: &[PathBuf]) -> Result<String> {
        self.run_within(self.ssh.limits, script, text, files).await
    }

    /// As [`Self::run`], with other limits than a query's.
    pub(super) async fn run_within(
        &self,
        limits: Limits,
        script: &str,
        text: &str,
        files: &[PathBuf],
    ) -> Result<String> {
        let password = self.password.as_deref();
        self.exchange(limits, &as_root(script, password.is_some()), Input { password, text, files }).await
    }

    /// Sends nothing but the password, since sudo would take further lines for further attempts.
    async fn try_password(&mut self, password: String) -> Result<bool> {
        let text = &format!("{password}\n");
        let result =
            self.exchange(self.ssh.limits, &as_root("", true), Input { text, ..Input::default() }).await;
        self.password = Some(password);
        match result {
            Err(error) if error.is::<Unreachable>() => Err(error),
            result => Ok(result.is_ok()),
        }
    }

    /// Runs `script` with `text` as the start of its input, and returns once it has taken the lock.
    pub(super) async fn hold(&self, script: &str, text: &str) -> Result<Session> {
        let password = self.password.as_deref();
        let (child, mut stdin, stdout, stderr) = self.spawn(&as_root(script, password.is_some()))?;
        let Limits { time, output_bytes } = self.ssh.limits;
        let mut stdout = BufReader::new(stdout.take(output_bytes));
        let prefix = format!("  {}: ", self.host.name);
        let error = tokio::spawn(async move { action::relay(stderr.take(output_bytes), &prefix).await });

        let lock = async move {
            authenticate(password, &mut stdin, &mut stdout).await?;
            stdin.write_all(text.as_bytes()).await?;
            if skip_to(session::LOCKED, &mut stdout).await.is_ok() {
                return Ok(Session::keep(child, stdin));
            }

            drop((stdin, stdout));
            bail!(error.await?.unwrap_or_else(|| Unreachable(self.host.destination()).to_string()))
        };
        Deadline::after(time).run(lock).await
    }

    fn spawn(&self, line: &str) -> Result<(tokio::process::Child, ChildStdin, ChildStdout, ChildStderr)> {
        let destination = self.host.destination();
        let mut command = Command::new("ssh");
        if let Some(config) = self.ssh.config {
            command.arg("-F").arg(config);
        }
        // Not ssh's %C, which is the same for equal addresses behind two jump hosts.
        command.arg("-S").arg(self.ssh.sockets.join(&wladm_host::pki::keys::digest(&self.host.name)[..16]));
        command
            .args(OPTIONS)
            .args(MULTIPLEX)
            .args(destination_arguments(&destination))
            .arg(line)
            .kill_on_drop(true);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = child.context("cannot run ssh: install OpenSSH's client")?;
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((stdin, stdout), stderr) = pipes.expect("all streams are piped");
        Ok((child, stdin, stdout, stderr))
    }

    async fn exchange(&self, limits: Limits, line: &str, input: Input<'_>) -> Result<String> {
        let _session = self.session.lock().await;
        let (mut child, stdin, stdout, stderr) = self.spawn(line)?;

        let prefix = format!("  {}: ", self.host.name);
        let deadline = Deadline::after(limits.time);
        let call = async {
            let (output, error) = tokio::join!(
                input.transfer(stdin, stdout, limits.output_bytes, &deadline),
                action::relay(stderr.take(limits.output_bytes), &prefix)
            );
            if output.as_ref().is_ok_and(|output| output.len() as u64 == limits.output_bytes) {
                bail!("the host has printed more than {} MiB", limits.output_bytes >> 20);
            }
            Ok((child.wait().await?, output, error))
        };

        let (status, output, error) = deadline.run(call).await?;
        match (status, error) {
            (status, _) if status.success() => {}
            (_, Some(error)) => bail!(error),
            (status, None) if status.code() == Some(SSH_FAILED) => {
                bail!(Unreachable(self.host.destination()))
            }
            (_, None) if output.as_ref().is_err_and(anyhow::Error::is::<Elapsed>) => {
                bail!("sudo has not started the command: it may no longer accept the password")
            }
            (status, None) => {
                bail!("the remote command failed ({status}); it needs root or sudo")
            }
        }
        Ok(String::from_utf8_lossy(&output?).lines().last().unwrap_or_default().to_owned())
    }
}

impl Input<'_> {
    /// Writes the input to a command, and returns the command's output. Closes both streams, also on failure.
    async fn transfer(
        self,
        mut stdin: impl AsyncWrite + Unpin,
        stdout: impl AsyncRead + Unpin,
        max_bytes: u64,
        deadline: &Deadline,
    ) -> Result<Vec<u8>> {
        let mut stdout = BufReader::new(stdout);
        authenticate(self.password, &mut stdin, &mut (&mut stdout).take(max_bytes)).await?;

        let send = async move {
            stdin.write_all(self.text.as_bytes()).await?;
            for path in self.files {
                upload(tokio::fs::File::open(path).await?, &mut stdin, deadline).await?;
            }
            Ok(())
        };
        let receive = async move {
            let mut output = Vec::new();
            stdout.take(max_bytes).read_to_end(&mut output).await.map(|_| output)
        };
        let (sent, output) = tokio::join!(send, receive);
        Ok(sent.and(output)?)
    }
}

async fn upload(
    file: impl AsyncRead + Unpin,
    stdin: &mut (impl AsyncWrite + Unpin),
    deadline: &Deadline,
) -> std::io::Result<()> {
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    loop {
        let buffer = file.fill_buf().await?;
        if buffer.is_empty() {
            return Ok(());
        }

        let sent = stdin.write(buffer).await?;
        if sent == 0 {
            return Err(std::io::ErrorKind::WriteZero.into());
        }
        file.consume(sent);
        deadline.record_transfer(sent);
    }
}

/// Gives sudo its password, if it needs one, and waits until it has started the script.
async fn authenticate(
    password: Option<&str>,
    stdin: &mut (impl AsyncWrite + Unpin),
    stdout: &mut (impl AsyncBufRead + Unpin),
) -> Result<()> {
    let Some(password) = password else { return Ok(()) };
    stdin.write_all(format!("{password}\n").as_bytes()).await?;
    tokio::time::timeout(START_TIMEOUT, skip_to(STARTED, stdout)).await??;
    Ok(stdin.write_all(b"\n").await?)
}

/// Reads up to the line `marker`. The login shell may print lines of its own.
async fn skip_to(marker: &str, stdout: &mut (impl AsyncBufRead + Unpin)) -> Result<()> {
    let mut lines = stdout.split(b'\n');
    while !lines.next_segment().await?.context("the script did not start")?.ends_with(marker.as_bytes()) {}
    Ok(())
}

/// The command line for the login shell. The script is encoded because csh and fish quote differently from sh.
fn as_root(script: &str, has_password: bool) -> String {
    let flags = if has_password { r#"-kSH -p """# } else { "-nH" };
    let start = if has_password { format!("echo {STARTED}; {SKIP_PASSWORD}") } else { String::new() };
    let script =
        BASE64_STANDARD.encode(format!("set -eu; umask 022; export PATH={SERVICE_PATH}\n{start}\n{script}"));
    format!(
        r#"sh -c '[ "$(id -u)" = 0 ] || set -- sudo {flags}; exec "$@" sh -c "$(echo {script} | base64 -d)"'"#
    )
}

impl std::fmt::Display for Unreachable {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ssh = match &destination_arguments(&self.0)[..] {
            [port, _, destination] => command!("ssh -p {} {}", port.trim_start_matches("-p"), destination),
            arguments => command!("ssh {}", process::terminal::words(arguments.last())),
        };
        write!(formatter, "cannot log in; run `{ssh}` to see why")
    }
}

/// OpenSSH rejects an IPv6 address in a URI, and takes its brackets elsewhere for part of a name.
fn destination_arguments(destination: &str) -> Vec<String> {
    let bracketed = destination.trim_start_matches("ssh://").split_once('[');
    let Some((user, (address, rest))) =
        bracketed.and_then(|(user, rest)| Some((user, rest.split_once(']')?)))
    else {
        return vec!["--".to_owned(), destination.to_owned()];
    };

    let port = rest.trim_matches([':', '/']);
    let option = (!port.is_empty()).then(|| format!("-p{port}"));
    option.into_iter().chain(["--".to_owned(), format!("{user}{address}")]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWORD: &str = r"pass word\";
    const LIMIT: Duration = Duration::from_mins(8);

    /// Runs `cat` through a sudo that first runs the shell commands `authenticate`.
    async fn cat_through_sudo(authenticate: &str, password: Option<&str>) -> Result<Vec<u8>> {
        let directory = tempfile::tempdir()?;
        let sudo = format!("{authenticate}\nuntil [ \"$1\" = sh ]; do shift; done; exec \"$@\"");
        let install =
            r#"printf '#!/bin/sh\n%s\n' "$1" >sudo; printf '#!/bin/sh\necho 1000\n' >id; chmod +x sudo id"#;
        let line = format!("{install}; PATH=$PWD:$PATH; {}", as_root("cat", password.is_some()));
        let files = [directory.path().join("file")];
        std::fs::write(&files[0], "file")?;

        let mut command = Command::new("sh");
        command.args(["-c", &line, "sh", &sudo]).current_dir(&directory).kill_on_drop(true);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = Input { password, text: "request\n", files: &files };
        input
            .transfer(child.stdin.take().unwrap(), child.stdout.take().unwrap(), 100, &Deadline::after(LIMIT))
            .await
    }

    #[tokio::test]
    async fn a_script_gets_all_its_input_and_no_password_however_much_sudo_reads() {
        for (authenticate, password) in [
            ("read -r password", Some(PASSWORD)),
            ("dd bs=8192 count=1 of=/dev/null status=none", Some(PASSWORD)),
            (r"printf 'a banner\nwithout an end \377'; read -r password", Some(PASSWORD)),
            ("", Some(PASSWORD)),
            ("", None),
        ] {
            assert_eq!(
                cat_through_sudo(authenticate, password).await.unwrap(),
                b"request\nfile",
                "{authenticate}"
            );
        }
    }

    #[tokio::test]
    async fn a_sudo_that_exits_ends_the_wait() {
        let error = cat_through_sudo("read -r password; exit 1", Some("wrong")).await.unwrap_err();
        assert_eq!(error.to_string(), "the script did not start");
    }

    #[tokio::test(start_paused = true)]
    async fn a_sudo_that_asks_again_gets_nothing_after_the_password() {
        let (stdout, _sudo) = tokio::io::duplex(1);
        let mut sent = Vec::new();
        let input = Input { password: Some("wrong"), text: "request\n", files: &[] };

        assert!(
            input
                .transfer(&mut sent, stdout, 100, &Deadline::after(LIMIT))
                .await
                .unwrap_err()
                .is::<Elapsed>()
        );
        assert_eq!(sent, b"wrong\n");
    }

    #[tokio::test(start_paused = true)]
    async fn dripping_output_extends_no_deadline_and_endless_output_is_cut() {
        let (stdout, mut host) = tokio::io::duplex(1);
        tokio::spawn(async move {
            while host.write_u8(b'\n').await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        let started = tokio::time::Instant::now();
        let deadline = Deadline::after(LIMIT);
        deadline
            .run(Input::default().transfer(tokio::io::sink(), stdout, 1 << 20, &deadline))
            .await
            .unwrap_err();
        assert_eq!(started.elapsed(), LIMIT);

        let output = Input::default().transfer(tokio::io::sink(), tokio::io::repeat(0), 100, &deadline).await;
        assert_eq!(output.unwrap().len(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_lasts_as_long_as_it_makes_real_progress() {
        const FILE_BYTES: u64 = 32 << 20;
        for (burst_bytes, bytes_per_second, completes) in
            [(0, 16 << 10, true), (0, 1, false), (30 << 20, 1, false)]
        {
            let (mut stdin, mut host) = tokio::io::duplex(16 << 10);
            tokio::spawn(async move {
                let mut bytes = burst_bytes;
                while tokio::io::copy(&mut (&mut host).take(bytes), &mut tokio::io::sink()).await.unwrap()
                    == bytes
                {
                    bytes = bytes_per_second;
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            });

            let started = tokio::time::Instant::now();
            let deadline = Deadline::after(LIMIT);
            let file = tokio::io::repeat(0).take(FILE_BYTES);
            let result = deadline.run(async { Ok(upload(file, &mut stdin, &deadline).await?) }).await;
            assert_eq!([result.is_ok(), started.elapsed() > LIMIT * 2], [completes; 2], "{bytes_per_second}");
        }
    }

    #[test]
    fn an_ipv6_address_reaches_ssh_without_brackets() {
        for (destination, expected) in [
            ("ssh://admin@[2001:db8::7]:2222", "-p2222 -- admin@2001:db8::7"),
            ("admin@[2001:db8::7]", "-- admin@2001:db8::7"),
            ("2001:db8::7", "-- 2001:db8::7"),
            ("ssh://admin@192.0.2.7:2222", "-- ssh://admin@192.0.2.7:2222"),
        ] {
            assert_eq!(destination_arguments(destination).join(" "), expected);
        }
    }
}
