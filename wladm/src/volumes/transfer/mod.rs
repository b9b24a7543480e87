//! The connection that carries one volume between a control plane and a node's agent.
//!
//! The control plane listens only during a backup, restore or move, and invites the agent through an annotation of its Node.
//! So workers need no open port, and may be behind NAT. The annotation orders nothing: the request comes over mutual TLS,
//! from a server with an API server's certificate.

pub(super) mod socket;
pub(super) mod tree;
pub(super) mod wire;

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use client::{Client, Key};
use futures_util::StreamExt;
use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use process::tls;
use rustls::StreamOwned;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream as ClientStream;
use tokio_rustls::server::TlsStream as ServerStream;
use x509_parser::prelude::{FromDer, X509Certificate};

use self::socket::Socket;
use self::wire::{read_line, write_line};
use super::backup::pause::hold::HoldRequest;
use super::demand::Demand;
use super::import::Format;
use super::model::Volume;
use crate::backups::annotations::annotate;
use crate::cluster;
use crate::cluster::revocations::{self, Revocation};
use crate::config::BackupConfig;
use crate::files;
use crate::machine::LOCAL_API;
use crate::node::host::Host;
use crate::node::leaves;
use crate::terminal::excerpt;

/// The Node annotation, whose value is `CONTROL-PLANE/NONCE`. A new protocol gets a new name.
pub(super) const INVITATION: &str = "windlass.dev/volume-transfer";
pub(crate) const MOVE_INVITATION: &str = "windlass.dev/volume-move";
/// How long an agent waits for a silent peer.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
pub(crate) const PORT: u16 = 10241;
const INVITATION_TIMEOUT: Duration = Duration::from_secs(30);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HANDSHAKES: usize = 64;
const MAX_HANDSHAKES_PER_ADDRESS: usize = 4;
pub(super) const MAX_TRANSFER_TIME: Duration = BackupConfig::MAX_NODE_TIMEOUT;

/// The first message, from the control plane.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Request {
    /// The agent sends the data in chunks, and responds with its `Stats`.
    Save(Volume),
    /// The agent runs hooks, and names the instant for `SaveSince`. Earlier releases close the connection.
    Hold(HoldRequest),
    /// As `Save`, but a file counts as changed from an instant that several volumes share.
    SaveSince { volume: Volume, since: Timestamp },
    /// The agent responds whether it takes the data. If so, it reads the chunks and responds with [`Restored`].
    Restore {
        volume: Volume,
        overwrite: bool,
        #[serde(default)]
        demand: Demand,
    },
    /// As `Restore`, but the agent verifies the data, and responds with its digest. Earlier releases close the connection.
    Import { volume: Volume, overwrite: bool, demand: Demand, format: Format },
}

/// Where an agent has put a volume.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Restored {
    pub path: PathBuf,
    /// Where the earlier data is now.
    pub replaced: Option<PathBuf>,
}

/// Either end of a TLS connection over a [`Socket`].
pub(super) trait Duplex: Read + Write + Send {
    fn set_idle_timeout(&mut self, timeout: Duration);
}

impl<Side: Send> Duplex for StreamOwned<Side, Socket>
where
    Self: Read + Write,
{
    fn set_idle_timeout(&mut self, timeout: Duration) {
        self.sock.set_idle_timeout(timeout);
    }
}

pub(super) type Connection = BufReader<Box<dyn Duplex>>;

/// The control plane's end. `request` blocks, and must run outside the runtime's thread.
pub(crate) struct Transfers {
    pub(crate) client: Client,
    pub(crate) runtime: Handle,
    pub(crate) host: Host,
    listener: TcpListener,
    idle_timeout: Duration,
    /// Why a node could not be reached, so that each costs one timeout.
    unreachable: BTreeMap<String, String>,
}

impl Transfers {
    /// Opens the port.
    pub(crate) async fn listen(host: &Host, client: Client, idle_timeout: Duration) -> Result<Self> {
        let listener = TcpListener::bind((host.machine.address, PORT)).await.with_context(|| {
            format!(
                "cannot listen on port {PORT}; a backup, restore or move of volumes may be running on this host"
            )
        })?;
        let (host, runtime) = (host.clone(), Handle::current());
        Ok(Self { client, runtime, host, listener, idle_timeout, unreachable: BTreeMap::new() })
    }

    /// Sends a request to the agent of `node`. The connection fails after `time_limit`.
    pub(super) fn request(
        &mut self,
        node: &str,
        request: &Request,
        time_limit: Duration,
    ) -> Result<Connection> {
        if let Some(why) = self.unreachable.get(node) {
            bail!("{why}");
        }
        let invited = self.runtime.block_on(self.invite(node, INVITATION));
        let stream = invited
            .inspect_err(|error| drop(self.unreachable.insert(node.to_owned(), format!("{error:#}"))))?;
        let (socket, tls) = stream.into_inner();
        let mut connection =
            buffered(StreamOwned::new(tls, Socket::new(socket.into_std()?, self.idle_timeout, time_limit)?));
        write_line(connection.get_mut(), request)?;
        Ok(connection)
    }

    /// Has the agent of `node` connect, for the protocol of this annotation.
    pub(crate) async fn invite(&self, node: &str, annotation: &str) -> Result<ServerStream<TcpStream>> {
        let found = self.client.api::<Node>().get(&Key::new("", node)).await?;
        ensure!(
            found.as_ref().is_some_and(cluster::is_ready),
            "the node {node} is not Ready, or was removed"
        );
        let reviewer = self.host.connect_as_kubelet().await.context("cannot ask for revoked certificates")?;

        let own = &self.host.machine;
        let invitation = format!("{}/{:032x}", own.name, rand::random::<u128>());
        annotate(&self.client, node, annotation, Some(invitation.clone())).await?;
        let user = Revocation::node(node).user;
        let is_revoked = async |leaf: &[u8]| revocations::is_revoked(&reviewer, &user, leaf).await;
        let accepted = timeout(INVITATION_TIMEOUT, self.accept(node, &invitation, is_revoked)).await;
        annotate(&self.client, node, annotation, None).await?;
        accepted.map_err(|_| {
            anyhow!(
                "the agent of {node} did not connect to TCP port {PORT} of {}: open that port, check that {node} runs \
                 this release, and see its agent's log",
                own.name
            )
        })?
    }

    async fn accept(
        &self,
        node: &str,
        invitation: &str,
        is_revoked: impl AsyncFn(&[u8]) -> Result<bool>,
    ) -> Result<ServerStream<TcpStream>> {
        let (certificate, key) = leaves::identity(&self.host, "apiserver")?;
        let ca = files::read(&self.host.pki("ca.crt"))?;
        let config = tls::server_config(&certificate, &key, Some(ca.as_bytes()))?;
        let handshake = async |socket: TcpStream| {
            socket.set_nodelay(true)?;
            let mut stream = tls::accept(socket, config.clone()).await?;
            let mut echo = vec![0; invitation.len()];
            stream.read_exact(&mut echo).await?;

            let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
            let leaf = leaf.context("the client has no certificate")?;
            ensure!(
                node_name(&leaf).as_deref() == Some(node) && echo == invitation.as_bytes(),
                "the client was not invited"
            );
            ensure!(!is_revoked(&leaf).await?, "the client's certificate is revoked");
            Ok(stream)
        };
        let (mut pending, mut peers) = (FuturesUnordered::new(), Vec::new());
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if pending.len() < MAX_HANDSHAKES => {
                    let (socket, peer) = accepted?;
                    if peers.iter().filter(|other: &&SocketAddr| other.ip() == peer.ip()).count() < MAX_HANDSHAKES_PER_ADDRESS {
                        peers.push(peer);
                        let attempt = timeout(HANDSHAKE_TIMEOUT, handshake(socket));
                        pending.push(async move { (peer, attempt.await) });
                    }
                }
                Some((peer, result)) = pending.next() => match result {
                    Ok(Ok(connection)) => return Ok(connection),
                    _ => peers.retain(|other| *other != peer),
                },
            }
        }
    }
}

/// Connects to the control plane that an invitation names. Blocks.
pub(super) fn dial(host: &Host, invitation: &str) -> Result<Connection> {
    crate::block_on(async {
        let (socket, tls) = dial_async(host, invitation).await?.into_inner();
        Ok(buffered(StreamOwned::new(tls, Socket::new(socket.into_std()?, IDLE_TIMEOUT, MAX_TRANSFER_TIME)?)))
    })
}

/// Connects as [`dial`] does, for traffic in both directions at once.
pub(crate) async fn dial_async(host: &Host, invitation: &str) -> Result<ClientStream<TcpStream>> {
    let name = invitation.split_once('/').unwrap_or_default().0;
    let server = host.cluster.control_planes.iter().find(|one| one.name == name);
    let addresses = host.endpoints_of(server.context("the invitation names no control plane")?, PORT);
    let connected = async { timeout(INVITATION_TIMEOUT, connect(host, &addresses, invitation)).await? };
    connected.await.with_context(|| format!("cannot connect to {}", crate::text::comma_separated(&addresses)))
}

/// Sends the agent's response.
pub(super) fn respond<T: Serialize>(connection: &mut Connection, result: Result<T>) -> Result<T> {
    write_line(connection.get_mut(), &result.as_ref().map_err(|error| format!("{error:#}")))?;
    connection.get_mut().flush()?;
    result
}

/// Reads the agent's response.
pub(super) fn response<T: DeserializeOwned>(connection: &mut Connection) -> Result<T> {
    let response: Result<T, String> = read_line(connection).context("the agent did not respond")?;
    response.map_err(|why| anyhow!(excerpt(&why)))
}

/// Presents the invitation at the first of `addresses` that completes a handshake.
async fn connect(host: &Host, addresses: &[SocketAddr], invitation: &str) -> Result<ClientStream<TcpStream>> {
    let (certificate, key) = leaves::identity(host, leaves::KUBELET_CLIENT)?;
    let config =
        tls::client_config(files::read(&host.pki("ca.crt"))?.as_bytes(), Some((&certificate, &key)))?;
    let connector = TlsConnector::from(Arc::new(config));
    let handshake = async |address: SocketAddr| {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        // The name by which the kubelet verifies API servers, and which no node's certificate can have.
        connector.connect(LOCAL_API.ip().into(), socket).await
    };
    let (mut stream, _) = select_ok(addresses.iter().map(|address| Box::pin(handshake(*address)))).await?;
    stream.write_all(invitation.as_bytes()).await?;
    stream.flush().await?;
    Ok(stream)
}

fn node_name(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let subject = certificate.subject();
    subject.iter_organization().find(|group| group.as_str() == Ok("system:nodes"))?;
    Some(subject.iter_common_name().next()?.as_str().ok()?.strip_prefix("system:node:")?.to_owned())
}

fn buffered(tls: impl Duplex + 'static) -> Connection {
    BufReader::new(Box::new(tls))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::PKI;
    use crate::pki::keys::Keys;

    #[tokio::test]
    async fn only_the_invited_node_is_accepted() {
        let root = tempfile::tempdir().unwrap();
        let keys = Keys::create(root.path()).unwrap();
        let [host, invited, other, leaked] = ["cp1", "w1", "w2", "w1.leaked"].map(|name| {
            let mut host = Host::example(&root.path().join(name));
            host.machine.name = name.trim_end_matches(".leaked").to_owned();
            keys.write(&host.path(PKI)).unwrap();
            leaves::issue_all(&host, &keys).unwrap();
            host
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, ca) = (listener.local_addr().unwrap(), files::read(&host.pki("ca.crt")).unwrap());
        let client = cluster::connect::client(&address.to_string(), &ca, Default::default()).unwrap();
        let (runtime, unreachable) = (Handle::current(), BTreeMap::new());
        let transfers =
            Transfers { client, runtime, host, listener, idle_timeout: IDLE_TIMEOUT, unreachable };
        let clients = async {
            let _silent = TcpStream::connect(address).await.unwrap();
            let greeting = async |host, invitation| {
                connect(host, &[address], invitation).await.ok()?.read_u8().await.ok()
            };
            [
                greeting(&other, "cp1/1").await,
                greeting(&leaked, "cp1/1").await,
                greeting(&invited, "cp1/2").await,
                greeting(&invited, "cp1/1").await,
            ]
        };
        let revoked = leaves::bundle(&leaked, leaves::KUBELET_CLIENT).unwrap()[0].pin().unwrap();
        let is_revoked = async |leaf: &[u8]| Ok(crate::pki::pin(leaf)? == revoked);
        let server = async move {
            transfers.accept("w1", "cp1/1", is_revoked).await.unwrap().write_u8(7).await.unwrap();
        };
        assert_eq!(tokio::join!(clients, server).0, [None, None, None, Some(7)]);
    }
}
