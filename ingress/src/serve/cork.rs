//! Sends what an HTTP/2 connection writes in one poll as one TLS record and one system call.
//!
//! h2 flushes after nearly every DATA frame, even when other streams have frames ready.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

use super::socket::Stream;

/// The payload of a TLS record. Larger writes bypass the buffer.
const BUFFER_BYTES: usize = 16 << 10;

/// A stream that leaves flushing to [`Corked::flush_after_polls`]. Clones share it.
#[derive(Clone)]
pub(super) struct Corked(Arc<Mutex<BufWriter<Box<dyn Stream>>>>);

impl Corked {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self(Arc::new(Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, stream))))
    }

    /// Runs the connection that writes to a clone of this stream.
    pub(super) async fn flush_after_polls(
        &self,
        connection: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            match (connection.as_mut().poll(context), Pin::new(&mut *self.0.lock()).poll_flush(context)) {
                (Poll::Pending, failed @ Poll::Ready(Err(_))) => failed,
                (polled, _) => polled,
            }
        })
        .await
    }
}

impl AsyncRead for Corked {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for Corked {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, data)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}
