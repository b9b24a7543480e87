//! Carries binaries from the coordinator to a host: the host connects and sends a SHA-256, and gets the file.
//!
//! The connection needs no TLS. Binaries are no secret, and their digests come with the order, from the API server.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::io::InspectReader;

use super::staging::{BUFFER_BYTES, Manifest, Source, Staging};
use crate::deadline::{Deadline, MIN_BYTES_PER_SECOND};

/// Open on the coordinator during `wladm upgrade --all`.
pub const PORT: u16 = 6445;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a transfer may fall behind [`MIN_BYTES_PER_SECOND`].
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const MAX_CONNECTIONS: usize = 256;
/// Keeps one host from taking all connections.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 4;

type Files = BTreeMap<Vec<u8>, PathBuf>;

/// Counts the bytes that the server sends. Clones share the count.
#[derive(Clone, Default)]
pub struct Meter(Arc<AtomicUsize>);

impl Meter {
    /// Returns a function that gives the bytes sent since its last call. All calls together give no more than the
    /// largest of `releases` has, so that a host gains no time by fetching a binary again.
    pub fn watch(&self, releases: &[Manifest]) -> impl FnMut() -> usize + use<> {
        let size = |release: &Manifest| release.binaries.values().map(|binary| binary.bytes as usize).sum();
        let (count, mut left) = (self.0.clone(), releases.iter().map(size).max().unwrap_or(0_usize));
        count.store(0, Ordering::Relaxed);

        move || {
            let sent = count.swap(0, Ordering::Relaxed).min(left);
            left -= sent;
            sent
        }
    }
}

/// Serves the binaries of `sources` until the result is dropped.
pub async fn serve(address: SocketAddr, sources: &[Source], meter: Meter) -> Result<JoinSet<()>> {
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    let mut files = Files::new();
    for Source { directory, manifest } in sources {
        files.extend(
            manifest.binaries.iter().map(|(name, one)| (one.sha256.clone().into(), directory.join(name))),
        );
    }
    Ok(JoinSet::from_iter([accept(listener, Arc::new(files), meter)]))
}

/// Stages `release`, with what this host lacks of it from `server`.
pub(crate) async fn fetch(server: SocketAddr, staging: &Staging, release: &Manifest) -> Result<()> {
    for name in staging.begin(release)? {
        let connect = async { timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await? };
        let mut stream = connect
            .await
            .with_context(|| format!("cannot reach {server}: open that TCP port to all nodes"))?;
        stream.write_all(release.binaries[&name].sha256.as_bytes()).await?;

        let deadline = Deadline::after(STALL_TIMEOUT);
        let input = InspectReader::new(stream, |bytes| deadline.record_transfer(bytes.len()));
        let received = deadline.within(staging.receive(release, &name, input)).await;
        received.with_context(|| format!("cannot fetch {name} from {server}: {}", stalled()))??;
    }
    Ok(())
}

async fn accept(listener: TcpListener, files: Arc<Files>, meter: Meter) {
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
            open.push((peer.ip(), tasks.spawn(respond(stream, files.clone(), meter.clone()))));
        }
    }
}

async fn respond(mut stream: TcpStream, files: Arc<Files>, meter: Meter) -> Result<()> {
    let mut sha256 = [0; 64];
    timeout(CONNECT_TIMEOUT, stream.read_exact(&mut sha256)).await??;
    let file = tokio::fs::File::open(files.get(&sha256[..]).context("unknown digest")?).await?;
    send(BufReader::with_capacity(BUFFER_BYTES, file), stream, &meter).await
}

async fn send(
    file: impl AsyncRead + Unpin,
    mut stream: impl AsyncWrite + Unpin,
    meter: &Meter,
) -> Result<()> {
    let deadline = Deadline::after(STALL_TIMEOUT);
    let mut file = InspectReader::new(file, |bytes| {
        deadline.record_transfer(bytes.len());
        meter.0.fetch_add(bytes.len(), Ordering::Relaxed);
    });
    deadline.within(tokio::io::copy(&mut file, &mut stream)).await.with_context(stalled)??;
    Ok(())
}

fn stalled() -> String {
    format!("the transfer has stalled, or is slower than {} KiB a second", MIN_BYTES_PER_SECOND >> 10)
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::orders::staging::Binary;

    const CHUNK: usize = MIN_BYTES_PER_SECOND as usize;

    #[tokio::test(start_paused = true)]
    async fn a_slow_transfer_completes_and_a_stalled_one_ends() {
        let (file, meter) = (vec![0; 1800 * CHUNK], Meter::default());
        for (chunks_read, seconds, is_done) in [(1800, 1800, true), (1000, 1000 + 600, false)] {
            let ((server, mut host), started) = (tokio::io::duplex(CHUNK), Instant::now());
            let read = async {
                for _ in 0..chunks_read {
                    sleep(Duration::from_secs(1)).await;
                    host.read_exact(&mut [0; CHUNK]).await.unwrap();
                }
            };

            let (sent, ()) = tokio::join!(send(&file[..], server, &meter), read);
            assert_eq!((started.elapsed().as_secs(), sent.is_ok()), (seconds, is_done));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_earns_time_for_one_release_only() {
        let binary = Binary { sha256: String::new(), bytes: 100 };
        let release = Manifest { binaries: [("wladm".to_owned(), binary)].into(), ..Manifest::default() };
        let meter = Meter::default();
        let mut newly_sent = meter.watch(&[release]);

        for expected in [60, 40, 0] {
            send(&[0; 60][..], tokio::io::sink(), &meter).await.unwrap();
            assert_eq!(newly_sent(), expected);
        }
    }
}
