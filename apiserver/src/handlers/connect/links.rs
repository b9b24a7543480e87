//! Rewrites absolute links in proxied responses, so that they lead through the proxy again (upstream's
//! `proxy.Transport`).

use std::io::{Read, Write};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures_util::{StreamExt, stream};
use html5gum::emitters::callback::{CallbackEmitter, CallbackEvent};
use html5gum::{Span, Tokenizer};
use http::{HeaderMap, HeaderValue, header};
use http_body_util::BodyExt;

use crate::error::Error;
use crate::offload;

/// Larger pages are not rewritten.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// Each link grows by the proxy's path. Those beyond this length stay as they are.
const MAX_REWRITTEN_BYTES: usize = 2 * MAX_PAGE_BYTES;

/// The attributes that hold links, and the elements that have them (HTML standard, "Attributes").
const ATTRIBUTES: &[(&str, &[&str])] = &[
    ("action", &["form"]),
    ("background", &["body"]),
    ("cite", &["blockquote", "del", "ins", "q"]),
    ("classid", &["object"]),
    ("codebase", &["applet", "object"]),
    ("data", &["object"]),
    ("formaction", &["button", "input"]),
    ("href", &["a", "area", "base", "link"]),
    ("icon", &["command"]),
    ("longdesc", &["frame", "iframe", "img"]),
    ("manifest", &["html"]),
    ("poster", &["video"]),
    ("profile", &["head"]),
    ("src", &["audio", "embed", "frame", "iframe", "img", "input", "script", "source", "video"]),
    ("usemap", &["img", "input", "object"]),
];

/// Rewrites links to one backend.
pub(super) struct LinkRewriter {
    /// The proxy's path, such as `/api/v1/namespaces/default/pods/web/proxy`.
    pub(super) path: String,
    /// The backend's address. Links to hosts other than it and `client_host` are left alone.
    pub(super) backend: String,
    /// The client's `Host`.
    pub(super) client_host: Option<String>,
}

impl LinkRewriter {
    /// Rewrites the links of a response.
    pub(super) async fn rewrite(&self, mut reply: Response) -> Result<Response, Error> {
        if let Some(location) = reply.headers().get(header::LOCATION) {
            let location = location.to_str().ok().and_then(|link| self.rewrite_link(link));
            if let Some(Ok(location)) = location.map(|location| HeaderValue::from_str(&location)) {
                reply.headers_mut().insert(header::LOCATION, location);
            }
            return Ok(reply);
        }
        let Some(is_gzipped) = page_encoding(reply.headers()) else { return Ok(reply) };
        let (mut parts, body) = reply.into_parts();
        let buffered = buffer_page(body).await?;
        if let Ok(page) = &buffered {
            offload::charge(if is_gzipped { MAX_PAGE_BYTES } else { page.len() }).await;
        }
        let body = match buffered {
            Err(long) => return Ok(Response::from_parts(parts, long)),
            Ok(page) if is_gzipped => self.rewrite_gzipped(&page).unwrap_or(page),
            Ok(page) => self.rewrite_html(&page),
        };
        parts.headers.remove(header::CONTENT_LENGTH);
        Ok(Response::from_parts(parts, body.into()))
    }

    /// The link through the proxy; `None` if it need not change.
    fn rewrite_link(&self, link: &str) -> Option<String> {
        let is_scheme =
            |text: &str| text.is_empty() || text.ends_with(':') && !text.contains(['/', '?', '#']);
        let (origin, path) = match link.split_once("//").filter(|(before, _)| is_scheme(before)) {
            Some((_, rest)) => match rest.split_at(rest.find('/')?) {
                (host, path) if Some(host) == self.client_host.as_deref() => (link.strip_suffix(path)?, path),
                (host, path) if host == self.backend => ("", path),
                _ => return None,
            },
            None => ("", link),
        };
        let prefix = if path.starts_with(&self.path) { "" } else { &self.path };
        path.starts_with('/').then(|| format!("{origin}{prefix}{path}")).filter(|new| new != link)
    }

    fn rewrite_gzipped(&self, page: &Bytes) -> Option<Bytes> {
        let mut plain = Vec::new();
        let limit = u64::try_from(MAX_PAGE_BYTES).ok()?;
        GzDecoder::new(&page[..])
            .take(limit)
            .read_to_end(&mut plain)
            .ok()
            .filter(|size| *size < MAX_PAGE_BYTES)?;
        let mut gzipped = GzEncoder::new(Vec::new(), Compression::fast());
        gzipped.write_all(&self.rewrite_html(&plain.into())).ok()?;
        gzipped.finish().ok().map(Bytes::from)
    }

    fn rewrite_html(&self, page: &Bytes) -> Bytes {
        let (mut rewritten, mut copied) = (Vec::with_capacity(page.len() + 256), 0);
        let (mut element, mut attribute) = (Vec::new(), Vec::new());
        let mut emitter = CallbackEmitter::new(|event: CallbackEvent<'_>, span: Span<usize>| -> Option<()> {
            match event {
                CallbackEvent::OpenStartTag { name } => element = name.to_vec(),
                CallbackEvent::AttributeName { name } => attribute = name.to_vec(),
                CallbackEvent::AttributeValue { value }
                    if holds_link(&element, &attribute) && rewritten.len() < MAX_REWRITTEN_BYTES =>
                {
                    if let Some(link) =
                        std::str::from_utf8(value).ok().and_then(|link| self.rewrite_link(link))
                    {
                        rewritten.extend_from_slice(&page[copied..span.start]);
                        rewritten
                            .extend_from_slice(link.replace('&', "&amp;").replace('"', "&#34;").as_bytes());
                        copied = span.end;
                    }
                }
                _ => {}
            }
            None
        });
        // Script content is not scanned for links.
        emitter.naively_switch_states(true);
        Tokenizer::new_with_emitter(&page[..], emitter).for_each(drop);
        rewritten.extend_from_slice(&page[copied..]);
        rewritten.into()
    }
}

/// For an HTML page that can be rewritten, whether it is gzipped; otherwise `None`.
fn page_encoding(headers: &HeaderMap) -> Option<bool> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media = text(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim();
    match text(header::CONTENT_ENCODING) {
        _ if media != "text/html" => None,
        "" => Some(false),
        "gzip" => Some(true),
        _ => None,
    }
}

fn holds_link(element: &[u8], attribute: &[u8]) -> bool {
    let found = ATTRIBUTES.iter().find(|(name, _)| name.as_bytes() == attribute);
    found.is_some_and(|(_, elements)| elements.iter().any(|name| name.as_bytes() == element))
}

/// Buffers the whole page, or returns an equivalent body if it is too large.
async fn buffer_page(mut body: Body) -> Result<Result<Bytes, Body>, Error> {
    let mut page = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Error::Unreachable(error.into()))?;
        page.extend_from_slice(frame.data_ref().unwrap_or(&Bytes::new()));
        if page.len() > MAX_PAGE_BYTES {
            let head = stream::once(async { Ok(Bytes::from(page)) });
            return Ok(Err(Body::from_stream(head.chain(body.into_data_stream()))));
        }
    }
    Ok(Ok(page.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn front() -> LinkRewriter {
        let (backend, client_host) = ("10.0.0.7:80".to_owned(), Some("localhost:8001".to_owned()));
        LinkRewriter { path: "/pods/p/proxy".to_owned(), backend, client_host }
    }

    #[test]
    fn links_from_the_root_lead_through_the_proxy() {
        for (link, expected) in [
            ("/a?b=1#c", Some("/pods/p/proxy/a?b=1#c")),
            ("/", Some("/pods/p/proxy/")),
            ("http://10.0.0.7:80/a/", Some("/pods/p/proxy/a/")),
            ("//localhost:8001/a", Some("//localhost:8001/pods/p/proxy/a")),
            ("/login?next=http://a/b", Some("/pods/p/proxy/login?next=http://a/b")),
            ("http://10.0.0.7:80/pods/p/proxy/a", Some("/pods/p/proxy/a")),
            ("/pods/p/proxy/a", None),
            ("a/b", None),
            ("", None),
            ("https://example.com/a", None),
            ("mailto:a@example.com", None),
        ] {
            assert_eq!(front().rewrite_link(link).as_deref(), expected, "{link}");
        }
    }

    #[test]
    fn only_links_of_a_page_change() {
        let page = r#"<!DOCTYPE html><A class="/x" HREF="/a&amp;b">/a</A><img src=/i.png><p href="/p"><script>"<a href='/s'>"</script>"#;
        let rewritten = r#"<!DOCTYPE html><A class="/x" HREF="/pods/p/proxy/a&amp;b">/a</A><img src=/pods/p/proxy/i.png><p href="/p"><script>"<a href='/s'>"</script>"#;
        assert_eq!(front().rewrite_html(&Bytes::from_static(page.as_bytes())), rewritten);
    }

    #[test]
    fn gzipped_pages_are_rewritten_too() {
        let mut gzipped = GzEncoder::new(Vec::new(), Compression::fast());
        gzipped.write_all(br#"<a href="/a">"#).unwrap();
        let rewritten = front().rewrite_gzipped(&gzipped.finish().unwrap().into()).unwrap();
        let mut plain = String::new();
        GzDecoder::new(&rewritten[..]).read_to_string(&mut plain).unwrap();
        assert_eq!(plain, r#"<a href="/pods/p/proxy/a">"#);
    }
}
