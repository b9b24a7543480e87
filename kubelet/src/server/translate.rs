//! Serves the WebSocket protocol `v5.channel.k8s.io` (KEP-4006) over the runtime's SPDY.
//!
//! Only version 5 can close standard input, and containerd before 2.0 does not speak it. All runtimes speak SPDY.

use std::io::{Error, Result};
use std::time::Duration;

use client::spdy;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::BufReader;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role};

use super::idle::IdleTimeout;

const PROTOCOL: &str = "v5.channel.k8s.io";
/// The first byte of a message that closes the channel named by its second.
const CLOSE: u8 = 255;
/// How long a client may take to read the last output and close.
const LINGER: Duration = Duration::from_secs(30);

/// Which streams are wanted.
#[derive(Clone, Copy)]
pub(super) struct Streams {
    pub(super) stdin: bool,
    pub(super) stdout: bool,
    pub(super) stderr: bool,
    pub(super) tty: bool,
}

/// The response headers for a WebSocket client that prefers version 5; `None` for any other client.
pub(super) fn handshake(request: &HeaderMap) -> Option<HeaderMap> {
    let preferred = request.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?.split(',').next()?;
    let accept = derive_accept_key(request.get(header::SEC_WEBSOCKET_KEY)?.as_bytes()).parse().ok()?;
    (preferred.trim() == PROTOCOL).then(|| {
        HeaderMap::from_iter([
            (header::CONNECTION, HeaderValue::from_static("Upgrade")),
            (header::UPGRADE, HeaderValue::from_static("websocket")),
            (header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL)),
            (header::SEC_WEBSOCKET_ACCEPT, accept),
        ])
    })
}

/// The headers of the SPDY upgrade request to the runtime.
pub(super) fn runtime_headers() -> HeaderMap {
    HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::UPGRADE, HeaderValue::from_static(spdy::UPGRADE)),
        (HeaderName::from_static(spdy::PROTOCOL_HEADER), HeaderValue::from_static("v4.channel.k8s.io")),
    ])
}

/// Translates in both directions until either side ends, or the client's has been `idle` that long.
pub(super) async fn serve(
    client: OnUpgrade,
    runtime: OnUpgrade,
    streams: Streams,
    idle: Duration,
) -> Result<()> {
    let (client, runtime) = tokio::try_join!(client, runtime).map_err(Error::other)?;
    let socket =
        WebSocketStream::from_raw_socket(IdleTimeout::new(TokioIo::new(client), idle), Role::Server, None)
            .await;
    let (mut to_client, mut from_client) = socket.split();
    let (from_runtime, to_runtime) = tokio::io::split(TokioIo::new(runtime));
    let (mut from_runtime, mut to_runtime) = (BufReader::new(from_runtime), spdy::Writer::new(to_runtime));
    let Streams { stdin, stdout, stderr, tty } = streams;
    // The stream ID of each channel.
    let mut ids = Vec::new();
    for (name, is_wanted) in
        [("stdin", stdin), ("stdout", stdout), ("stderr", stderr), ("error", true), ("resize", tty)]
    {
        ids.push(if is_wanted { Some(to_runtime.open(&[("streamtype", name)]).await?) } else { None });
    }
    let id = |channel: &u8| ids.get(usize::from(*channel)).copied().flatten();
    let mut input = std::pin::pin!(async {
        while let Some(Ok(message)) = from_client.next().await {
            // A command may end without reading its input; its output must still arrive.
            let _ = match (&message, &message.clone().into_data()[..]) {
                (Message::Binary(_), [CLOSE, channel]) => match id(channel) {
                    Some(id) => to_runtime.close(id).await,
                    None => Ok(()),
                },
                (Message::Binary(_) | Message::Text(_), [channel, data @ ..]) => match id(channel) {
                    Some(id) => to_runtime.send(id, data).await,
                    None => Ok(()),
                },
                (Message::Ping(_), _) => to_runtime.ping().await,
                _ => Ok(()),
            };
        }
    });
    let output = async {
        // An empty message on the first output channel signals that the streams are ready.
        let first = (1..=3).find(|channel| id(channel).is_some());
        to_client.send(Message::binary(Vec::from_iter(first))).await.map_err(Error::other)?;
        while let Ok(Some(frame)) = spdy::read(&mut from_runtime).await {
            let channel = (1..=3).find(|channel| id(channel) == Some(frame.stream));
            if let Some(channel) = channel.filter(|_| !frame.data.is_empty()) {
                let message = Message::binary([&[channel], &frame.data[..]].concat());
                to_client.send(message).await.map_err(Error::other)?;
            }
        }
        let normal = CloseFrame { code: CloseCode::Normal, reason: "".into() };
        to_client.send(Message::Close(Some(normal))).await.map_err(Error::other)
    };
    tokio::select! {
        ended = output => {
            // Closing a socket with unread input would discard the output that is still under way.
            let _ = tokio::time::timeout(LINGER, input).await;
            ended
        }
        () = &mut input => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_that_prefer_version_5_are_translated() {
        let accept = |protocols: &'static str| {
            let request = HeaderMap::from_iter([
                (header::SEC_WEBSOCKET_KEY, HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ==")),
                (header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocols)),
            ]);
            handshake(&request).map(|headers| headers[header::SEC_WEBSOCKET_ACCEPT].clone())
        };
        // The example of RFC 6455.
        assert_eq!(accept("v5.channel.k8s.io, v4.channel.k8s.io").unwrap(), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(accept("v4.channel.k8s.io"), None);
    }
}
