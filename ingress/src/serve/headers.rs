//! Headers that concern one connection or the framing of a message (RFC 9110, section 7.6.1), and the host.

use std::borrow::Cow;

use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, EXPECT, HOST, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Version};

use super::failure::Failure;

/// The length of the longest DNS name with a trailing dot and a port.
const MAX_AUTHORITY: usize = 260;

/// Removes what must not be forwarded from a request, and returns the protocol that it asks to upgrade to.
pub(super) fn clean_request(request: &mut Parts) -> Result<Option<HeaderValue>, Failure> {
    let headers = &mut request.headers;
    if request.version == Version::HTTP_2 {
        join_cookies(headers);
    }
    if !headers.keys().any(|name| is_hop_by_hop(name) || name == EXPECT) {
        return Ok(None);
    }
    if has_unknown_coding(headers) {
        return Err(Failure::UnsupportedEncoding);
    }
    let has = |name, token: &[u8]| tokens(headers, name).any(|found| found.eq_ignore_ascii_case(token));
    let (te, connection) = (TE, CONNECTION);
    let takes_trailers = has(&te, b"trailers");
    let may_upgrade = request.version == Version::HTTP_11 && has(&connection, b"upgrade");
    let upgrade = headers.get(UPGRADE).filter(|protocol| may_upgrade && is_opaque(protocol)).cloned();
    remove_hop_by_hop(headers);
    // hyper sends the 100 when the body is first read.
    headers.remove(EXPECT);
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    Ok(upgrade)
}

/// Whether the body has a transfer coding that hyper does not undo.
pub(super) fn has_unknown_coding(headers: &HeaderMap) -> bool {
    let is_known =
        |coding: &[u8]| [&b"chunked"[..], b"identity"].iter().any(|known| coding.eq_ignore_ascii_case(known));
    !tokens(headers, &TRANSFER_ENCODING).all(is_known)
}

/// Removes the headers of one connection, and those that `Connection` names.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let mut to_remove: Vec<_> = headers.keys().filter(|name| is_hop_by_hop(name)).cloned().collect();
    if to_remove.is_empty() {
        return;
    }
    let named = tokens(headers, &CONNECTION).filter(|token| !token.eq_ignore_ascii_case(b"keep-alive"));
    to_remove
        .extend(named.filter_map(|token| HeaderName::from_bytes(token).ok()).filter(|name| name != HOST));
    if to_remove.contains(&TRANSFER_ENCODING) {
        to_remove.push(CONTENT_LENGTH);
    }
    for name in to_remove {
        headers.remove(name);
    }
}

/// Requests or confirms an upgrade to `protocol`.
pub(super) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// The request's host and port, which becomes its only Host header. HTTP/1.0 may have none.
pub(super) fn normalize_host(request: &mut Parts) -> Result<Option<HeaderValue>, Failure> {
    if let Some(authority) = request.uri.authority() {
        let host = HeaderValue::from_str(authority.as_str()).map_err(|_| Failure::InvalidHost)?;
        request.headers.insert(HOST, host.clone());
        return Ok(Some(host));
    }
    let mut hosts = request.headers.get_all(HOST).into_iter();
    match (hosts.next(), hosts.next()) {
        (Some(host), None) => Ok(Some(host.clone())),
        (None, _) if request.version == Version::HTTP_10 => Ok(None),
        _ => Err(Failure::InvalidHost),
    }
}

/// The name in a Host header as routes have it: in lower case, without a port or trailing dot.
pub(super) fn host_name(authority: &HeaderValue) -> Result<Cow<'_, str>, Failure> {
    let text =
        authority.to_str().ok().filter(|text| text.len() <= MAX_AUTHORITY).ok_or(Failure::InvalidHost)?;
    let name = match text.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => text,
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_label = |label: &[u8]| {
        !label.is_empty()
            && label.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    let is_valid = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => name.as_bytes().split(|byte| *byte == b'.').all(is_label),
    };
    if !is_valid {
        return Err(Failure::InvalidHost);
    }
    let has_capitals = name.bytes().any(|byte| byte.is_ascii_uppercase());
    Ok(if has_capitals { Cow::Owned(name.to_ascii_lowercase()) } else { Cow::Borrowed(name) })
}

/// Whether the request is native gRPC, which gRPC-Web is not.
pub(super) fn is_grpc(request: &Parts) -> bool {
    let subtype = || request.headers.get(CONTENT_TYPE)?.as_bytes().strip_prefix(b"application/grpc");
    request.version == Version::HTTP_2 && matches!(subtype(), Some([] | [b'+' | b';', ..]))
}

/// The items of a comma-separated header.
pub(super) fn tokens<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
    let items =
        headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    items.map(<[u8]>::trim_ascii).filter(|item| !item.is_empty())
}

fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "http2-settings"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// Whether this is one protocol, and not one that carries HTTP: such a tunnel would bypass every rule.
fn is_opaque(protocol: &HeaderValue) -> bool {
    let name = protocol.as_bytes().to_ascii_lowercase();
    let is_token = name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"/.-_+".contains(byte));
    is_token && !["h2", "http", "tls"].iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// HTTP/2 may split the Cookie header, HTTP/1.1 may not (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).into_iter().nth(1).is_some() {
        let parts: Vec<_> = headers.get_all(COOKIE).into_iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&parts.join(&b"; "[..])) {
            headers.insert(COOKIE, joined);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names() {
        for (header, expected) in [
            ("a.example", Some("a.example")),
            ("A.Example.:8443", Some("a.example")),
            ("10.0.0.1:", Some("10.0.0.1")),
            ("[::1]", Some("[::1]")),
            ("[::1]:80", Some("[::1]")),
            ("", None),
            ("a..example", None),
            ("a.example:http", None),
            ("user@a.example", None),
            ("a.example/path", None),
            ("a\";for=1", None),
        ] {
            assert_eq!(host_name(&HeaderValue::from_static(header)).ok().as_deref(), expected, "{header}");
        }
    }

    #[test]
    fn no_upgrade_carries_http() {
        for (protocol, expected) in [
            ("websocket", true),
            ("SPDY/3.1", true),
            ("H2C", false),
            ("HTTP/2.0", false),
            ("websocket, h2c", false),
        ] {
            assert_eq!(is_opaque(&HeaderValue::from_static(protocol)), expected, "{protocol}");
        }
    }
}
