//! The connections that carry volumes between a control plane and a node's agent, and their requests.

pub(crate) mod backup_requests;
pub mod tree;

pub(super) mod invitation;
pub(crate) mod pace;
pub(crate) mod wire;

mod socket;
mod upload;

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use client::{Client, Key};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use rustls::StreamOwned;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::server::TlsStream;
use wladm_host::cluster;
use wladm_host::config::BackupConfig;
use wladm_host::node::host::Host;
use wladm_host::terminal::excerpt;

use self::pace::Pace;
use self::socket::Socket;
pub(crate) use self::upload::Upload;
use self::wire::{read_line, write_line};
use super::demand::Demand;
use super::import::ImportRequest;
use super::model::Volume;
use super::transfer::backup_requests::{HoldRequest, StageRequest};

/// The Node annotation, whose value is `CONTROL-PLANE/NONCE`. A new protocol gets a new name.
pub(crate) const INVITATION: &str = "windlass.dev/volume-transfer";
pub const MOVE_INVITATION: &str = "windlass.dev/volume-move";
/// How long a peer may be silent where no `--timeout` applies.
pub const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// The slowest honest sender has a slow disk, and zeros that are compressed a thousandfold.
const MIN_BYTES_PER_SECOND: u32 = 1 << 10;
pub(crate) const MAX_TRANSFER_TIME: Duration = BackupConfig::MAX_NODE_TIMEOUT;

/// The first message, from the control plane.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Request {
    /// The agent sends the data in chunks, and responds with its `Stats`.
    Save(Volume),
    /// The agent runs hooks, and names the instant for `SaveSince`.
    Hold(HoldRequest),
    /// As `Save`, but a file counts as changed from an instant that several volumes share.
    SaveSince { volume: Volume, since: Timestamp },
    /// The agent makes staging copies, and keeps them until the connection ends.
    Stage(StageRequest),
    /// As `Save`, for the staging copy of the volume at this position in a `Stage` request.
    SaveStaged { id: u64, index: usize },
    /// The agent responds whether it takes the data. If so, it reads the chunks and responds with [`Restored`].
    Restore {
        volume: Volume,
        overwrite: bool,
        #[serde(default)]
        demand: Demand,
    },
    /// See [`super::import`].
    ExactImport(ImportRequest),
}

/// Where an agent has put a volume.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Restored {
    pub path: PathBuf,
    /// Where the earlier data is now.
    pub replaced: Option<PathBuf>,
}

/// Either end of a TLS connection over a [`Socket`].
pub(crate) trait Duplex: Read + Write + Send {
    /// Sets the limits of the next phase of a protocol, which fails after `time_limit` whatever the peer sends.
    fn set_limits(&mut self, pace: Pace, time_limit: Duration);
}

impl<Side: Send> Duplex for StreamOwned<Side, Socket>
where
    Self: Read + Write,
{
    fn set_limits(&mut self, pace: Pace, time_limit: Duration) {
        self.sock.set_limits(pace, time_limit);
    }
}

pub(crate) type Connection = BufReader<Box<dyn Duplex>>;

/// The control plane's end, for one command or one round of the agent. It holds no port and no lock.
pub struct Transfers {
    pub client: Client,
    pub(crate) runtime: Handle,
    pub host: Host,
    /// How long a node may be silent, unless its disk has work to do.
    pub timeout: Duration,
    /// Why a node was given up, so that each costs one timeout.
    stalled: Mutex<BTreeMap<String, String>>,
}

impl Transfers {
    /// Must be called within a runtime.
    pub fn new(host: &Host, client: Client, timeout: Duration) -> Self {
        Self { client, runtime: Handle::current(), host: host.clone(), timeout, stalled: Mutex::default() }
    }

    /// The pace of a tree or an archive.
    pub(super) fn data_pace(&self) -> Pace {
        Pace::at_least(MIN_BYTES_PER_SECOND, self.timeout)
    }

    /// Sends a request to the agent of `node`. The connection fails after `time_limit`. Blocks.
    pub(crate) fn request(&self, node: &str, request: &Request, time_limit: Duration) -> Result<Connection> {
        let mut connection = self.open(node, INVITATION, time_limit)?;
        write_line(connection.get_mut(), request)?;
        Ok(connection)
    }

    /// Asks `node` to take a volume. `None` if it keeps the data that it has. Blocks.
    pub(crate) fn offer(&self, node: &str, request: &Request) -> Result<Option<Upload>> {
        let mut connection = self.request(node, request, self.timeout)?;
        let is_accepted: bool = response(&mut connection)?;

        connection.get_mut().set_limits(self.data_pace(), MAX_TRANSFER_TIME);
        Ok(is_accepted.then_some(Upload::new(connection, self.timeout)))
    }

    /// As [`Self::invite`], for a blocking protocol. Blocks.
    pub(crate) fn open(&self, node: &str, annotation: &str, time_limit: Duration) -> Result<Connection> {
        let (socket, tls) = self.runtime.block_on(self.invite(node, annotation))?.into_inner();
        buffered(tls, socket, self.data_pace(), time_limit)
    }

    /// Has the agent of `node` connect, for the protocol of this annotation.
    pub(super) async fn invite(&self, node: &str, annotation: &str) -> Result<TlsStream<TcpStream>> {
        if let Some(why) = self.stalled.lock().expect("no holder panics").get(node) {
            bail!("{why}");
        }
        let found = self.client.api::<Node>().get(&Key::new("", node)).await?;
        ensure!(
            found.as_ref().is_some_and(cluster::is_ready),
            "the node {node} is not Ready, or was removed"
        );

        let connected = invitation::invite(&self.host, &self.client, node, annotation).await?;
        connected.map_err(|error| self.give_up(node, error))
    }

    /// Makes all later requests to `node` fail at once with `error`, which it returns.
    pub(crate) fn give_up(&self, node: &str, error: Error) -> Error {
        self.stalled.lock().expect("no holder panics").insert(node.to_owned(), format!("{error:#}"));
        error
    }
}

/// Connects to the control plane that an invitation names. Blocks.
pub(crate) fn dial(host: &Host, invitation: &str) -> Result<Connection> {
    wladm_host::block_on(async {
        let (socket, tls) = invitation::dial(host, invitation).await?.into_inner();
        buffered(tls, socket, Pace::idle(IDLE_TIMEOUT), MAX_TRANSFER_TIME)
    })
}

/// Sends the agent's response.
pub(crate) fn respond<T: Serialize>(connection: &mut Connection, result: Result<T>) -> Result<T> {
    write_line(connection.get_mut(), &result.as_ref().map_err(|error| format!("{error:#}")))?;
    connection.get_mut().flush()?;
    result
}

/// Reads the agent's response.
pub(crate) fn response<T: DeserializeOwned>(connection: &mut Connection) -> Result<T> {
    let response: Result<T, String> = read_line(connection).context("the agent did not respond")?;
    response.map_err(|why| anyhow!(excerpt(&why)))
}

fn buffered<Side>(tls: Side, socket: TcpStream, pace: Pace, time_limit: Duration) -> Result<Connection>
where
    StreamOwned<Side, Socket>: Duplex + 'static,
{
    let sock = Socket::new(socket.into_std()?, pace, time_limit)?;
    Ok(BufReader::new(Box::new(StreamOwned { conn: tls, sock })))
}
