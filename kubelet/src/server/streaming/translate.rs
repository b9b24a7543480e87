//! Serves the WebSocket protocol `v5.channel.k8s.io` (KEP-4006) over the runtime's SPDY.
//!
//! Only version 5 can close standard input, and containerd before 2.0 does not speak it. All runtimes speak SPDY.

use std::io::{Error, Result};

use client::spdy;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role};

const PROTOCOL: &str = "v5.channel.k8s.io";
/// The first byte of a message that closes the channel named by its second.
const CLOSE: u8 = 255;
/// The channel of the command's status.
const STATUS: u8 = 3;
/// The output between two unsolicited pongs. client-go gives up after 61 s without reading a pong, and for a slow reader
/// the response to its ping waits behind megabytes of output.
const PONG_INTERVAL_BYTES: usize = 16 << 10;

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

/// Translates in both directions until the client closes its connection.
pub(super) async fn serve(
    client: impl AsyncRead + AsyncWrite + Unpin,
    runtime: impl AsyncRead + AsyncWrite,
    streams: Streams,
) -> Result<()> {
    let socket = WebSocketStream::from_raw_socket(client, Role::Server, None).await;
    let (mut to_client, mut from_client) = socket.split();
    let (from_runtime, to_runtime) = tokio::io::split(runtime);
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

    let input = async {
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
    };

    let output = async {
        // An empty message on the first output channel signals that the streams are ready.
        let first = (1..=3).find(|channel| id(channel).is_some());
        to_client.send(Message::binary(Vec::from_iter(first))).await.map_err(Error::other)?;

        let mut has_status = false;
        let mut since_pong = 0;
        while let Ok(Some(frame)) = spdy::read(&mut from_runtime).await {
            let channel = (1..=3).find(|channel| id(channel) == Some(frame.stream));
            let Some(channel) = channel.filter(|_| !frame.data.is_empty()) else { continue };
            has_status |= channel == STATUS;
            let message = Message::binary([&[channel], &frame.data[..]].concat());
            to_client.feed(message).await.map_err(Error::other)?;

            // The pong comes second: Python's client before version 37 reads one frame of a TLS record, and then waits.
            since_pong += frame.data.len();
            if since_pong >= PONG_INTERVAL_BYTES {
                since_pong = 0;
                // A `Message::Pong` would replace the pending response to a ping.
                to_client.feed(Message::Frame(Frame::pong(Vec::new()))).await.map_err(Error::other)?;
            }
            to_client.flush().await.map_err(Error::other)?;
        }

        // client-go takes a normal close without a status for success.
        if !has_status {
            to_client.send(broken_status()).await.map_err(Error::other)?;
        }
        let normal = CloseFrame { code: CloseCode::Normal, reason: "".into() };
        to_client.send(Message::Close(Some(normal))).await.map_err(Error::other)
    };

    tokio::select! {
        ended = output => ended?,
        () = input => return Ok(()),
    }

    // Python's client may find the close frame only at the end of the connection. The other direction stays open: a
    // ping that reached a closed socket would discard the output that is still under way.
    let mut socket = to_client.reunite(from_client).expect("both are halves of one socket");
    socket.get_mut().shutdown().await?;
    while let Some(Ok(_)) = socket.next().await {}
    Ok(())
}

fn broken_status() -> Message {
    let message =
        "the connection to the container runtime ended without an exit status; the output may be incomplete";
    let status = json!({"metadata": {}, "status": "Failure", "reason": "ServiceUnavailable", "code": 503, "message": message});
    Message::binary([&[STATUS], status.to_string().as_bytes()].concat())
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

    /// What a client reads that pings for ten minutes first. In `frames`, stdout is stream 1 and the status stream 3.
    async fn read_late(frames: &[u8]) -> Vec<Message> {
        let (client, server) = tokio::io::duplex(1 << 20);
        let streams = Streams { stdin: false, stdout: true, stderr: false, tty: false };
        let read = async {
            let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            for _ in 0..120 {
                tokio::time::sleep(std::time::Duration::from_secs(5)).await;
                client.send(Message::Ping("ping".into())).await.unwrap();
            }
            client.map(|message| message.unwrap()).collect().await
        };
        tokio::join!(serve(server, tokio::io::join(frames, tokio::io::sink()), streams), read).1
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_ends_anywhere_before_the_status_is_a_failure() {
        let frames = b"\0\0\0\x01\0\0\0\x02hi\0\0\0\x03\0\0\0\x14{\"status\":\"Success\"}";
        for length in 0..=frames.len() {
            let messages = read_late(&frames[..length]).await.into_iter().filter(Message::is_binary);
            let statuses = messages.map(Message::into_data).filter(|data| data[0] == STATUS);
            let text = Vec::from_iter(statuses.flat_map(|data| data.slice(1..)));
            let status: serde_json::Value = serde_json::from_slice(&text).unwrap();
            assert_eq!(status["status"], if length == frames.len() { "Success" } else { "Failure" });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_ends_for_a_client_that_sends_no_close_frame() {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let streams = Streams { stdin: false, stdout: true, stderr: false, tty: false };
        let read = async move { tokio::io::copy(&mut client, &mut tokio::io::sink()).await };

        let read = tokio::time::timeout(std::time::Duration::from_secs(1), read);
        let runtime = tokio::io::join(tokio::io::empty(), tokio::io::sink());
        let (served, read) = tokio::join!(serve(server, runtime, streams), read);
        served.unwrap();
        assert!(read.unwrap().unwrap() > 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_finds_pongs_throughout_the_output() {
        let mut frames = Vec::new();
        spdy::Writer::new(&mut frames).send(1, &vec![7; 512 << 10]).await.unwrap();

        let messages = read_late(&frames).await;
        let stretches = Vec::from_iter(
            messages.split(Message::is_pong).map(|run| run.iter().map(Message::len).sum::<usize>()),
        );
        assert!(stretches.iter().sum::<usize>() > 512 << 10);
        assert!(stretches.iter().all(|bytes| *bytes < 65 << 10), "{stretches:?}");
    }
}
