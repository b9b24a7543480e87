//! Carries binaries from the coordinator to a host: the host connects and sends a SHA-256, and gets the file.
//!
//! The connection needs no TLS. Binaries are no secret, and their digests come with the order, from the API server.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::staging::{BUFFER_BYTES, Manifest, Source, Staging};

/// Open on the coordinator during `wladm upgrade --all`.
pub(crate) const PORT: u16 = 6445;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one binary.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const MAX_CONNECTIONS: usize = 256;
/// Keeps one host from taking all connections.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 4;

type Files = BTreeMap<Vec<u8>, PathBuf>;

/// Serves the binaries of `sources` until the result is dropped.
pub(crate) async fn serve(address: SocketAddr, sources: &[Source]) -> Result<JoinSet<()>> {
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    let mut files = Files::new();
    for Source { directory, manifest } in sources {
        files.extend(
            manifest.binaries.iter().map(|(name, one)| (one.sha256.clone().into(), directory.join(name))),
        );
    }
    Ok(JoinSet::from_iter([accept(listener, Arc::new(files))]))
}

/// Stages `release`, with what this host lacks of it from `server`.
pub(crate) async fn fetch(server: SocketAddr, staging: &Staging, release: &Manifest) -> Result<()> {
    for name in staging.begin(release)? {
        let connect = async { timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await? };
        let mut stream = connect
            .await
            .with_context(|| format!("cannot reach {server}: open that TCP port to all nodes"))?;
        stream.write_all(release.binaries[&name].sha256.as_bytes()).await?;
        let received = timeout(TRANSFER_TIMEOUT, staging.receive(release, &name, stream)).await;
        received.with_context(|| format!("cannot fetch {name} from {server}"))??;
    }
    Ok(())
}

async fn accept(listener: TcpListener, files: Arc<Files>) {
    let (mut tasks, mut open) = (JoinSet::new(), Vec::<(IpAddr, AbortHandle)>::new());
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };
        // The receiver reports a transfer that failed.
        while tasks.try_join_next().is_some() {}
        open.retain(|(_, task)| !task.is_finished());
        let of_peer = open.iter().filter(|(address, _)| *address == peer.ip()).count();
        if open.len() < MAX_CONNECTIONS && of_peer < MAX_CONNECTIONS_PER_ADDRESS {
            open.push((peer.ip(), tasks.spawn(timeout(TRANSFER_TIMEOUT, respond(stream, files.clone())))));
        }
    }
}

async fn respond(mut stream: TcpStream, files: Arc<Files>) -> Result<()> {
    let mut sha256 = [0; 64];
    timeout(CONNECT_TIMEOUT, stream.read_exact(&mut sha256)).await??;
    let file = tokio::fs::File::open(files.get(&sha256[..]).context("unknown digest")?).await?;
    tokio::io::copy_buf(&mut BufReader::with_capacity(BUFFER_BYTES, file), &mut stream).await?;
    Ok(())
}
