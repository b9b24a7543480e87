//! Carries rsync's traffic between two agents: directly if the source reaches the target, and otherwise through the
//! control plane, which costs a second network hop and a second round of TLS.
//!
//! The agents agree on the route through the control plane. The target sends an [`Offer`], and the source responds with
//! one byte that says whether it has connected.

use std::cell::Cell;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use process::tls;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy_buf, sink, split};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, TlsStream};
use tracing::info;

use super::protocol::{HEADER_BYTES, SENT_DIRECTLY, WORK, read_frame, write_frame};
use super::rsync::Pass;
use crate::volumes::transfer::invitation;

const BUFFER_BYTES: usize = 128 << 10;
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Outlasts a lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Where a firewall drops the connection, the pods are stopped for this much longer.
const FINAL_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const SERVER_NAME: &str = "volume-move";
const NO_PEER: &str = "the other node did not start its transfer";

/// rustls reads 4 KiB at a time, so the socket has a buffer.
type Direct = TlsStream<BufReader<TcpStream>>;

/// The connection to the control plane.
pub(super) trait Relay: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Relay for T {}

/// Both ends present this certificate, and trust no other. It serves one connection.
#[derive(Serialize, Deserialize)]
struct Offer {
    address: IpAddr,
    certificate: String,
    key: String,
}

/// The target's end. If its port is taken, the data is relayed.
pub(super) async fn accept(relay: &mut impl Relay, address: SocketAddr) -> Result<Option<Direct>> {
    let listener = invitation::listen(address);
    let key = wladm_host::pki::new_key()?;
    let certificate = rcgen::CertificateParams::new([SERVER_NAME.to_owned()])?.self_signed(&key)?.pem();
    let key = key.serialize_pem();
    let config = tls::mutual_server_config(certificate.as_bytes(), key.as_bytes(), certificate.as_bytes())?;
    let offer = listener.is_ok().then_some(Offer { address: address.ip(), certificate, key });
    // The control plane strips the outer frame.
    let mut frame = Vec::new();
    write_frame(&mut frame, &serde_json::to_vec(&offer)?).await?;
    write_frame(relay, &frame).await?;
    let mut direct = None;
    let handshake = async {
        let socket = buffered(listener?.accept().await?.0)?;
        let stream = direct.insert(Direct::from(tls::accept(socket, config).await?));
        write_frame(stream, &[]).await
    };
    let is_connected = tokio::select! {
        response = relay.read_u8() => response,
        _ = handshake => relay.read_u8().await,
    };
    Ok(if is_connected.context(NO_PEER)? == 1 { direct } else { None })
}

/// The source's end.
pub(super) async fn connect(relay: &mut impl Relay, port: u16, pass: Pass) -> Result<Option<Direct>> {
    let offer: Option<Offer> = serde_json::from_slice(&read_frame(relay).await.context(NO_PEER)?)?;
    let handshake = async {
        let Offer { address, certificate, key } = offer.context("the target's port is in use")?;
        let config =
            tls::client_config(certificate.as_bytes(), Some((certificate.as_bytes(), key.as_bytes())))?;
        let socket = buffered(TcpStream::connect((address, port)).await?)?;
        let connector = TlsConnector::from(std::sync::Arc::new(config));
        let mut stream = connector.connect(SERVER_NAME.try_into()?, socket).await?;
        // A client's handshake ends before the server has accepted it.
        read_frame(&mut stream).await.map(|_| Direct::from(stream))
    };
    let limit = if pass == Pass::First { CONNECT_TIMEOUT } else { FINAL_CONNECT_TIMEOUT };
    let direct = async { timeout(limit, handshake).await? }.await;
    write_frame(relay, &[direct.is_ok().into()]).await?;
    Ok(direct.inspect_err(|error| info!("sending a volume through the control plane: {error:#}")).ok())
}

/// Runs until rsync's output ends. If its socket fails, its exit status has the cause. `work` returns the
/// bytes of its I/O, if those are to be reported.
pub(super) async fn pump(
    relay: &mut impl Relay,
    direct: Option<Direct>,
    mut rsync: UnixStream,
    work: impl Fn() -> Option<u64>,
) -> Result<()> {
    let (from_relay, mut to_relay) = split(relay);
    let (from_peer, mut to_peer) = direct.map(split).unzip();
    let (mut from_rsync, to_rsync) = rsync.split();
    let output = async {
        let mut frame = vec![0; HEADER_BYTES + BUFFER_BYTES];
        let Some(to_peer) = &mut to_peer else {
            // Reports of work would queue behind the data, and so be missing just when the other node is busy.
            while let Ok(count @ 1..) = from_rsync.read(&mut frame[HEADER_BYTES..]).await {
                frame[..HEADER_BYTES].copy_from_slice(&u32::try_from(count)?.to_be_bytes());
                to_relay.write_all(&frame[..HEADER_BYTES + count]).await?;
                to_relay.flush().await?;
            }
            return Ok(());
        };

        let sent = Cell::new(0);
        let (running, ended) = oneshot::channel();
        let send = async {
            let _running = running;
            while let Ok(count @ 1..) = from_rsync.read(&mut frame).await {
                to_peer.write_all(&frame[..count]).await?;
                to_peer.flush().await?;
                sent.set(sent.get() + count as u64);
            }
            anyhow::Ok(to_peer.shutdown().await?)
        };
        tokio::try_join!(send, report(&mut to_relay, &sent, work, ended)).map(drop)
    };
    let result = match from_peer {
        // Closing with unread input would reset the connection, and lose the last output.
        Some(from_peer) => tokio::try_join!(output, feed(from_peer, to_rsync)).map(drop),
        None => tokio::select! {
            result = output => result,
            never = async { _ = feed(from_relay, to_rsync).await; pending().await } => never,
        },
    };
    result.context("the connection broke")
}

/// Tells the control plane of the bytes that bypass it, and of rsync's I/O, until `ended` is closed.
async fn report(
    relay: &mut (impl AsyncWrite + Unpin),
    sent: &Cell<u64>,
    work: impl Fn() -> Option<u64>,
    mut ended: oneshot::Receiver<()>,
) -> Result<()> {
    let mut reported = [0; 2];
    let mut is_last = false;
    loop {
        let totals = [(SENT_DIRECTLY, Some(sent.get())), (SENT_DIRECTLY | WORK, work())];
        for ((flags, total), reported) in totals.into_iter().zip(&mut reported) {
            let Some(total) = total else { continue };
            let new = total.saturating_sub(*reported).min((WORK - 1).into());
            *reported += new;
            relay.write_u32(flags | u32::try_from(new)?).await?;
        }
        relay.flush().await?;

        if is_last {
            return Ok(());
        }
        is_last = timeout(REPORT_INTERVAL, &mut ended).await.is_ok();
    }
}

/// Reads `input` to its end, even if rsync has exited.
async fn feed(input: impl AsyncRead + Unpin, mut rsync: impl AsyncWrite + Unpin) -> Result<()> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, input);
    _ = copy_buf(&mut input, &mut rsync).await;
    _ = rsync.shutdown().await;
    copy_buf(&mut input, &mut sink()).await?;
    Ok(())
}

fn buffered(socket: TcpStream) -> Result<BufReader<TcpStream>> {
    socket.set_nodelay(true)?;
    process::keep_alive(&socket)?;
    Ok(BufReader::with_capacity(BUFFER_BYTES, socket))
}

#[cfg(test)]
mod tests {
    use crate::volumes::moves::meter::Meter;
    use tokio::io::{DuplexStream, duplex};

    use super::*;
    use crate::volumes::moves::protocol::forward;

    const MIB: usize = 1 << 20;

    /// Stands in for an agent and its rsync. Returns whether the route was direct.
    async fn exchange(relay: &mut DuplexStream, direct: Option<Direct>) -> bool {
        let is_direct = direct.is_some();
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let rsync = async move {
            let sent = b"1234567".repeat(MIB / 4);
            let mut received = vec![0; sent.len()];
            let (mut input, mut out) = theirs.split();
            tokio::try_join!(out.write_all(&sent), input.read_exact(&mut received)).unwrap();
            assert!(sent == received);
        };
        tokio::join!(pump(relay, direct, ours, || Some(7)), rsync).0.unwrap();
        write_frame(relay, &[]).await.unwrap();
        is_direct
    }

    #[tokio::test(start_paused = true)]
    async fn data_is_relayed_only_if_the_port_is_taken_or_gets_another_client() {
        // A blocking task holds the paused clock still, so that no connection times out.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv());
        for case in ["direct", "taken", "other client"] {
            // A bound socket that does not listen keeps the port from other tests.
            let reserved = tokio::net::TcpSocket::new_v4().unwrap();
            reserved.set_reuseaddr(case != "taken").unwrap();
            reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let address = reserved.local_addr().unwrap();
            let [(mut source, one), (mut target, other)] = [BUFFER_BYTES; 2].map(duplex);
            let [(mut from_source, to_source), (mut from_target, to_target)] = [one, other].map(split);
            let receive = async {
                let direct = accept(&mut target, address).await.unwrap();
                exchange(&mut target, direct).await
            };
            let send = async {
                if case == "other client" {
                    let mut client = TcpStream::connect(address).await.unwrap();
                    client.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
                    _ = client.read_u8().await;
                }
                let direct = connect(&mut source, address.port(), Pass::First).await.unwrap();
                exchange(&mut source, direct).await
            };
            let meter = Meter::default();
            let there = forward(&mut from_source, to_target, &meter.source);
            let back = forward(&mut from_target, to_source, &meter.target);
            let (received, sent, there, back) = tokio::join!(receive, send, there, back);
            there.and(back).unwrap();
            assert_eq!([received, sent], [case == "direct"; 2], "{case}");
            assert!(meter.sent() > 2 * MIB as u64, "{case}");
            assert_eq!(
                [meter.source.work.get(), meter.target.work.get()],
                [(case == "direct").then_some(7); 2],
                "{case}"
            );
        }
    }
}
