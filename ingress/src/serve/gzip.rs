//! Compresses text responses as they stream, for `--gzip`.

use std::io::Write;
use std::task::Poll;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG,
    TRAILER, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use hyper::body::Frame;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::headers::tokens;

const MIN_BYTES: u64 = 256;

/// Bounds the encoders, which take about 300 KiB each; further responses are not compressed.
static ENCODERS: Semaphore = Semaphore::const_new(256);

#[derive(Debug)]
pub(super) struct Gzip {
    encoder: GzEncoder<Vec<u8>>,
    has_unflushed: bool,
    is_finished: bool,
    _permit: SemaphorePermit<'static>,
}

impl Gzip {
    /// Decides whether to compress the response, and changes its headers to match.
    pub(super) fn negotiate<B>(request: &Parts, response: &mut Response<B>) -> Option<Box<Self>> {
        if response.status() != StatusCode::OK || !is_compressible(response.headers()) {
            return None;
        }
        let headers = response.headers_mut();
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
        if request.method == Method::HEAD || !tokens(&request.headers, &ACCEPT_ENCODING).any(accepts_gzip) {
            return None;
        }
        let _permit = ENCODERS.try_acquire().ok()?;
        // A strong validator would promise the same bytes (RFC 9110, section 8.8.1).
        if let Some(tag) = headers.get_mut(ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/")) {
            *tag = [b"W/", tag.as_bytes()].concat().try_into().ok()?;
        }
        headers.remove(CONTENT_LENGTH);
        headers.remove(ACCEPT_RANGES);
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        // Level 1 has fixed Huffman codes, which shrink text much less.
        let encoder = GzEncoder::new(Vec::new(), Compression::new(2));
        Some(Box::new(Self { encoder, has_unflushed: false, is_finished: false, _permit }))
    }

    /// The next compressed frame. What has arrived is flushed whenever `source` pauses.
    pub(super) fn poll_frame<E>(
        &mut self,
        mut source: impl FnMut() -> Poll<Option<Result<Frame<Bytes>, E>>>,
    ) -> Poll<Option<Result<Frame<Bytes>, E>>> {
        while self.encoder.get_ref().is_empty() {
            if self.is_finished {
                return Poll::Ready(None);
            }
            let written = match source()? {
                Poll::Ready(Some(frame)) => {
                    self.has_unflushed = true;
                    self.encoder.write_all(&frame.into_data().unwrap_or_default())
                }
                Poll::Ready(None) => {
                    self.is_finished = true;
                    self.encoder.try_finish()
                }
                Poll::Pending if std::mem::take(&mut self.has_unflushed) => self.encoder.flush(),
                Poll::Pending => return Poll::Pending,
            };
            written.expect("a Vec takes every write");
        }
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(self.encoder.get_mut()).into()))))
    }
}

fn is_compressible(headers: &HeaderMap) -> bool {
    let text =
        |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok()).unwrap_or_default();
    let media_type = text(CONTENT_TYPE).split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let is_text = media_type.starts_with("text/")
        || ["json", "xml", "javascript", "/wasm"].iter().any(|suffix| media_type.ends_with(suffix));
    is_text
        && media_type != "text/event-stream"
        && !media_type.starts_with("application/grpc")
        && !headers.contains_key(CONTENT_ENCODING)
        && !headers.contains_key(TRAILER)
        && text(CONTENT_LENGTH).parse().unwrap_or(MIN_BYTES) >= MIN_BYTES
        && !tokens(headers, &CACHE_CONTROL).any(|directive| directive.eq_ignore_ascii_case(b"no-transform"))
}

fn accepts_gzip(item: &[u8]) -> bool {
    let item = str::from_utf8(item).unwrap_or_default();
    let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
    coding.trim().eq_ignore_ascii_case("gzip") && weight.bytes().any(|digit| matches!(digit, b'1'..=b'9'))
}
