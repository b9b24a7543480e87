//! The time limits of a transfer. They apply below TLS, where a peer cannot evade them by never completing a record.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::pace::Pace;

/// A blocking TCP connection with a [`Pace`] and a deadline. The end of its input is an error, as all messages are
/// delimited.
pub(crate) struct Socket {
    stream: TcpStream,
    pace: Pace,
    deadline: Instant,
    /// The first error, which all later operations repeat, so that no clean-up waits for the peer again.
    failure: Option<String>,
}

impl Socket {
    pub(super) fn new(stream: TcpStream, pace: Pace, time_limit: Duration) -> io::Result<Self> {
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, pace, deadline: Instant::now() + time_limit, failure: None })
    }

    pub(super) fn set_limits(&mut self, pace: Pace, time_limit: Duration) {
        self.pace = pace;
        self.deadline = Instant::now() + time_limit;
    }

    fn run(&mut self, operation: impl FnOnce(&TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        if let Some(failure) = &self.failure {
            return Err(io::Error::other(failure.clone()));
        }

        // Only the time in here counts against the peer, and not that of this host's own disk.
        let started = Instant::now();
        let timeout = self.deadline.saturating_duration_since(started).min(self.pace.remaining());
        let result = if timeout.is_zero() {
            Err(ErrorKind::WouldBlock.into())
        } else {
            self.stream.set_read_timeout(Some(timeout))?;
            self.stream.set_write_timeout(Some(timeout))?;
            operation(&self.stream)
        };
        self.pace.record(started.elapsed(), *result.as_ref().unwrap_or(&0) as u64);

        let failure = match result {
            Ok(0) => "the peer closed the connection".to_owned(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => "the transfer timed out".to_owned(),
            Err(error) if error.kind() != ErrorKind::Interrupted => error.to_string(),
            result => return result,
        };
        Err(io::Error::other(self.failure.insert(failure).clone()))
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() { Ok(0) } else { self.run(|mut stream| stream.read(buffer)) }
    }
}

impl Write for Socket {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if data.is_empty() { Ok(0) } else { self.run(|mut stream| stream.write(data)) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_ends_a_transfer_whether_or_not_the_peer_sends() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for (limit, sent) in [(Duration::ZERO, "x"), (Duration::from_millis(20), "")] {
            let mut peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            peer.write_all(sent.as_bytes()).unwrap();
            let mut socket =
                Socket::new(listener.accept().unwrap().0, Pace::idle(Duration::from_hours(1)), limit)
                    .unwrap();
            for result in [socket.read_exact(&mut [0]), socket.write_all(b"x")] {
                assert_eq!(result.unwrap_err().to_string(), "the transfer timed out");
            }
        }
    }
}
