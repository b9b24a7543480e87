//! Port-forward over WebSocket (KEP-4006; upstream's `TunnelingHandler`): the client's binary messages carry the bytes
//! of a SPDY connection to the kubelet.

use axum::body::Body;
use axum::response::Response;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use process::Drain;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_util::io::ReaderStream;

use super::headers::{switch_to_websocket, tokens};
use super::tunnel::{self, Target};
use crate::error::Error;

/// A subprotocol is this, followed by the protocol inside SPDY.
const PREFIX: &str = "SPDY/3.1+";
const STREAM_PROTOCOL: &str = "x-stream-protocol-version";
const READ_BYTES: usize = 32 << 10;
/// Limits a client's message, and what waits to be sent to it. client-go sends at most 32 KiB at once.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// Whether the request is a WebSocket handshake that offers a tunnel.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    tokens(headers, header::UPGRADE).any(|name| name.eq_ignore_ascii_case("websocket"))
        && !offered(headers).is_empty()
}

/// Upgrades the target's connection to SPDY, and then the client's to a WebSocket. A rejection is passed on.
pub(crate) async fn proxy(
    drain: &Drain,
    mut request: Request<Body>,
    target: &Target,
) -> Result<Response, Error> {
    let headers = request.headers_mut();
    let key = headers.remove(header::SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| Error::BadRequest("the handshake has no Sec-WebSocket-Key".to_owned()))?;
    let protocols = offered(headers);
    for name in ["sec-websocket-protocol", "sec-websocket-version", STREAM_PROTOCOL] {
        headers.remove(name);
    }
    for protocol in protocols {
        headers.append(STREAM_PROTOCOL, protocol);
    }
    headers.insert(header::UPGRADE, HeaderValue::from_static("SPDY/3.1"));
    *request.method_mut() = Method::POST;
    let reply =
        tunnel::proxy_with(drain, request, target, |client, server| Box::pin(relay(client, server))).await?;
    if reply.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(reply);
    }
    let selected =
        reply.headers().get(STREAM_PROTOCOL).map(|name| [PREFIX.as_bytes(), name.as_bytes()].concat());
    Ok(switch_to_websocket(&key, selected.and_then(|name| name.try_into().ok())))
}

fn offered(headers: &HeaderMap) -> Vec<HeaderValue> {
    let names = tokens(headers, header::SEC_WEBSOCKET_PROTOCOL).filter(|name| name.ends_with(".k8s.io"));
    names.filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok()).collect()
}

/// Copies both ways until either side ends. A direction that is blocked does not hold up the other.
async fn relay(client: impl AsyncRead + AsyncWrite + Unpin, server: impl AsyncRead + AsyncWrite) {
    let limits = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .max_write_buffer_size(MAX_MESSAGE_BYTES)
        .max_message_size(Some(MAX_MESSAGE_BYTES))
        .max_frame_size(Some(MAX_MESSAGE_BYTES));
    let (mut to_client, mut from_client) =
        WebSocketStream::from_raw_socket(client, Role::Server, Some(limits)).await.split();
    let (from_server, mut to_server) = tokio::io::split(server);
    let inbound = async {
        loop {
            match from_client.next().await?.ok()? {
                Message::Binary(data) => {
                    to_server.write_all(&data).await.ok()?;
                    to_server.flush().await.ok()?;
                }
                Message::Text(_) => return Some(()),
                // The next read responds to a ping or a close.
                _ => {}
            }
        }
    };
    let outbound = async {
        let mut chunks = ReaderStream::with_capacity(from_server, READ_BYTES);
        let code = loop {
            match chunks.next().await {
                Some(Ok(data)) => to_client.send(Message::Binary(data)).await?,
                Some(Err(_)) => break CloseCode::Error,
                None => break CloseCode::Normal,
            }
        };
        to_client.send(Message::Close(Some(CloseFrame { code, reason: "".into() }))).await
    };
    tokio::select! {
        _ = inbound => {}
        _ = outbound => {}
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    #[tokio::test]
    async fn bytes_flow_back_while_the_kubelet_does_not_read() {
        let ((client, near), (far, mut kubelet)) = (duplex(64), duplex(64));
        let peers = async {
            let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            client.send(Message::binary(vec![7; 1000])).await.unwrap();
            kubelet.write_all(b"back").await.unwrap();
            assert_eq!(client.next().await.unwrap().unwrap(), Message::binary(&b"back"[..]));
            let mut received = [0; 1000];
            kubelet.read_exact(&mut received).await.unwrap();
            assert_eq!(received, [7; 1000]);
            drop(kubelet);
            let last = client.next().await.unwrap().unwrap();
            assert!(matches!(last, Message::Close(Some(frame)) if frame.code == CloseCode::Normal));
        };
        tokio::join!(relay(near, far), peers);
    }

    #[tokio::test]
    async fn a_broken_connection_to_the_kubelet_is_no_normal_close() {
        let (client, near) = duplex(64);
        let reset = futures_util::stream::iter([Err::<&[u8], _>(std::io::ErrorKind::ConnectionReset)]);
        relay(near, tokio::io::join(tokio_util::io::StreamReader::new(reset), tokio::io::sink())).await;

        let last = WebSocketStream::from_raw_socket(client, Role::Client, None).await.next().await;
        assert!(matches!(last, Some(Ok(Message::Close(Some(frame)))) if frame.code == CloseCode::Error));
    }
}
