//! The headers of proxied requests, responses and upgrades (RFC 9110, section 7.6; Go's `httputil.ReverseProxy`).

use axum::body::Body;
use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use process::server::Peer;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// `Transfer-Encoding` and `Trailer` are not among them: hyper frames the next hop's body by those.
const HOP_BY_HOP: [&str; 7] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "upgrade",
];
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Turns a client's headers into those for a backend. To be called before this server adds its own, which the client
/// could otherwise remove by naming them in `Connection`.
pub(crate) fn prepare_request(request: &mut Request<Body>) {
    let client = request.extensions().get::<Peer>().map(|peer| peer.address.ip().to_canonical().to_string());
    let headers = request.headers_mut();
    let upgrades = tokens(headers, header::CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let upgrade = headers.get(header::UPGRADE).filter(|_| upgrades).cloned();
    let takes_trailers = tokens(headers, header::TE).any(|token| token.eq_ignore_ascii_case("trailers"));
    remove_hop_by_hop(headers);
    if let Some(protocol) = upgrade {
        set_upgrade(headers, protocol);
    }
    if takes_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    let impersonation: Vec<_> =
        headers.keys().filter(|name| name.as_str().starts_with("impersonate-")).cloned().collect();
    impersonation.iter().for_each(|name| drop(headers.remove(name)));
    if let Some(Ok(client)) = client.map(HeaderValue::try_from) {
        headers.append(FORWARDED_FOR, client);
    }
    join(headers, FORWARDED_FOR, b", ");
    // HTTP/2 may split this header, but HTTP/1.1 may not (RFC 9113, section 8.2.3).
    join(headers, header::COOKIE, b"; ");
}

/// Removes the headers that describe one connection.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<_> = tokens(headers, header::CONNECTION).map(str::to_owned).collect();
    for name in named.iter().map(String::as_str).chain(HOP_BY_HOP) {
        headers.remove(name);
    }
}

/// The comma-separated elements of all lines of a header.
pub(crate) fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter();
    lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(',')).map(str::trim)
}

/// The first value of a header; empty if there is none, or if it is not ASCII.
pub(crate) fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The response that completes a WebSocket handshake whose `Sec-WebSocket-Key` is `key`.
pub(crate) fn switch_to_websocket(key: &HeaderValue, protocol: Option<HeaderValue>) -> Response {
    let mut switch = Response::new(Body::empty());
    *switch.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = switch.headers_mut();
    set_upgrade(headers, HeaderValue::from_static("websocket"));
    let accept = derive_accept_key(key.as_bytes()).try_into().expect("base64 is a valid header value");
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    headers.extend(protocol.map(|protocol| (header::SEC_WEBSOCKET_PROTOCOL, protocol)));
    switch
}

fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    let lines: Vec<_> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
    if lines.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&lines.join(separator))
    {
        headers.insert(name, joined);
    }
}
