//! The connection to the runtime's streaming server, which must not lose the end of a command's output.
//!
//! A runtime closes its socket when the command ends, though megabytes may still wait in it for a slow client. The
//! kernel discards them if anything more arrives, even a ping, or if they wait for some minutes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use crate::host::sock_diag::SocketId;

const CHUNK_BYTES: usize = 64 << 10;
/// The kernel would grow the receive buffer to as much as 32 MiB, which a local connection does not need.
const RECEIVE_BUFFER_BYTES: usize = 256 << 10;
/// Limits the output that is taken over from a closed socket. Its buffer holds up to 4 MiB by default.
const MAX_BACKLOG_BYTES: usize = 16 << 20;
/// How often the runtime's socket is checked while the client reads nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Connects to the streaming server. Also returns the runtime's end of the connection, for [`guard`].
pub(super) async fn connect(address: &str) -> io::Result<(TcpStream, SocketId)> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    setsockopt(&stream, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES)?;
    let peer = SocketId { local: stream.peer_addr()?, remote: stream.local_addr()? };
    Ok((stream, peer))
}

/// Wraps an upgraded connection. The result discards input that the runtime no longer reads, and reports a reset as
/// the end of the output: only the command's status says whether that is complete.
pub(super) fn guard(
    connection: impl AsyncRead + AsyncWrite + Send + 'static,
    peer: SocketId,
) -> impl AsyncRead + AsyncWrite + Send + Unpin {
    let (from_runtime, to_runtime) = tokio::io::split(connection);
    let (output, pipe) = tokio::io::duplex(CHUNK_BYTES);
    let reader = AbortOnDropHandle::new(tokio::spawn(read_output(from_runtime, pipe, peer)));
    tokio::io::join(output, Input { to_runtime, peer, _reader: reader })
}

/// Copies at the client's pace while the runtime's socket is open, and reads ahead once it is closed.
async fn read_output(mut from_runtime: impl AsyncRead + Unpin, mut pipe: DuplexStream, peer: SocketId) {
    let mut backlog = BytesMut::new();
    while !backlog.is_empty() || read_more(&mut from_runtime, &mut backlog).await {
        match tokio::time::timeout(CHECK_INTERVAL, pipe.write_buf(&mut backlog)).await {
            Ok(Err(_)) => return,
            Err(_) if peer.is_closed() => {
                while backlog.len() < MAX_BACKLOG_BYTES && read_more(&mut from_runtime, &mut backlog).await {}
            }
            _ => {}
        }
    }
}

/// Returns false at the end of the connection.
async fn read_more(from_runtime: &mut (impl AsyncRead + Unpin), backlog: &mut BytesMut) -> bool {
    backlog.reserve(CHUNK_BYTES);
    from_runtime.read_buf(backlog).await.is_ok_and(|count| count > 0)
}

/// The sending half. It never fails: a command may end without reading its input, and its output must still arrive.
struct Input<W> {
    to_runtime: W,
    peer: SocketId,
    _reader: AbortOnDropHandle<()>,
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Input<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.peer.is_closed() {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.to_runtime)
            .poll_write(context, bytes)
            .map(|count| Ok(count.unwrap_or(bytes.len())))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.to_runtime).poll_flush(context).map(|_| Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.to_runtime).poll_shutdown(context).map(|_| Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// A connection that the runtime has filled and then closed, and the number of bytes in it.
    async fn closed_with_backlog() -> (TcpStream, SocketId, u64) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (stream, peer) = connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
        let (runtime, _) = listener.accept().await.unwrap();
        runtime.writable().await.unwrap();
        let sent: usize = std::iter::from_fn(|| runtime.try_write(&[7; CHUNK_BYTES]).ok()).sum();
        assert!(!peer.is_closed());

        // A child that another test is starting may hold a copy of the socket until its exec.
        drop(runtime);
        while !peer.is_closed() {
            tokio::task::yield_now().await;
        }
        (stream, peer, sent as u64)
    }

    #[tokio::test]
    async fn input_after_the_commands_end_costs_no_output() {
        let (stream, peer, sent) = closed_with_backlog().await;
        let mut runtime = guard(stream, peer);
        runtime.write_all(b"ping").await.unwrap();
        assert_eq!(tokio::io::copy(&mut runtime, &mut tokio::io::sink()).await.unwrap(), sent);
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_socket_is_emptied_while_the_client_pauses() {
        let (_stream, peer, _) = closed_with_backlog().await;
        let (connection, mut runtime) = tokio::io::duplex(CHUNK_BYTES);
        let mut client = guard(connection, peer);

        let output = vec![7; 4 << 20];
        tokio::time::timeout(Duration::from_secs(60), runtime.write_all(&output)).await.unwrap().unwrap();
        drop(runtime);
        assert_eq!(tokio::io::copy(&mut client, &mut tokio::io::sink()).await.unwrap(), 4 << 20);
    }
}
