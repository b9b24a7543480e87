//! A node's end of a move: serves one request of a control plane. No node takes a request from another.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink, split};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Notify};
use tokio_rustls::client::TlsStream;
use tracing::info;
use wladm_host::node::host::Host;

use super::disk::NodeDisk;
use super::protocol::{Operation, Request, Usage, read_frame, write_frame};
use super::rsync::{self, Pass, Role};
use super::steps::{self, Place};
use super::{activity, link};
use crate::blocking::detached;
use crate::volumes::transfer::invitation::{self, PORT};

const WRITEBACK_INTERVAL: Duration = Duration::from_secs(1);
const SPACE_INTERVAL: Duration = Duration::from_millis(250);

/// Held by the request that uses a work directory.
static TURN: Mutex<()> = Mutex::const_new(());
/// Ends a transfer whose coordinator has given it up, and has sent a step.
static SUPERSEDED: Notify = Notify::const_new();

/// Blocks. The request has a runtime of its own, so it may block too, and does not slow the API load balancer.
pub fn serve(host: &Host, invitation: &str) -> Result<()> {
    wladm_host::block_on(async {
        let mut stream = invitation::dial(host, invitation).await?;
        process::keep_alive(stream.get_ref().0)?;
        let request: Request = serde_json::from_slice(&read_frame(&mut stream).await?)?;
        let result = execute(host, &request, &mut stream).await;
        let result = result.map_err(|error| format!("{}: {error:#}", request.path.display()));
        info!(volume = request.volume.name(), operation = ?request.operation, ?result, "served a volume request");
        let (mut input, mut out) = split(stream);
        let respond = async {
            write_frame(&mut out, &[]).await?;
            write_frame(&mut out, &serde_json::to_vec(&result)?).await?;
            Ok(out.shutdown().await?)
        };
        // Unread input would block the other node, and closing with it would lose the result.
        tokio::join!(respond, async { copy(&mut input, &mut sink()).await }).0
    })
}

async fn execute(host: &Host, request: &Request, stream: &mut TlsStream<TcpStream>) -> Result<Value> {
    let disk = NodeDisk::open(host, request)?;
    let work = |pid| request.wants_work.then(|| activity::io_bytes(pid))?;

    match request.operation {
        Operation::Measure => return Ok(json!(disk.used_bytes()?)),
        Operation::CheckSource => return Ok(json!(disk.check_source()?)),
        Operation::CheckTarget(usage) => disk.check_target(usage)?,
        Operation::Step(step) => {
            SUPERSEDED.notify_waiters();
            // Otherwise each repetition of a step that is stuck would take one more of the agent's threads.
            let _turn = tokio::select! {
                biased;
                turn = TURN.lock() => turn,
                _ = stream.read_u8() => bail!("the control plane has stopped waiting"),
            };
            disk.step(step)?;
        }
        Operation::Transfer { role: Role::Sender, pass, compress } => {
            let path = disk.path(if pass == Pass::First { Place::Live } else { Place::Staged });
            let send = async {
                let direct = link::connect(stream, PORT, pass).await?;
                let (socket, pid, result) = rsync::start(Role::Sender, &path, disk.is_sized, pass, compress)?;
                let (pumped, result) = tokio::join!(link::pump(stream, direct, socket, || work(pid)), result);
                result.and(pumped)
            };
            in_turn(send).await?;
        }
        Operation::Transfer { role: Role::Receiver, pass, compress } => {
            let receive = async {
                let direct = link::accept(stream, (host.machine.address, PORT).into()).await?;
                let (socket, pid, result) =
                    rsync::start(Role::Receiver, &disk.work, disk.is_sized, pass, compress)?;
                tokio::select! {
                    results = async { tokio::join!(link::pump(stream, direct, socket, || work(pid)), result) } => results.1.and(results.0),
                    full = watch_space(&disk) => full,
                    failed = write_back(&disk) => failed,
                }
            };
            in_turn(steps::receive(&disk, receive)).await?;
        }
    }
    Ok(Value::Null)
}

async fn in_turn(transfer: impl Future<Output = Result<()>>) -> Result<()> {
    let superseded = SUPERSEDED.notified();
    let _turn = TURN.lock().await;
    tokio::select! {
        result = transfer => result,
        () = superseded => Err(anyhow!("the move has ended")),
    }
}

/// Fails once the disk has only its reserve left.
async fn watch_space(disk: &NodeDisk<'_>) -> Result<()> {
    loop {
        disk.ensure_space(Usage { bytes: 1, inodes: 1, ..Usage::default() })?;
        tokio::time::sleep(SPACE_INTERVAL).await;
    }
}

/// Lets the disk work during the transfer, so that little is left for the sync after it.
async fn write_back(disk: &NodeDisk<'_>) -> Result<()> {
    loop {
        tokio::time::sleep(WRITEBACK_INTERVAL).await;
        // A write error is reported once for each open file, and that later sync must see it.
        let directory = File::open(&disk.work)?;
        detached(move || Ok(nix::unistd::syncfs(directory)?)).await?;
    }
}
