//! The remote command protocol over a WebSocket, for `exec`, `attach` and `cp` (client-go's `remotecommand`).

use std::io::IsTerminal;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::rest::escape;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{SignalKind, signal};
use tokio_tungstenite::tungstenite::Message;

use crate::ExitCodeError;
use crate::lookup::Lookup;
use crate::selection::ResourceInfo;
use crate::session::Session;
use crate::session::exec::{CLOSE, PROTOCOL_V5, RESIZE, STATUS, STDERR, STDIN, STDOUT, Socket, connect};

/// Interval between pings: load balancers close idle connections.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(20);

/// The runtime's message about a command that it could not run, such as one that the image lacks.
#[derive(Debug)]
struct RuntimeError(String);

impl std::fmt::Display for RuntimeError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The local ends of a command's streams. Its stderr goes to wlctl's.
pub(super) struct Streams {
    pub(super) input: Option<Box<dyn AsyncRead + Unpin>>,
    pub(super) output: Box<dyn AsyncWrite + Unpin>,
    pub(super) tty: bool,
    /// Typed on a terminal, these bytes end the connection. Empty for none.
    pub(super) detach_keys: Vec<u8>,
}

impl Streams {
    /// Uses standard output, and standard input if `stdin`. A TTY is used only if standard input is a terminal.
    pub(super) fn standard(stdin: bool, tty: bool, quiet: bool) -> Self {
        let is_terminal = std::io::stdin().is_terminal();
        if stdin && tty && !is_terminal && !quiet {
            eprintln!("Unable to use a TTY - input is not a terminal or the right kind of file");
        }
        Self {
            input: stdin.then(|| Box::new(tokio::io::stdin()) as _),
            output: Box::new(tokio::io::stdout()),
            tty: stdin && tty && is_terminal,
            detach_keys: Vec::new(),
        }
    }
}

/// Runs a command in a container, or attaches to the container if it is empty. A non-zero exit is an [`ExitCodeError`].
pub(super) async fn run(
    session: &Session,
    pod: &ResourceInfo,
    container: &str,
    command: &[String],
    streams: Streams,
) -> Result<()> {
    let Streams { input, mut output, tty, detach_keys } = streams;
    let mut query: Vec<_> = command.iter().map(|word| format!("command={}", escape(word))).collect();
    query.push(format!("container={}", escape(container)));
    query.push(format!("stdin={}&stdout=true&stderr={}&tty={tty}", input.is_some(), !tty));
    let target = pod.target().sub(if command.is_empty() { "attach" } else { "exec" });
    let (socket, protocol) = connect(session, &format!("{}?{}", target.path(), query.join("&"))).await?;
    let (sender, receiver) = socket.split();
    let _terminal = tty.then(RawMode::set);
    let detach = Detach { keys: if tty { detach_keys } else { Vec::new() }, held: Vec::new() };
    // Concurrently: a command may stop reading until its output is consumed.
    tokio::select! {
        ended = receive(receiver, &mut *output) => ended,
        detached = send(sender, input, tty, protocol, detach) => detached,
    }
}

/// Whether a command succeeded. Fails if that is unknown, as after a broken connection.
pub(super) fn succeeded(ended: Result<()>) -> Result<bool> {
    match ended {
        Err(error) if error.is::<ExitCodeError>() || error.is::<RuntimeError>() => Ok(false),
        ended => ended.map(|()| true),
    }
}

async fn receive(mut socket: SplitStream<Socket>, output: &mut (dyn AsyncWrite + Unpin)) -> Result<()> {
    let mut errors = tokio::io::stderr();
    while let Some(message) = socket.next().await {
        let Message::Binary(data) = message.context("the connection to the container broke")? else {
            continue;
        };
        let (out, text): (&mut (dyn AsyncWrite + Unpin), _) = match data.split_first() {
            Some((&STDOUT, text)) => (&mut *output, text),
            Some((&STDERR, text)) => (&mut errors, text),
            Some((&STATUS, text)) if !text.is_empty() => return status_to_result(text),
            _ => continue,
        };
        out.write_all(text).await?;
        out.flush().await?;
    }
    bail!("the connection to the container ended before the command did")
}

/// Sends input, resizes and pings. Returns only when the user detaches or the input cannot be read.
async fn send(
    mut socket: SplitSink<Socket, Message>,
    input: Option<Box<dyn AsyncRead + Unpin>>,
    tty: bool,
    protocol: &str,
    mut detach: Detach,
) -> Result<()> {
    let mut resized = signal(SignalKind::window_change())?;
    let mut ping = tokio::time::interval_at(tokio::time::Instant::now() + PING_INTERVAL, PING_INTERVAL);
    let (mut buffer, mut is_open) = (vec![0; 32 << 10], input.is_some());
    let mut input = input.unwrap_or_else(|| Box::new(tokio::io::empty()));
    let mut next = tty.then(resize_message).flatten();
    loop {
        if let Some(message) = next
            && socket.send(message).await.is_err()
        {
            // `receive` reports how the command ended.
            return std::future::pending().await;
        }
        next = tokio::select! {
            read = input.read(&mut buffer), if is_open => {
                let count = read.context("cannot read the input")?;
                is_open = count > 0;
                if is_open {
                    let Some(data) = detach.filter(&buffer[..count]) else { return Ok(()) };
                    Some(Message::binary([&[STDIN], &data[..]].concat()))
                } else if protocol == PROTOCOL_V5 {
                    Some(Message::binary(vec![CLOSE, STDIN]))
                } else {
                    eprintln!("Warning: the node does not support closing stdin ({PROTOCOL_V5}); upgrade its kubelet.");
                    None
                }
            },
            _ = resized.recv(), if tty => resize_message(),
            _ = ping.tick() => Some(Message::Ping(Default::default())),
        };
    }
}

/// Finds the detach keys in the input.
struct Detach {
    keys: Vec<u8>,
    /// Input that may be the start of the keys.
    held: Vec<u8>,
}

impl Detach {
    /// Returns the input to forward, or `None` once the detach sequence is complete.
    fn filter(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        if self.keys.is_empty() {
            return Some(input.to_vec());
        }
        let mut passed = Vec::new();
        for byte in input {
            self.held.push(*byte);
            while !self.keys.starts_with(&self.held) {
                passed.push(self.held.remove(0));
            }
            if self.held == self.keys {
                return None;
            }
        }
        Some(passed)
    }
}

/// Builds the resize message for the local terminal.
fn resize_message() -> Option<Message> {
    let size = stty(&["size"]);
    let (height, width) = size.trim().split_once(' ')?;
    let size = format!("{{\"Width\":{width},\"Height\":{height}}}");
    Some(Message::binary([&[RESIZE], size.as_bytes()].concat()))
}

/// Turns the last status into an exit code.
fn status_to_result(status: &[u8]) -> Result<()> {
    let status: Value =
        serde_json::from_slice(status).with_context(|| String::from_utf8_lossy(status).into_owned())?;
    if status["status"] == "Success" {
        return Ok(());
    }
    let code = status.item("details.causes", "reason", "ExitCode")["message"].as_str();
    match code.and_then(|code| code.parse().ok()) {
        Some(code) => Err(ExitCodeError(code).into()),
        None if status["reason"] == "InternalError" => bail!(RuntimeError(status.text("message").to_owned())),
        None => bail!("{}", status["message"].as_str().unwrap_or("the command failed")),
    }
}

/// Keeps the terminal in raw mode until dropped. Holds the previous settings.
struct RawMode(String);

impl RawMode {
    fn set() -> Self {
        let before = stty(&["-g"]);
        stty(&["raw", "-echo"]);
        Self(before)
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        stty(&[self.0.trim()]);
    }
}

/// Runs `stty` on standard input and returns its output, which is empty without a terminal.
fn stty(arguments: &[&str]) -> String {
    let stty = Command::new("stty").args(arguments).stdin(Stdio::inherit()).output();
    stty.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detach_keys_are_found_across_reads_and_near_misses_pass() {
        let mut detach = Detach { keys: b"\x10\x11".to_vec(), held: Vec::new() };
        assert_eq!(detach.filter(b"a\x10").unwrap(), b"a");
        assert_eq!(detach.filter(b"b\x10\x10").unwrap(), b"\x10b\x10");
        assert_eq!(detach.filter(b"\x11"), None);
    }

    #[test]
    fn a_broken_connection_is_not_a_commands_result() {
        for (status, expected) in [
            (r#"{"status": "Success"}"#, Some(true)),
            (
                r#"{"status": "Failure", "details": {"causes": [{"reason": "ExitCode", "message": "1"}]}}"#,
                Some(false),
            ),
            (r#"{"status": "Failure", "reason": "InternalError"}"#, Some(false)),
            (r#"{"status": "Failure", "reason": "ServiceUnavailable"}"#, None),
            (r#"{"status": "Succ"#, None),
        ] {
            assert_eq!(succeeded(status_to_result(status.as_bytes())).ok(), expected, "{status}");
        }
    }
}
