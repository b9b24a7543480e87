//! Gives a proxied response without a `Content-Type` one, as Go's HTTP server does; generated clients fail without it.
//! The patterns are the common ones of the WHATWG MIME Sniffing standard.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use http::{HeaderValue, header};

/// How long the headers wait for the start of the body: upstream's flush interval.
const MAX_WAIT: Duration = Duration::from_millis(200);
const MAX_SNIFFED_BYTES: usize = 512;
const HTML_TAGS: &str =
    "!--,!doctype html,a,b,body,br,div,font,h1,head,html,iframe,p,script,style,table,title";
const SIGNATURES: [(&[u8], &str); 7] = [
    (b"\x1f\x8b\x08", "application/x-gzip"),
    (b"%PDF-", "application/pdf"),
    (b"GIF87a", "image/gif"),
    (b"GIF89a", "image/gif"),
    (b"PK\x03\x04", "application/zip"),
    (b"\x89PNG\r\n\x1a\n", "image/png"),
    (b"\xff\xd8\xff", "image/jpeg"),
];

/// Sets the type by the start of the body. A body of unknown length may be a stream, and is not waited for.
pub(crate) async fn ensure_content_type(response: Response) -> Response {
    let is_described = [header::CONTENT_TYPE, header::CONTENT_ENCODING]
        .iter()
        .any(|name| response.headers().contains_key(name));
    if is_described || response.body().size_hint().exact().is_none_or(|size| size == 0) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let mut rest = body.into_data_stream().fuse();
    let first = tokio::time::timeout(MAX_WAIT, rest.next()).await.ok().flatten();
    if let Some(Ok(data)) = &first {
        parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(detect(data)));
    }
    Response::from_parts(parts, Body::from_stream(stream::iter(first).chain(rest)))
}

fn detect(data: &[u8]) -> &'static str {
    let data = &data[..data.len().min(MAX_SNIFFED_BYTES)];
    let markup = data.trim_ascii_start().strip_prefix(b"<").unwrap_or_default().to_ascii_lowercase();
    let opens = |tag: &str| matches!(markup.strip_prefix(tag.as_bytes()), Some([b' ' | b'>', ..]));
    let is_binary = |byte: &u8| *byte < b' ' && !b"\t\n\x0c\r\x1b".contains(byte);
    match SIGNATURES.iter().find(|(signature, _)| data.starts_with(signature)) {
        Some((_, media)) => media,
        None if HTML_TAGS.split(',').any(opens) => "text/html; charset=utf-8",
        None if markup.starts_with(b"?xml") => "text/xml; charset=utf-8",
        None if data.iter().any(is_binary) => "application/octet-stream",
        None => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_follow_the_standard() {
        for (data, expected) in [
            ("\n<!DOCTYPE html>", "text/html; charset=utf-8"),
            ("<prose>", "text/plain; charset=utf-8"),
            ("GIF89a\0", "image/gif"),
            ("a\0", "application/octet-stream"),
        ] {
            assert_eq!(detect(data.as_bytes()), expected, "{data}");
        }
    }
}
