//! The control plane's end of an import. It listens while it sends, so that a rejection ends it at once.

use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, split};
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::{Instant, sleep_until, timeout};
use wladm_host::terminal::excerpt;

use super::{Existing, ImportRequest, Order, Report, Source, Status};
use crate::blocking::detached;
use crate::space;
use crate::volumes::demand::Demand;
use crate::volumes::model::Volume;
use crate::volumes::objects::current_claim;
use crate::volumes::transfer::pace::disk_time;
use crate::volumes::transfer::tree::{MAX_CAUSES, Stats};
use crate::volumes::transfer::wire::{MAX_LINE_BYTES, read_line, write_line};
use crate::volumes::transfer::{INVITATION, MAX_TRANSFER_TIME, Request, Transfers};

const MAX_QUEUED_CHUNKS: usize = 4;
/// The command holds the cluster's lock, so a node's word buys no more time than a well compressed stream would need.
const MAX_COMPRESSION_RATIO: u64 = 100;
const MIN_SENT_BYTES_PER_FILE: u64 = 50;

/// An import that a node has accepted. If it is dropped before [`Self::commit`], the volume stays as it is.
pub struct Upload {
    statuses: Statuses,
    out: Box<dyn AsyncWrite + Send + Unpin>,
    /// How long the node or the source may stall.
    timeout: Duration,
    /// The volume's capacity, if its class does not enforce that.
    unenforced_size: Option<u64>,
}

impl Upload {
    /// Asks the volume's node to take the data of `source`.
    pub async fn begin(
        transfers: &Transfers,
        volume: Volume,
        existing: Existing,
        source: &Source,
        strip_components: usize,
    ) -> Result<Self> {
        let stats = source.scan().map(|scan| scan.stats).unwrap_or_default();
        let size = volume.enforced_size(current_claim(&transfers.client, &volume).await?.as_ref());
        let node = volume.node().context("it is not a local volume of a built-in class")?.to_owned();
        let request = ImportRequest { volume, existing, demand: Demand { stats, size }, strip_components };

        let stream = transfers.invite(&node, INVITATION).await?;
        let offered = Self::offer(stream, request, transfers.timeout).await;
        offered.with_context(|| format!("{node} does not take the data"))
    }

    pub(super) async fn offer(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        request: ImportRequest,
        timeout: Duration,
    ) -> Result<Self> {
        let (input, out) = split(stream);
        let mut upload = Self {
            statuses: Statuses { input: BufReader::new(Box::new(input)), line: Vec::new() },
            out: Box::new(out),
            timeout,
            unenforced_size: request.volume.capacity().filter(|_| request.demand.size.is_none()),
        };

        match upload.exchange(&Request::ExactImport(request)).await? {
            Some(Status::Accepted) => Ok(upload),
            Some(_) => bail!("the agent's response is out of place"),
            None => bail!(
                "the agent closed the connection, as one of another release does: finish the upgrade of the cluster"
            ),
        }
    }

    /// Returns once the node has the data beside the volume, verified and durable. `progress` gets the bytes sent.
    pub async fn send(&mut self, source: Source, progress: impl FnMut(u64)) -> Result<Report> {
        let expected = source.scan().map(|scan| scan.digest);
        let mut warnings = source.scan().map(|scan| scan.warnings.lines()).unwrap_or_default();
        let mut sending = pin!(send_chunks(source, &mut self.out, self.timeout, progress));

        let started = Instant::now();
        let mut ended: Option<(Instant, u64)> = None;
        let mut unpacked = Stats::default();
        let mut report = loop {
            let deadline = match ended {
                None => started + MAX_TRANSFER_TIME,
                Some((instant, sent)) => instant + self.timeout + finishing_time(sent, unpacked),
            };

            tokio::select! {
                biased;
                () = sleep_until(deadline) => bail!("the transfer timed out"),
                status = self.statuses.next() => match status?.context("the agent closed the connection")? {
                    Status::Progress(stats) => unpacked = stats,
                    Status::Verified(report) => break report,
                    Status::Accepted | Status::Installed(_) => bail!("the agent's response is out of place"),
                },
                sent = &mut sending, if ended.is_none() => ended = Some((Instant::now(), sent?)),
            }
        };

        let is_same = expected.is_none_or(|expected| match report.has_rounded_times {
            true => expected.without_times() == report.digest.without_times(),
            false => expected == report.digest,
        });
        ensure!(is_same, "the copy differs from its source: stop whatever writes to the source");

        warnings.extend(report.warnings.iter().take(MAX_CAUSES).map(|line| excerpt(line)));
        if let Some(size) = self.unenforced_size.filter(|size| unpacked.bytes > *size) {
            let size = space::display(size);
            warnings.push(format!("the data exceeds the volume's {size}, which its class does not enforce"));
        }
        report.warnings = warnings;
        Ok(report)
    }

    /// Makes the data the volume's. Returns the directory on the node that has the earlier data.
    pub async fn commit(mut self) -> Result<Option<PathBuf>> {
        match self.exchange(&Order::Commit).await? {
            Some(Status::Installed(replaced)) => Ok(replaced),
            _ => bail!("the agent did not confirm it, so the volume may have the new data"),
        }
    }

    async fn exchange(&mut self, message: &impl serde::Serialize) -> Result<Option<Status>> {
        let mut line = Vec::new();
        write_line(&mut line, message)?;

        write(&mut self.out, &line, self.timeout).await?;
        timeout(self.timeout, self.statuses.next()).await.ok().context("the agent did not respond")?
    }
}

struct Statuses {
    input: BufReader<Box<dyn AsyncRead + Send + Unpin>>,
    /// What a cancelled call has read.
    line: Vec<u8>,
}

impl Statuses {
    /// `None` if the connection has ended. Safe to cancel.
    async fn next(&mut self) -> Result<Option<Status>> {
        let allowance = MAX_LINE_BYTES.saturating_sub(self.line.len() as u64);
        let read = (&mut self.input).take(allowance).read_until(b'\n', &mut self.line).await;

        let line = std::mem::take(&mut self.line);
        if read.is_err() || line.is_empty() {
            return Ok(None);
        }
        let response: Result<Status, String> = read_line(&mut &line[..])?;
        response.map(Some).map_err(|why| anyhow!(excerpt(&why)))
    }
}

/// Passes the writes of a blocking thread to the task that sends them.
struct Queue(Sender<Vec<u8>>);

impl Write for Queue {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(data.to_vec()).map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// How long a node may take to flush and to read back what it says it has `unpacked` from the bytes `sent`.
pub(super) fn finishing_time(sent: u64, unpacked: Stats) -> Duration {
    let bytes = unpacked.bytes.min(sent.saturating_mul(MAX_COMPRESSION_RATIO));
    disk_time(bytes, unpacked.files.min(sent / MIN_SENT_BYTES_PER_FILE))
}

/// Returns how many bytes it has sent.
async fn send_chunks(
    source: Source,
    out: &mut (impl AsyncWrite + Unpin),
    limit: Duration,
    mut progress: impl FnMut(u64),
) -> Result<u64> {
    let (queue, mut chunks) = channel(MAX_QUEUED_CHUNKS);
    let read = detached(move || source.write(&mut Queue(queue)));

    let mut total = 0;
    while let Some(chunk) = timeout(limit, chunks.recv()).await.ok().context("the source has stalled")? {
        write(out, &chunk, limit).await?;
        total += chunk.len() as u64;
        progress(total);
    }
    read.await.map(|()| total)
}

async fn write(out: &mut (impl AsyncWrite + Unpin), data: &[u8], limit: Duration) -> Result<()> {
    let written = timeout(limit, async {
        out.write_all(data).await?;
        out.flush().await
    });
    written.await.ok().context("the transfer timed out")?.context("cannot send to the agent")
}
