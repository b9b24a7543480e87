//! A node's end of volume transfers: watches its Node for invitations, and serves one request for each.

use std::io::{BufWriter, Write};
use std::slice;
use std::time::Duration;

use anyhow::Result;
use client::{Client, ListOptions, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use process::Drain;
use tokio::sync::Semaphore;
use tokio::sync::watch::{Sender, channel};
use tracing::{info, warn};
use wladm_host::cluster::watch::next_change;
use wladm_host::node::host::Host;
use wladm_host::task::{HostWatch, spawn_restarting};

use crate::backups::volume_data::pause::{hold, runner};
use crate::backups::volume_data::staging;
use crate::blocking::detached;
use crate::volumes::demand::Demand;
use crate::volumes::import;
use crate::volumes::layout::{self, Destination};
use crate::volumes::location::reporter;
use crate::volumes::model::Volume;
use crate::volumes::transfer::tree::Stats;
use crate::volumes::transfer::wire::{CHUNK_BYTES, ChunkReader, ChunkWriter, read_line};
use crate::volumes::transfer::{self, Connection, INVITATION, Request, respond};

/// A backup that pauses pods takes two.
const MAX_TRANSFERS: usize = 8;

static TRANSFERS: Semaphore = Semaphore::const_new(MAX_TRANSFERS);

/// Serves the request that follows an invitation. Blocks.
type Serve = fn(&Host, &str) -> Result<()>;
/// Further protocols, each with the annotation of its invitations.
type Protocols = &'static [(&'static str, Serve)];

/// Starts the agent's tasks that report, send and receive this node's volumes.
pub fn spawn(client: &Client, current: &HostWatch, others: Protocols, drain: &Drain) {
    let (publish, nodes) = channel(Node::default());
    spawn_restarting(drain, "volume-report", {
        let client = client.clone();
        let current = current.clone();
        move || reporter::run(client.clone(), current.clone(), nodes.clone())
    });

    spawn_restarting(drain, "post-hooks", {
        let current = current.clone();
        move || runner::run_pending(current.clone())
    });

    // The disk may be slow, or hang.
    let host = current.borrow().clone();
    drop(detached(move || {
        staging::remove_abandoned(&host);
        Ok(())
    }));

    let (client, current) = (client.clone(), current.clone());
    spawn_restarting(drain, "volume-transfer", move || {
        watch(client.clone(), current.clone(), others, publish.clone())
    });
}

async fn watch(client: Client, current: HostWatch, others: Protocols, publish: Sender<Node>) -> Result<()> {
    let fields = format!("metadata.name={}", current.borrow().machine.name);
    let mut events =
        client.watch(&Target::of::<Node>(), &ListOptions { fields, ..ListOptions::default() }).await?;
    let protocols = [(INVITATION, serve as Serve)].into_iter().chain(others.iter().copied());
    let mut protocols = Vec::from_iter(protocols.map(|(name, serve)| (name, serve, String::new())));

    while let Some(event) = next_change(&mut events).await? {
        let node: Node = client::decode(&event.object)?;
        publish.send_replace(node.clone());

        let mut annotations = node.metadata.annotations.unwrap_or_default();
        for (name, serve, last) in &mut protocols {
            let Some(invitation) = annotations.remove(*name).filter(|invitation| invitation != last) else {
                continue;
            };
            last.clone_from(&invitation);
            let permit = TRANSFERS.acquire().await?;
            let host = current.borrow().clone();
            let serve = *serve;
            let publish = publish.clone();
            // A transfer outlives this watch.
            drop(detached(move || {
                let _permit = permit;
                let served = serve(&host, &invitation);
                // The reporter reads the disk again.
                publish.send_modify(|_| {});
                served.inspect_err(|error| warn!("a volume transfer failed: {error:#}"))
            }));
        }
    }
    Ok(())
}

fn serve(host: &Host, invitation: &str) -> Result<()> {
    let mut connection = transfer::dial(host, invitation)?;
    match read_line(&mut connection)? {
        Request::Save(volume) => save(&mut connection, &volume, layout::begin_copy(slice::from_ref(&volume))),
        Request::Hold(request) => hold::serve(&mut connection, host, request),
        Request::SaveSince { volume, since } => save(&mut connection, &volume, since),
        Request::Stage(request) => staging::serve(&mut connection, host, request),
        Request::SaveStaged { id, index } => {
            let stats = send(&mut connection, |out| staging::read(host, id, index, out))?;
            info!(stats.bytes, "sent a staging copy for a backup");
            Ok(())
        }
        Request::Restore { volume, overwrite, demand } => {
            restore(&mut connection, &Destination::new(host, &volume, overwrite), demand)
        }
        Request::ExactImport(request) => import::serve(&mut connection, host, &request),
    }
}

fn save(connection: &mut Connection, volume: &Volume, since: Timestamp) -> Result<()> {
    let stats = send(connection, |out| layout::read(volume, since, out))?;
    info!(volume = volume.name(), stats.bytes, "sent a volume for a backup");
    Ok(())
}

fn send(connection: &mut Connection, pack: impl FnOnce(&mut dyn Write) -> Result<Stats>) -> Result<Stats> {
    let mut chunks = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(connection.get_mut()));
    let packed = pack(&mut chunks);
    chunks.flush()?;
    chunks.into_parts().0.finish()?;
    respond(connection, packed)
}

fn restore(connection: &mut Connection, destination: &Destination<'_>, demand: Demand) -> Result<()> {
    let _guard = match layout::lock_staging(Duration::ZERO) {
        Ok(guard) => guard,
        Err(error) => return respond(connection, Err(error)),
    };
    if !respond(connection, destination.admits(demand))? {
        return Ok(());
    }

    let mut chunks = ChunkReader::new(connection);
    let written = destination.write(&mut chunks);
    chunks.finish()?;
    let result = respond(connection, written)?;
    info!(path = %destination.path.display(), ?result, "restored a volume");
    Ok(())
}
