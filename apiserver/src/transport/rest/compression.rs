//! Compresses large responses with gzip (upstream's `APIResponseCompression` and `WatchListCompression`).

use std::io::Write;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::response::Response;
use flate2::write::{DeflateEncoder, GzEncoder};
use flate2::{Compression, Crc};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderValue, StatusCode, header};

use super::watch;
use crate::egress::headers::tokens;
use crate::error::Source;
use crate::offload;

/// Responses up to this size are sent as they are.
const THRESHOLD_BYTES: u64 = 128 << 10;
/// Chunks are larger than a frame, so that a response which nobody reads counts against its user's unread bytes.
const MIN_CHUNK_BYTES: usize = 128 << 10;
/// A gzip header without a name or a time (RFC 1952, 2.3).
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty stored block (RFC 1951, 3.2.4), at which a decoder hands over what it has.
const SYNC_BLOCK: [u8; 5] = [0, 0, 0, 0xff, 0xff];
const LAST_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

/// Whether the request lists `gzip`. As upstream, an entry with a quality does not count.
pub(super) fn is_accepted(headers: &HeaderMap) -> bool {
    tokens(headers, header::ACCEPT_ENCODING).any(|coding| coding == "gzip")
}

/// Compresses a large body as the client reads it. Not for watches and other streams, whose data it would hold back.
pub(super) fn compress(mut response: Response) -> Response {
    let is_small = response.body().size_hint().upper().is_some_and(|size| size <= THRESHOLD_BYTES);
    let headers = response.headers_mut();
    if is_small || headers.contains_key(header::CONTENT_ENCODING) {
        return response;
    }
    set_headers(headers);
    let encoder = GzEncoder::new(Vec::new(), Compression::fast());
    response.map(|body| {
        Body::from_stream(stream::try_unfold(Some((body.into_data_stream(), encoder)), next_chunk))
    })
}

/// Encodes a watch as one gzip stream, in which each chunk can be decoded as soon as it arrives.
pub(super) fn compress_watch(mut response: Response) -> Response {
    if response.status() != StatusCode::OK {
        return response;
    }

    set_headers(response.headers_mut());
    response.map(|body| {
        let blocks = stream::try_unfold(Some((body.into_data_stream(), Crc::new())), next_blocks);
        Body::from_stream(stream::iter([Ok(GZIP_HEADER.to_vec())]).chain(blocks))
    })
}

fn set_headers(headers: &mut HeaderMap) {
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
}

/// The rest of a watch and the checksum so far; `None` after the trailer.
type WatchState = Option<(BodyDataStream, Crc)>;

/// Only full chunks, as of the initial events, are compressed, each by an encoder of its own. An idle watch so holds no
/// encoder, and a change is not compressed once for each of its watchers.
async fn next_blocks(state: WatchState) -> Result<Option<(Vec<u8>, WatchState)>, Source> {
    let Some((mut body, mut checksum)) = state else { return Ok(None) };
    let Some(data) = body.try_next().await? else {
        let trailer = [&LAST_BLOCK[..], &checksum.sum().to_le_bytes(), &checksum.amount().to_le_bytes()];
        return Ok(Some((trailer.concat(), None)));
    };
    checksum.update(&data);

    let blocks = match u16::try_from(data.len()) {
        Ok(length) if data.len() < watch::CHUNK => {
            [&[0_u8][..], &length.to_le_bytes(), &(!length).to_le_bytes(), &data[..], &SYNC_BLOCK].concat()
        }
        _ => {
            offload::charge(data.len()).await;
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&data)?;
            encoder.flush()?;
            std::mem::take(encoder.get_mut())
        }
    };
    Ok(Some((blocks, Some((body, checksum)))))
}

/// The rest of the body and its encoder; `None` after the last chunk.
type State = Option<(BodyDataStream, GzEncoder<Vec<u8>>)>;

async fn next_chunk(state: State) -> Result<Option<(Vec<u8>, State)>, Source> {
    let Some((mut body, mut encoder)) = state else { return Ok(None) };
    while encoder.get_ref().len() < MIN_CHUNK_BYTES {
        let Some(data) = body.try_next().await? else { return Ok(Some((encoder.finish()?, None))) };
        offload::charge(data.len()).await;
        encoder.write_all(&data)?;
    }
    Ok(Some((std::mem::take(encoder.get_mut()), Some((body, encoder)))))
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};

    use axum::body::to_bytes;

    use super::*;

    #[test]
    fn only_bodies_over_128_kib_are_compressed() {
        for (size, expected) in [(131_072, false), (131_073, true)] {
            let response = compress(Response::new(vec![0_u8; size].into()));
            assert_eq!(response.headers().contains_key(header::CONTENT_ENCODING), expected);
        }
    }

    #[tokio::test]
    async fn each_chunk_of_a_watch_is_decoded_without_the_next() {
        let chunks = [vec![b'a'; watch::CHUNK], b"event".to_vec(), vec![b'b'; 3 * watch::CHUNK]];
        let body = Body::from_stream(stream::iter(chunks.clone().map(io::Result::Ok)));
        let body = compress_watch(Response::new(body)).into_body().into_data_stream();
        let frames: Vec<_> = body.try_collect().await.unwrap();
        assert!(frames.concat().len() < watch::CHUNK / 8);

        let mut decoder = flate2::write::GzDecoder::new(Vec::new());
        decoder.write_all(&frames[0]).unwrap();
        for (frame, chunk) in frames[1..].iter().zip(&chunks) {
            decoder.write_all(frame).and_then(|()| decoder.flush()).unwrap();
            assert!(frame.ends_with(&SYNC_BLOCK[1..]) && decoder.get_ref().ends_with(chunk));
        }
        decoder.write_all(&frames[4]).unwrap();
        assert_eq!(decoder.finish().unwrap(), chunks.concat());
    }

    #[tokio::test]
    async fn chunks_form_one_stream_and_a_failure_is_passed_on() {
        let part: Vec<u8> =
            (0..50_000_u32).flat_map(|at| at.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
        let read = |last: io::Result<Vec<u8>>| {
            let body = Body::from_stream(stream::iter([Ok(part.clone()), last]));
            to_bytes(compress(Response::new(body)).into_body(), usize::MAX)
        };
        let (compressed, mut plain) = (read(Ok(part.clone())).await.unwrap(), Vec::new());
        flate2::read::GzDecoder::new(&*compressed).read_to_end(&mut plain).unwrap();
        assert!(compressed.len() > 2 * MIN_CHUNK_BYTES && plain == part.repeat(2));
        assert!(read(Err(io::Error::other("revoked"))).await.is_err());
    }
}
