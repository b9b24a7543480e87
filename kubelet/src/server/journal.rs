//! Reads systemd's journal through journalctl. Upstream: `journalServer`.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::time::{Instant, timeout_at};
use tokio_util::io::ReaderStream;

use crate::host::command;

/// How long one query may take, as upstream.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The text of a log.
pub(super) type LogStream = BoxStream<'static, io::Result<Bytes>>;

/// The unit of each service that has entries in the journal: `NAME`, or else wladm's `windlass-NAME`.
pub(super) async fn units(services: &[String]) -> Vec<Option<String>> {
    // A host need not have a journal.
    let known =
        command::run(Command::new("journalctl").arg("--field=_SYSTEMD_UNIT")).await.unwrap_or_default();
    let unit = |name: &String| {
        let candidates = [format!("{name}.service"), format!("windlass-{name}.service")];
        candidates.into_iter().find(|unit| known.lines().any(|line| line == unit))
    };
    services.iter().map(unit).collect()
}

/// The entries of `units`, and journalctl's own errors. Dropping the stream kills journalctl.
pub(super) fn read(units: &[String], filters: &[String]) -> io::Result<LogStream> {
    let (reader, writer) = io::pipe()?;
    let child = Command::new("journalctl")
        .args(["--utc", "--no-pager", "--output=short-precise"])
        .args(units.iter().map(|unit| format!("--unit={unit}")))
        .args(filters)
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .kill_on_drop(true)
        .spawn()?;
    let output = ReaderStream::new(pipe::Receiver::from_owned_fd(reader.into())?);
    let deadline = Instant::now() + TIMEOUT;
    let chunks = stream::unfold(Some((output, child)), move |running| async move {
        let (mut output, child) = running?;
        match timeout_at(deadline, output.next()).await {
            Ok(chunk) if Instant::now() < deadline => Some((chunk?, Some((output, child)))),
            _ => Some((
                Ok("\nerror: the query timed out; narrow it with sinceTime or tailLines\n".into()),
                None,
            )),
        }
    });
    Ok(chunks.boxed())
}
