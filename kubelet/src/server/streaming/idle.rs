//! Ends a stream on which nothing has passed for `--streaming-connection-idle-timeout`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// Longer than any connection lasts, and short enough to be added to any time.
const NEVER: Duration = Duration::from_secs(365 * 86_400);

/// A connection whose reads and writes fail once neither has made progress for a while. One task must do both.
pub(super) struct IdleTimeout<T> {
    inner: T,
    timeout: Duration,
    timer: Pin<Box<Sleep>>,
}

impl<T> IdleTimeout<T> {
    /// A timeout of zero is none.
    pub(super) fn new(inner: T, timeout: Duration) -> Self {
        let timeout = if timeout.is_zero() { NEVER } else { timeout.min(NEVER) };
        Self { inner, timeout, timer: Box::pin(tokio::time::sleep(timeout)) }
    }

    fn watch<R>(&mut self, context: &mut Context<'_>, poll: Poll<io::Result<R>>) -> Poll<io::Result<R>> {
        if poll.is_ready() {
            self.timer.as_mut().reset(Instant::now() + self.timeout);
            return poll;
        }
        self.timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for IdleTimeout<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.inner).poll_read(context, buffer);
        self.watch(context, poll)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for IdleTimeout<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.watch(context, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test(start_paused = true)]
    async fn traffic_in_either_direction_resets_the_timeout() {
        let (client, mut runtime) = tokio::io::duplex(8);
        let (mut client, start_time) = (IdleTimeout::new(client, Duration::from_secs(10)), Instant::now());
        tokio::time::sleep(Duration::from_secs(9)).await;
        client.write_u8(1).await.unwrap();
        let late = async {
            tokio::time::sleep(Duration::from_secs(9)).await;
            runtime.write_u8(2).await.unwrap();
        };
        assert_eq!(tokio::join!(client.read_u8(), late).0.unwrap(), 2);
        assert_eq!(client.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(start_time.elapsed().as_secs(), 28);
    }
}
