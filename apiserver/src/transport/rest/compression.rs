//! Compresses large responses with gzip (upstream's `APIResponseCompression`).

use std::io::Write;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::response::Response;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{TryStreamExt, stream};
use http::{HeaderMap, HeaderValue, header};

use crate::egress::headers::tokens;
use crate::error::Source;
use crate::offload;

/// Responses up to this size are sent as they are.
const THRESHOLD_BYTES: u64 = 128 << 10;
/// Chunks are larger than a frame, so that a response which nobody reads counts against its user's unread bytes.
const MIN_CHUNK_BYTES: usize = 128 << 10;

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
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    let encoder = GzEncoder::new(Vec::new(), Compression::fast());
    response.map(|body| {
        Body::from_stream(stream::try_unfold(Some((body.into_data_stream(), encoder)), next_chunk))
    })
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
