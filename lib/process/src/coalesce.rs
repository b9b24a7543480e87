//! Write coalescing: what a connection writes during one poll goes out in one system call.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most that is buffered: the payload of one TLS record.
const MAX_BUFFERED_BYTES: usize = 16 << 10;
/// Holds the frames of a small response without growing.
const INITIAL_BUFFER_BYTES: usize = 4 << 10;

/// A stream that defers flushes while it is corked, like `TCP_CORK`.
///
/// HTTP/2 flushes after every frame that is not small, and each flush takes a TLS record and a system call.
#[derive(Debug)]
pub struct Coalescing<S>(Arc<Mutex<State<S>>>);

#[derive(Debug)]
struct State<S> {
    stream: S,
    /// Whether flushes are deferred.
    is_corked: bool,
    buffer: Vec<u8>,
    /// How many bytes of `buffer` are already written.
    written: usize,
}

impl<S> Clone for Coalescing<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    /// Wraps a stream, uncorked. Clones share it.
    pub fn new(stream: S) -> Self {
        Self(Arc::new(Mutex::new(State { stream, is_corked: false, buffer: Vec::new(), written: 0 })))
    }

    /// Defers flushes until [`Coalescing::uncork`].
    pub fn cork(&self) {
        self.0.lock().is_corked = true;
    }

    /// Writes the buffered data and stops deferring flushes.
    pub fn uncork(&self, context: &mut Context<'_>) {
        let mut state = self.0.lock();
        state.is_corked = false;
        // A slow peer wakes the task later. An error recurs on the next read or write.
        let _ = state.flush(context);
    }
}

impl<S: AsyncWrite + Unpin> State<S> {
    fn write_buffer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => self.written += length,
            }
        }
        // Frees the buffer: a connection may be idle for hours.
        (self.buffer, self.written) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_buffer(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        let length = parts.iter().map(|part| part.len()).sum::<usize>();
        if state.buffer.len() + length > MAX_BUFFERED_BYTES {
            ready!(state.write_buffer(context))?;
        }
        if length > MAX_BUFFERED_BYTES || !state.is_corked && state.buffer.is_empty() {
            return Pin::new(&mut state.stream).poll_write_vectored(context, parts);
        }
        if state.buffer.is_empty() {
            state.buffer.reserve(length.max(INITIAL_BUFFER_BYTES));
        }
        parts.iter().for_each(|part| state.buffer.extend_from_slice(part));
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.is_corked { Poll::Ready(Ok(())) } else { state.flush(context) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.write_buffer(context))?;
        Pin::new(&mut state.stream).poll_shutdown(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn corked_writes_go_out_on_uncork_and_the_rest_when_the_peer_reads() {
        let (near, mut far) = duplex(4);
        let mut coalesce = Coalescing::new(near);
        let mut context = Context::from_waker(Waker::noop());
        coalesce.cork();
        for part in ["ab", "cd", "ef"] {
            coalesce.write_all(part.as_bytes()).await.unwrap();
            coalesce.flush().await.unwrap();
        }
        let mut text = [0; 4];
        assert!(far.read(&mut text).now_or_never().is_none(), "nothing is written yet");
        coalesce.uncork(&mut context);
        far.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"abcd");
        coalesce.uncork(&mut context);
        far.read_exact(&mut text[..2]).await.unwrap();
        assert_eq!(&text[..2], b"ef");

        // After an upgrade the new owner flushes by itself, and a shutdown loses nothing.
        let (sent, received) = (vec![7; 3 * MAX_BUFFERED_BYTES], &mut Vec::new());
        let write = async {
            coalesce.write_all(&sent[..10]).await.unwrap();
            coalesce.flush().await.unwrap();
            coalesce.write_all(&sent[10..]).await.unwrap();
            coalesce.shutdown().await.unwrap();
            drop(coalesce);
        };
        let ((), length) = tokio::join!(write, far.read_to_end(received));
        assert_eq!((length.unwrap(), &*received), (sent.len(), &sent));
    }
}
