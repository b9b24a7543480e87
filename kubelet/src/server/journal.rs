//! Reads systemd's journal through journalctl. Upstream: `journalServer`.

use std::io;
use std::path::Path;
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
pub(super) async fn units(journalctl: &Path, services: &[String]) -> io::Result<Vec<Option<String>>> {
    let known = command::run(Command::new(journalctl).arg("--field=_SYSTEMD_UNIT")).await?;
    let unit = |name: &String| {
        let candidates = [format!("{name}.service"), format!("windlass-{name}.service")];
        candidates.into_iter().find(|unit| known.lines().any(|line| line == unit))
    };
    Ok(services.iter().map(unit).collect())
}

/// The entries of `units`, and journalctl's own errors. Dropping the stream kills journalctl.
pub(super) fn read(journalctl: &Path, units: &[String], filters: &[String]) -> io::Result<LogStream> {
    let (reader, writer) = io::pipe()?;
    let child = Command::new(journalctl)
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
        let (mut output, mut child) = running?;
        match timeout_at(deadline, output.next()).await {
            Ok(Some(chunk)) if Instant::now() < deadline => Some((chunk, Some((output, child)))),
            Ok(None) => match timeout_at(deadline, child.wait()).await.ok()? {
                // With 1, journalctl has printed its error, or that nothing matches the pattern.
                Ok(status) if matches!(status.code(), Some(0 | 1)) => None,
                status => Some((
                    status.map(|status| format!("\nerror: journalctl failed ({status})\n").into()),
                    None,
                )),
            },
            _ => Some((
                Ok("\nerror: the query timed out; narrow it with sinceTime or tailLines\n".into()),
                None,
            )),
        }
    });
    Ok(chunks.boxed())
}
