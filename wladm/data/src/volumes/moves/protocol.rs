//! The messages between a move's coordinator and an agent, and the coordinator's end of them.
//!
//! A connection carries frames: a big-endian 32-bit length and the data. The coordinator sends a [`Request`]. The agent
//! sends rsync's output if there is any, an empty frame, and its result. rsync's input follows the request, unframed.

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
use wladm_host::cluster;
use wladm_host::terminal::excerpt;

use super::meter::{Counters, Meter, Paces};
use super::rsync::{Pass, Role};
use super::steps::Step;
use crate::volumes::journal::Journal;
use crate::volumes::model::Volume;
use crate::volumes::transfer::{MOVE_INVITATION, Transfers};

pub(super) const HEADER_BYTES: usize = size_of::<u32>();
/// Set in the length of a frame that only reports progress, since its data has bypassed the coordinator.
pub(super) const SENT_DIRECTLY: u32 = 1 << 31;
/// Set beside [`SENT_DIRECTLY`] if the bytes are those of rsync's I/O.
pub(super) const WORK: u32 = 1 << 30;
const MAX_FRAME_BYTES: usize = 4 << 20;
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
    /// Whether the coordinator knows the frames with [`WORK`].
    #[serde(default)]
    pub wants_work: bool,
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
    /// With the holes of sparse files, and each file once for each of its names: what a comparison reads.
    pub apparent_bytes: u64,
    pub inodes: u64,
    /// The final pass writes a changed file beside its first copy.
    pub largest_file: u64,
}

impl Request {
    /// A request to the volume's node, outside any move.
    pub(crate) fn new(volume: &Volume, operation: Operation) -> Self {
        Self {
            id: 0,
            volume: volume.clone(),
            path: volume.path().to_owned(),
            operation,
            ends: None,
            wants_work: true,
        }
    }

    /// A request to the source or the target of a move.
    pub(super) fn of_move(journal: &Journal, node: &str, volume: &Volume, operation: Operation) -> Self {
        let ends = Some(Ends { source: journal.source.clone(), target: journal.target.clone() });
        Self { id: journal.id, ends, path: journal.path(node, volume), ..Self::new(volume, operation) }
    }
}

/// The bytes that a local volume's files occupy.
pub async fn used_bytes(transfers: &Transfers, volume: &Volume) -> Result<u64> {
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
    let counters = Counters::default();

    match timeout(limit, relay(transfers, node, stream, tokio::io::sink(), &counters)).await {
        Ok(result) => result?,
        Err(_) => Err(transfers.give_up(node, anyhow!("the agent of {node} did not respond in {limit:.0?}"))),
    }
}

/// Connects the rsync processes of two nodes, and counts their progress.
pub(super) async fn connect(
    transfers: &Transfers,
    ends: [(&str, Request); 2],
    paces: Paces,
    meter: &Meter,
) -> Result<()> {
    let [(source, send), (target, receive)] = ends;
    let (from_source, to_source) = split(open(transfers, source, &send).await?);
    let (from_target, to_target) = split(open(transfers, target, &receive).await?);

    let exchange = try_join(
        relay::<()>(transfers, source, from_source, to_target, &meter.source),
        relay::<()>(transfers, target, from_target, to_source, &meter.target),
    );
    let results = tokio::select! {
        results = exchange => results,
        () = meter.stall(paces) => {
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
    Counters { sent, work, .. }: &Counters,
) -> Result<()> {
    while let length @ 1.. = input.read_u32().await? {
        if length >= SENT_DIRECTLY | WORK {
            work.set(Some(work.get().unwrap_or(0).saturating_add(u64::from(length % WORK))));
            continue;
        }

        sent.set(sent.get().saturating_add(u64::from(length & !SENT_DIRECTLY)));
        if length & SENT_DIRECTLY == 0 {
            let data = read_data(input, length as usize).await?;
            out.write_all(&data).await.and(out.flush().await).context("cannot write to the other node")?;
        }
    }
    Ok(out.shutdown().await?)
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
    counters: &Counters,
) -> Result<Result<T>> {
    let lost = || format!("the exchange with the agent of {node} failed");
    let exchange = async {
        forward(&mut input, out, counters).await.with_context(lost)?;
        let result: Result<T, String> =
            serde_json::from_slice(&read_frame(&mut input).await.with_context(lost)?)?;
        // After a failure, no flush follows that would be worth a wait.
        counters.has_ended.set(result.is_ok());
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
