//! How a control plane gets a connection to a node's agent.
//!
//! The control plane listens only while it waits for one, and invites the agent through an annotation of its Node. So
//! workers need no open port, and may be behind NAT. The annotation orders nothing: the request comes over mutual TLS,
//! from a server with an API server's certificate.
//!
//! The host's commands and tasks share the port, so that none waits for another's node. The kernel gives a connection
//! to any of them, and one that did not invite it closes it. The agent then connects again. An earlier release's
//! agent does not, so an invitation is repeated until it is answered.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use client::Client;
use futures_util::StreamExt;
use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use process::tls;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream as ClientStream;
use tokio_rustls::server::TlsStream as ServerStream;
use wladm_host::cluster::revocations::{self, Revocation};
use wladm_host::files;
use wladm_host::machine::LOCAL_API;
use wladm_host::node::host::Host;
use wladm_host::node::leaves;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::volumes::node_annotation::annotate;

pub(crate) const PORT: u16 = 10241;
const INVITATION_TIMEOUT: Duration = Duration::from_secs(30);
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const MAX_DIALS: usize = 8;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HANDSHAKES: usize = 64;
const MAX_HANDSHAKES_PER_ADDRESS: usize = 4;

/// Opens a listener beside those that this user's other processes have on the address.
pub(crate) fn listen(address: SocketAddr) -> Result<TcpListener> {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(true)?;
        socket.bind(address)?;
        socket.listen(MAX_HANDSHAKES as u32)
    };
    bind().with_context(|| format!("cannot listen on {address}"))
}

/// Has the agent of `node` connect. The outer error is this host's, and the inner one the node's.
pub(super) async fn invite(
    host: &Host,
    client: &Client,
    node: &str,
    annotation: &str,
) -> Result<Result<ServerStream<TcpStream>>> {
    let reviewer = host.connect_as_kubelet().await.context("cannot ask for revoked certificates")?;
    let user = Revocation::node(node).user;
    let is_revoked = async |leaf: &[u8]| revocations::is_revoked(&reviewer, &user, leaf).await;

    let own = &host.machine;
    let listener = listen((own.address, PORT).into())?;
    let nonce = format!("{}/{:032x}", own.name, rand::random::<u128>());
    let repeat = async {
        // An agent answers each value once.
        for attempt in (0..=u8::MAX).cycle() {
            annotate(client, node, annotation, Some(format!("{nonce}{attempt:02x}"))).await?;
            sleep(REPEAT_INTERVAL).await;
        }
        unreachable!("the attempts are endless")
    };

    let mut rejection = None;
    let accept = accept(host, &listener, node, &nonce, is_revoked, &mut rejection);
    let accepted = tokio::select! {
        accepted = timeout(INVITATION_TIMEOUT, accept) => accepted,
        failed = repeat => return failed,
    };
    drop(listener);
    annotate(client, node, annotation, None).await?;

    Ok(match (accepted, rejection) {
        (Ok(stream), _) => Ok(stream?),
        (Err(_), Some(rejection)) => Err(rejection.context(format!("the agent of {node} was not accepted"))),
        (Err(_), None) => Err(anyhow!(
            "the agent of {node} did not connect to TCP port {PORT} of {}: open that port, check that {node} runs \
             this release, and see its agent's log",
            own.name
        )),
    })
}

/// Connects to the control plane that an invitation names.
pub(crate) async fn dial(host: &Host, invitation: &str) -> Result<ClientStream<TcpStream>> {
    let name = invitation.split_once('/').unwrap_or_default().0;
    let server = host.cluster.control_planes.iter().find(|one| one.name == name);
    let addresses = host.endpoints_of(server.context("the invitation names no control plane")?, PORT);

    let reach_inviter = async {
        for _ in 0..MAX_DIALS {
            // The inviter sends its request at once.
            let mut stream = connect(host, &addresses, invitation).await?;
            if stream.fill_buf().await.is_ok_and(|request| !request.is_empty()) {
                return Ok(stream);
            }
        }
        bail!("it does not accept the invitation")
    };

    let connected = async { timeout(INVITATION_TIMEOUT, reach_inviter).await? };
    connected
        .await
        .with_context(|| format!("cannot connect to {}", wladm_host::text::comma_separated(&addresses)))
}

/// Waits for a client that has a valid certificate of `node`, and presents `nonce` with an attempt's number.
/// `rejection` gets the reason if only the certificate's revocation stood in the way.
async fn accept(
    host: &Host,
    listener: &TcpListener,
    node: &str,
    nonce: &str,
    is_revoked: impl AsyncFn(&[u8]) -> Result<bool>,
    rejection: &mut Option<Error>,
) -> Result<ServerStream<TcpStream>> {
    let (certificate, key) = leaves::identity(host, "apiserver")?;
    let ca = files::read(&host.pki("ca.crt"))?;
    let config = tls::server_config(&certificate, &key, Some(ca.as_bytes()))?;

    let handshake = async |socket: TcpStream| {
        socket.set_nodelay(true)?;
        // A host that has lost power is then noticed sooner than a slow one.
        process::keep_alive(&socket)?;
        let mut stream = tls::accept(socket, config.clone()).await?;
        let mut echo = vec![0; nonce.len() + "00".len()];
        stream.read_exact(&mut echo).await?;

        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        let leaf = leaf.context("the client has no certificate")?;
        ensure!(
            node_name(&leaf).as_deref() == Some(node) && echo.starts_with(nonce.as_bytes()),
            "the client was not invited"
        );
        Ok(match is_revoked(&leaf).await {
            Ok(false) => Ok(stream),
            Ok(true) => Err(anyhow!("its certificate is revoked")),
            Err(error) => Err(error.context("cannot ask whether its certificate is revoked")),
        })
    };

    let mut pending = FuturesUnordered::new();
    let mut peers: Vec<SocketAddr> = Vec::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if pending.len() < MAX_HANDSHAKES => {
                let (socket, peer) = accepted?;
                if peers.iter().filter(|other| other.ip() == peer.ip()).count() < MAX_HANDSHAKES_PER_ADDRESS {
                    peers.push(peer);
                    let attempt = timeout(HANDSHAKE_TIMEOUT, handshake(socket));
                    pending.push(async move { (peer, attempt.await) });
                }
            }
            Some((peer, result)) = pending.next() => {
                peers.retain(|other| *other != peer);
                match result {
                    Ok(Ok(Ok(connection))) => return Ok(connection),
                    Ok(Ok(Err(error))) => *rejection = Some(error),
                    Ok(Err(_)) | Err(_) => {}
                }
            }
        }
    }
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
        // A staging copy stays for as long as its connection, which may be silent for hours.
        process::keep_alive(&socket)?;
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

#[cfg(test)]
mod tests {
    use wladm_host::machine::PKI;
    use wladm_host::pki::keys::Keys;

    use super::*;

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
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        drop(listen(address).expect("another command can wait for its own node meanwhile"));

        let clients = async {
            let _silent = TcpStream::connect(address).await.unwrap();
            let greeting = async |host, invitation| {
                connect(host, &[address], invitation).await.ok()?.read_u8().await.ok()
            };
            [
                greeting(&other, "cp1/107").await,
                greeting(&leaked, "cp1/107").await,
                greeting(&invited, "cp1/207").await,
                greeting(&invited, "cp1/107").await,
            ]
        };
        let revoked = leaves::bundle(&leaked, leaves::KUBELET_CLIENT).unwrap()[0].pin().unwrap();
        let is_revoked = async |leaf: &[u8]| Ok(wladm_host::pki::pin(leaf)? == revoked);
        let server = async move {
            let mut rejection = None;
            let accepted = accept(&host, &listener, "w1", "cp1/1", is_revoked, &mut rejection).await;
            accepted.unwrap().write_u8(7).await.unwrap();
            assert_eq!(rejection.unwrap().to_string(), "its certificate is revoked");
        };
        assert_eq!(tokio::join!(clients, server).0, [None, None, None, Some(7)]);
    }
}
