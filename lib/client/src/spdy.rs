//! The client side of SPDY/3.1, as far as the streaming servers of container runtimes need it.
//!
//! Unlike their WebSocket protocols before `v5.channel.k8s.io`, it can close one direction of a stream. The
//! servers use no flow control, and their responses carry no headers of interest.

use std::io::{Error, ErrorKind, Result};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The value of the `Upgrade` header.
pub const UPGRADE: &str = "SPDY/3.1";
/// The header that names the protocol spoken over the streams.
pub const PROTOCOL_HEADER: &str = "x-stream-protocol-version";

/// The control bit and version 3.
const CONTROL: u32 = 0x8003_0000;
const SYN_STREAM: u32 = CONTROL | 1;
const RST_STREAM: u32 = CONTROL | 3;
const PING: u32 = CONTROL | 6;
const FIN: u8 = 1;
/// The largest payload of a frame that we send.
const MAX_FRAME_BYTES: usize = 64 << 10;

/// What the server sent on a stream.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame {
    /// The stream's ID, as [`Writer::open`] returned it.
    pub stream: u32,
    /// The payload, which may be empty.
    pub data: Vec<u8>,
    /// The server has closed or reset the stream.
    pub is_last: bool,
}

/// Reads up to the next frame of a stream; `None` when the connection has ended. Not cancel-safe.
pub async fn read(connection: &mut (impl AsyncRead + Unpin)) -> Result<Option<Frame>> {
    loop {
        let head = match connection.read_u64().await {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            head => head?,
        };
        let (kind, flags) = ((head >> 32) as u32, (head >> 24) as u8);
        let mut data = vec![0; (head & 0xff_ffff) as usize];
        connection.read_exact(&mut data).await?;
        if kind >> 31 == 0 {
            return Ok(Some(Frame { stream: kind, data, is_last: flags & FIN != 0 }));
        }
        if let (RST_STREAM, Some(stream)) = (kind, data.first_chunk()) {
            return Ok(Some(Frame { stream: u32::from_be_bytes(*stream), data: Vec::new(), is_last: true }));
        }
    }
}

/// The sending half of a connection.
#[derive(Debug)]
pub struct Writer<W> {
    connection: W,
    next_stream: u32,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    /// Wraps a connection that was just upgraded.
    pub fn new(connection: W) -> Self {
        Self { connection, next_stream: 1 }
    }

    /// Opens a stream and returns its ID. Header names are in lower case.
    pub async fn open(&mut self, headers: &[(&str, &str)]) -> Result<u32> {
        let stream = self.next_stream;
        self.next_stream += 2;
        let mut block = (headers.len() as u32).to_be_bytes().to_vec();
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            block.extend((text.len() as u32).to_be_bytes());
            block.extend(text.as_bytes());
        }
        let length = u16::try_from(block.len()).map_err(Error::other)?;
        // No associated stream, priority 0.
        let mut payload = [&stream.to_be_bytes()[..], &[0; 6]].concat();
        // All header blocks are one zlib stream (RFC 1950). Each is a stored block and a sync flush (RFC 1951).
        if stream == 1 {
            payload.extend([0x78, 0x01]);
        }
        payload.push(0);
        payload.extend([length.to_le_bytes(), (!length).to_le_bytes()].concat());
        payload.extend(block);
        payload.extend([0, 0, 0, 0xff, 0xff]);
        self.frame(SYN_STREAM, 0, &payload).await.map(|()| stream)
    }

    /// Sends data on a stream.
    pub async fn send(&mut self, stream: u32, data: &[u8]) -> Result<()> {
        for part in data.chunks(MAX_FRAME_BYTES) {
            self.frame(stream, 0, part).await?;
        }
        Ok(())
    }

    /// Closes our direction of a stream.
    pub async fn close(&mut self, stream: u32) -> Result<()> {
        self.frame(stream, FIN, &[]).await
    }

    /// Keeps the connection from being idle.
    pub async fn ping(&mut self) -> Result<()> {
        self.frame(PING, 0, &1_u32.to_be_bytes()).await
    }

    async fn frame(&mut self, kind: u32, flags: u8, payload: &[u8]) -> Result<()> {
        let head = u64::from(kind) << 32 | u64::from(flags) << 24 | payload.len() as u64;
        self.connection.write_all(&[&head.to_be_bytes(), payload].concat()).await?;
        self.connection.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_have_the_layout_of_the_specification() {
        let mut writer = Writer::new(Vec::new());
        assert_eq!(writer.open(&[("a", "b")]).await.unwrap(), 1);
        writer.send(1, b"hi").await.unwrap();
        writer.close(1).await.unwrap();
        let syn = b"\x80\x03\0\x01\0\0\0\x24\0\0\0\x01\0\0\0\0\0\0\x78\x01\0\x0e\0\xf1\xff\
                    \0\0\0\x01\0\0\0\x01a\0\0\0\x01b\0\0\0\xff\xff";
        assert_eq!(writer.connection, [&syn[..], b"\0\0\0\x01\0\0\0\x02hi\0\0\0\x01\x01\0\0\0"].concat());

        writer.connection.extend(b"\x80\x03\0\x03\0\0\0\x08\0\0\0\x03\0\0\0\x05");
        let mut sent = writer.connection.as_slice();
        for (stream, data, is_last) in [(1, "hi", false), (1, "", true), (3, "", true)] {
            assert_eq!(read(&mut sent).await.unwrap(), Some(Frame { stream, data: data.into(), is_last }));
        }
        assert_eq!(read(&mut sent).await.unwrap(), None);
    }
}
