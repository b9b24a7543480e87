//! Makes a SPDY client of exec or attach fail unless it gets the command's status.
//!
//! client-go takes an error stream that ends empty for success, and a broken connection ends all streams. So the
//! kubelet starts that stream with a space. Before the runtime's status it is JSON whitespace; alone it is a parse
//! error. This holds wherever the connection breaks, even if the kubelet or the API server is killed.

use std::io::{Error, Result};

use client::spdy;
use flate2::{Decompress, FlushDecompress};
use http::HeaderMap;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const SYN_STREAM: [u8; 4] = [0x80, 3, 0, 1];
const SYN_REPLY: [u8; 4] = [0x80, 3, 0, 2];
/// The ID of a client's first stream. client-go opens the error stream first.
const FIRST_STREAM: u32 = 1;
/// Limits the payload of each side's first frame, which has a few headers.
const MAX_FRAME_BYTES: usize = 64 << 10;
/// The size of the zlib dictionary of SPDY/3.
const DICTIONARY_BYTES: usize = 1423;
/// The bit of a zlib header's second byte that announces a dictionary's checksum (RFC 1950).
const FDICT: u8 = 0x20;

/// Whether the runtime's response selects a SPDY protocol that ends with a status in JSON.
pub(super) fn is_expected(response: &HeaderMap) -> bool {
    let protocol = response.get(spdy::PROTOCOL_HEADER);
    protocol.is_some_and(|name| name == "v4.channel.k8s.io" || name == "v5.channel.k8s.io")
}

/// Relays the opening of the first stream and, if that is the error stream, sends the space on it.
pub(super) async fn require(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    runtime: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<()> {
    let request = relay_frame(client, runtime).await?;
    if opens_error_stream(&request) && relay_frame(runtime, client).await?.starts_with(&SYN_REPLY) {
        spdy::Writer::new(client).send(FIRST_STREAM, b" ").await?;
    }
    Ok(())
}

async fn relay_frame(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Vec<u8>> {
    let head = from.read_u64().await?;
    let length = (head & 0xff_ffff) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(Error::other(format!("the first SPDY frame has over {MAX_FRAME_BYTES} bytes")));
    }
    let mut payload = vec![0; length];
    from.read_exact(&mut payload).await?;

    let frame = [&head.to_be_bytes()[..], &payload].concat();
    to.write_all(&frame).await?;
    to.flush().await?;
    Ok(frame)
}

/// Whether a connection's first frame opens a stream whose only header is `streamtype: error`.
fn opens_error_stream(frame: &[u8]) -> bool {
    const BLOCK: &[u8] = b"\0\0\0\x01\0\0\0\x0astreamtype\0\0\0\x05error";

    // Of the stream types, only this one starts with "e", and no match in the dictionary can cover that letter.
    let headers = first_headers(frame).unwrap_or_default();
    headers.len() == BLOCK.len() && headers[BLOCK.len() - "error".len()] == b'e'
}

/// The start of the first stream's header block, with zeros for the bytes that come from SPDY's dictionary.
fn first_headers(frame: &[u8]) -> Option<Vec<u8>> {
    let rest = frame.strip_prefix(&SYN_STREAM)?.get(4..)?.strip_prefix(&FIRST_STREAM.to_be_bytes())?;
    // The associated stream and the priority come first.
    let zlib = rest.get(6..)?;
    let header_bytes = if zlib.get(1)? & FDICT == 0 { 2 } else { 6 };

    let mut headers = Vec::with_capacity(64);
    let mut inflater = Decompress::new(false);
    inflater.set_dictionary(&[0; DICTIONARY_BYTES]).ok()?;
    inflater.decompress_vec(zlib.get(header_bytes..)?, &mut headers, FlushDecompress::Sync).ok()?;
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recorded from `kubectl exec` 1.36.
    const KUBECTL: &[u8] =
        b"\x80\x03\0\x01\0\0\0\x2a\0\0\0\x01\0\0\0\0\0\0\x78\xf9\xe3\xc6\xa7\xc2\x62\x60\x60\x60\
        \x04\xa7\xb3\x92\xa2\xd4\xc4\x5c\x68\x51\xc2\x9a\x5a\x54\x94\x5f\x04\0\0\0\xff\xff";

    #[tokio::test]
    async fn kubectls_error_stream_is_never_empty() {
        let reply = &b"\x80\x03\0\x02\0\0\0\x04\0\0\0\x01"[..];
        let mut client = tokio::io::join(KUBECTL, Vec::new());
        let mut runtime = tokio::io::join(reply, Vec::new());

        require(&mut client, &mut runtime).await.unwrap();
        assert_eq!(runtime.writer(), KUBECTL);
        assert_eq!(*client.writer(), [reply, b"\0\0\0\x01\0\0\0\x01 "].concat());
    }

    #[tokio::test]
    async fn no_other_stream_is_taken_for_the_error_stream() {
        for name in ["error", "stdin", "stdout", "stderr", "resize"] {
            let mut frame = Vec::new();
            spdy::Writer::new(&mut frame).open(&[("streamtype", name)]).await.unwrap();
            assert_eq!(opens_error_stream(&frame), name == "error", "{name}");
        }
        assert!((0..40).all(|length| !opens_error_stream(&KUBECTL[..length])));
    }
}
