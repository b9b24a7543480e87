//! The messages between a move's coordinator and an agent, and the coordinator's end of them.
//!
//! A connection carries frames: a big-endian 32-bit length and the data. The coordinator sends a [`Request`]. The agent
//! sends rsync's output if there is any, an empty frame, and its result. rsync's input follows the request, unframed.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use client::Key;
use futures_util::future::try_join;
use k8s_openapi::api::core::v1::Node;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;

use super::rsync::{Pass, Role};
use super::steps::Step;
use crate::cluster;
use crate::terminal::excerpt;
use crate::volumes::journal::Journal;
use crate::volumes::model::Volume;
use crate::volumes::transfer::pace::Pace;
use crate::volumes::transfer::{MOVE_INVITATION, Transfers};

pub(super) const HEADER_BYTES: usize = size_of::<u32>();
/// Set in the length of a frame that only reports progress, since its data has bypassed the coordinator.
pub(super) const SENT_DIRECTLY: u32 = 1 << 31;
const MAX_FRAME_BYTES: usize = 4 << 20;
const PACE_INTERVAL: Duration = Duration::from_secs(1);
const READY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    /// The move's ID, where the operation uses the work directory.
    pub id: u32,
    pub volume: Volume,
    /// The volume's path on this node.
    pub path: PathBuf,
    pub operation: Operation,
    /// For the nodes' records. An earlier release's coordinator sends none.
    #[serde(default)]
    pub ends: Option<Ends>,
}

/// The two nodes of a move.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Ends {
    pub source: String,
    pub target: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Responds with the used bytes.
    Measure,
    /// Responds with a [`Usage`].
    CheckSource,
    CheckTarget(Usage),
    Step(Step),
    Transfer {
        role: Role,
        pass: Pass,
        compress: bool,
    },
}

/// What volumes need of a disk.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub bytes: u64,
    /// With the holes of sparse files.
    pub apparent_bytes: u64,
    pub inodes: u64,
    /// The final pass writes a changed file beside its first copy.
    pub largest_file: u64,
}

impl Request {
    /// A request to the volume's node, outside any move.
    pub(crate) fn new(volume: &Volume, operation: Operation) -> Self {
        Self { id: 0, volume: volume.clone(), path: volume.path().to_owned(), operation, ends: None }
    }

    /// A request to the source or the target of a move.
    pub(super) fn of_move(journal: &Journal, node: &str, volume: &Volume, operation: Operation) -> Self {
        let ends = Some(Ends { source: journal.source.clone(), target: journal.target.clone() });
        Self { id: journal.id, ends, path: journal.path(node, volume), ..Self::new(volume, operation) }
    }
}

/// The bytes that a local volume's files occupy.
pub(crate) async fn used_bytes(transfers: &Transfers, volume: &Volume) -> Result<u64> {
    let request = Request::new(volume, Operation::Measure);
    call(transfers, volume.node().unwrap_or_default(), request, transfers.timeout).await
}

/// A request that exceeds `limit` may still take effect.
pub(crate) async fn call<T: DeserializeOwned>(
    transfers: &Transfers,
    node: &str,
    request: Request,
    limit: Duration,
) -> Result<T> {
    let stream = open(transfers, node, &request).await?;
    let bytes = Cell::default();

    match timeout(limit, relay(transfers, node, stream, tokio::io::sink(), &bytes)).await {
        Ok(result) => result?,
        Err(_) => Err(transfers.give_up(node, anyhow!("the agent of {node} did not respond in {limit:.0?}"))),
    }
}

/// Connects the rsync processes of two nodes, and counts the bytes between them.
pub(super) async fn connect(
    transfers: &Transfers,
    ends: [(&str, Request); 2],
    pace: Pace,
    bytes: &Cell<u64>,
) -> Result<()> {
    let [(source, send), (target, receive)] = ends;
    let (from_source, to_source) = split(open(transfers, source, &send).await?);
    let (from_target, to_target) = split(open(transfers, target, &receive).await?);

    let exchange = try_join(
        relay::<()>(transfers, source, from_source, to_target, bytes),
        relay::<()>(transfers, target, from_target, to_source, bytes),
    );
    let results = tokio::select! {
        results = exchange => results,
        () = stall(pace, bytes) => {
            bail!("the transfer from {source} to {target} has stalled. If a disk is only slow, raise --timeout")
        }
    };
    match results? {
        // Either may be the cause of the other.
        (Err(sent), Err(received)) => bail!("{received}; {sent}"),
        (sent, received) => sent.and(received),
    }
}

pub(super) async fn write_frame(out: &mut (impl AsyncWrite + Unpin), data: &[u8]) -> Result<()> {
    out.write_all(&[&u32::try_from(data.len())?.to_be_bytes(), data].concat()).await?;
    Ok(out.flush().await?)
}

pub(super) async fn read_frame(input: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>> {
    let length = input.read_u32().await?;
    read_data(input, length as usize).await
}

/// Passes on the data of frames up to an empty one, and counts it.
pub(super) async fn forward(
    input: &mut (impl AsyncRead + Unpin),
    mut out: impl AsyncWrite + Unpin,
    bytes: &Cell<u64>,
) -> Result<()> {
    while let length @ 1.. = input.read_u32().await? {
        bytes.set(bytes.get().saturating_add(u64::from(length & !SENT_DIRECTLY)));
        if length & SENT_DIRECTLY == 0 {
            let data = read_data(input, length as usize).await?;
            out.write_all(&data).await.and(out.flush().await).context("cannot write to the other node")?;
        }
    }
    Ok(out.shutdown().await?)
}

/// Returns once `bytes` no longer keeps the pace.
async fn stall(mut pace: Pace, bytes: &Cell<u64>) {
    let mut counted = 0;
    while !pace.remaining().is_zero() {
        sleep(PACE_INTERVAL).await;
        pace.record(PACE_INTERVAL, bytes.get() - counted);
        counted = bytes.get();
    }
}

async fn read_data(input: &mut (impl AsyncRead + Unpin), length: usize) -> Result<Vec<u8>> {
    ensure!(length <= MAX_FRAME_BYTES, "a frame exceeds {MAX_FRAME_BYTES} bytes");
    let mut data = vec![0; length];
    input.read_exact(&mut data).await?;
    Ok(data)
}

async fn open(transfers: &Transfers, node: &str, request: &Request) -> Result<TlsStream<TcpStream>> {
    let mut stream = transfers.invite(node, MOVE_INVITATION).await?;
    let json = serde_json::to_vec(request)?;
    let sent = timeout(transfers.timeout, write_frame(&mut stream, &json)).await;
    sent.map_err(|_| transfers.give_up(node, anyhow!("the agent of {node} reads no request")))??;
    Ok(stream)
}

/// Passes an agent's output on, and returns its result. The outer error is that of a connection.
async fn relay<T: DeserializeOwned>(
    transfers: &Transfers,
    node: &str,
    mut input: impl AsyncRead + Unpin,
    out: impl AsyncWrite + Unpin,
    bytes: &Cell<u64>,
) -> Result<Result<T>> {
    let lost = || format!("the exchange with the agent of {node} failed");
    let exchange = async {
        forward(&mut input, out, bytes).await.with_context(lost)?;
        let result: Result<T, String> =
            serde_json::from_slice(&read_frame(&mut input).await.with_context(lost)?)?;
        Ok(result.map_err(|why| anyhow!("{node}: {}", excerpt(&why))))
    };
    let unready = async {
        loop {
            sleep(READY_INTERVAL).await;
            let found = transfers.client.api::<Node>().get(&Key::new("", node)).await;
            if found.is_ok_and(|found| !found.as_ref().is_some_and(cluster::is_ready)) {
                break;
            }
        }
    };
    tokio::select! {
        result = exchange => result,
        () = unready => bail!("the node {node} is no longer Ready"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{duplex, sink};
    use tokio::time::Instant;

    use super::*;

    /// The seconds after which a transfer of 100 MiB stalls whose agent reports `reported` bytes each second.
    async fn stalls_after(reported: u32) -> u64 {
        let (mut agent, mut coordinator) = duplex(64);
        let report = async {
            loop {
                agent.write_u32(SENT_DIRECTLY | reported).await.unwrap();
                sleep(PACE_INTERVAL).await;
            }
        };

        let bytes = Cell::new(0);
        let started = Instant::now();
        tokio::select! {
            () = stall(Pace::at_least(16 << 10, Duration::from_mins(1)).up_to(100 << 20), &bytes) => {}
            result = forward(&mut coordinator, sink(), &bytes) => panic!("{result:?}"),
            () = report => {}
        }
        started.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn neither_empty_nor_endless_reports_keep_a_transfer_alive() {
        assert_eq!(stalls_after(0).await, 60);
        assert_eq!(stalls_after(1 << 30).await, 61);
        assert!(stalls_after(64 << 10).await > 1600, "a slow link carries the whole volume");
    }
}
