//! WebSockets for watches and logs, and the bearer token subprotocol of browsers, which cannot set headers.

use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::{Buf, Bytes};
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderValue, Request, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use process::{Drain, contained};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::protobuf::WATCH_MEDIA_TYPE;
use crate::egress::headers::{switch_to_websocket, tokens};
use crate::offload;
use crate::request::RequestInfo;

/// The prefix of the subprotocol that carries a base64url bearer token.
const BEARER: &str = "base64url.bearer.authorization.k8s.io.";

/// Bytes of the longest message that a client may send.
const MAX_CLIENT_MESSAGE_BYTES: usize = 4 << 10;
/// Bytes of an incomplete watch event at which the WebSocket is closed.
const MAX_PARTIAL_EVENT_BYTES: usize = 16 << 20;
/// How long a client may take to read the end of a log from the socket buffers.
const LOG_LINGER: Duration = Duration::from_secs(600);

/// A request to stream the response over a WebSocket.
pub(super) struct WebSocketUpgrade {
    upgrade: OnUpgrade,
    key: HeaderValue,
    /// The selected subprotocol. A browser requires one if it offered any.
    protocol: Option<HeaderValue>,
    form: Form,
}

/// The encoding of WebSocket messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// One watch event, as a line of JSON.
    JsonEvent,
    /// One watch event, without its length prefix.
    ProtobufEvent,
    Binary,
    Base64,
}

impl Form {
    /// Takes the next message off a chunk of the body. The chunks of an aggregated server's watch end anywhere, so
    /// `partial` carries an incomplete event to the next call.
    fn take_message(self, partial: &mut Vec<u8>, chunk: &mut Bytes) -> Option<(Data, Bytes)> {
        let Some(end) = self.message_end(partial, chunk) else {
            partial.extend_from_slice(&std::mem::take(chunk));
            return None;
        };
        let mut message = chunk.split_to(end);
        if !partial.is_empty() {
            partial.extend_from_slice(&message);
            message = std::mem::take(partial).into();
        }
        Some(match self {
            Self::JsonEvent => (Data::Text, super::lossy_utf8(message)),
            Self::ProtobufEvent => (Data::Binary, message.slice(size_of::<u32>()..)),
            Self::Binary => (Data::Binary, message),
            Self::Base64 => (Data::Text, STANDARD.encode(message).into()),
        })
    }

    /// Where in `chunk` the message ends that begins with `partial`.
    fn message_end(self, partial: &[u8], chunk: &[u8]) -> Option<usize> {
        match self {
            Self::JsonEvent => chunk.iter().position(|byte| *byte == b'\n').map(|at| at + 1),
            Self::ProtobufEvent => {
                let mut event = Buf::chain(partial, chunk);
                let length = event.try_get_u32().ok()? as usize;
                event.remaining().checked_sub(length).map(|after| chunk.len() - after)
            }
            Self::Binary | Self::Base64 => (!chunk.is_empty()).then_some(chunk.len()),
        }
    }
}

/// Moves a bearer token from the subprotocols to the `Authorization` header. False if it is malformed: the request must
/// then fail rather than run as another user.
pub(super) fn take_token(headers: &mut HeaderMap) -> bool {
    let offered: Vec<_> = protocols(headers).map(str::to_owned).collect();
    let (tokens, others): (Vec<_>, Vec<_>) = offered.iter().partition(|name| name.starts_with(BEARER));
    let ([token], false) = (&tokens[..], others.is_empty()) else {
        // The handshake needs another subprotocol to select.
        return tokens.is_empty();
    };
    let token = URL_SAFE_NO_PAD.decode(&token[BEARER.len()..]).unwrap_or_default();
    let value = HeaderValue::from_bytes(&[b"Bearer ", &token[..]].concat());
    let rest = HeaderValue::from_str(&others.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(", "));
    let (Ok(value), Ok(rest)) = (value, rest) else { return false };
    headers.insert(header::SEC_WEBSOCKET_PROTOCOL, rest);
    headers.entry(header::AUTHORIZATION).or_insert(value);
    true
}

fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    tokens(headers, header::SEC_WEBSOCKET_PROTOCOL)
}

impl WebSocketUpgrade {
    /// Accepts an upgrade for a watch or a log. Other WebSockets are proxied to their backend.
    pub(super) fn requested(request: &mut Request<Body>, route: &RequestInfo) -> Option<Self> {
        let headers = request.headers();
        let is_socket = headers
            .get(header::UPGRADE)
            .is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let is_log = route.access.resource == "pods" && route.access.subresource == "log";
        let key = headers
            .get(header::SEC_WEBSOCKET_KEY)
            .filter(|_| is_socket && (is_log || route.is_watch))?
            .clone();
        let known = |name: &&str| route.is_watch || matches!(*name, "binary.k8s.io" | "base64.binary.k8s.io");
        let protocol = protocols(headers).find(known);
        let form = match protocol {
            _ if route.is_watch => Form::JsonEvent,
            Some("base64.binary.k8s.io") => Form::Base64,
            _ => Form::Binary,
        };
        let protocol = protocol.and_then(|name| HeaderValue::from_str(name).ok());
        let upgrade = hyper::upgrade::on(&mut *request);
        for name in [header::UPGRADE, header::CONNECTION, header::SEC_WEBSOCKET_KEY] {
            request.headers_mut().remove(name);
        }
        Some(Self { upgrade, key, protocol, form })
    }

    /// Sends the body of a response as messages.
    pub(super) fn upgrade(self, drain: &Drain, reply: Response) -> Response {
        let switch = switch_to_websocket(&self.key, self.protocol);
        let is_protobuf =
            reply.headers().get(header::CONTENT_TYPE).is_some_and(|media| media == WATCH_MEDIA_TYPE);
        let form = if is_protobuf { Form::ProtobufEvent } else { self.form };
        let (body, tenant) = (offload::keep_metered(reply.into_body()), offload::tenant());
        drain.spawn_until_drain("WebSocket", async move {
            let Ok(connection) = self.upgrade.await else { return };
            let _ = contained(send(TokioIo::new(connection), form, body, tenant)).await;
        });
        switch
    }
}

async fn send(connection: impl AsyncRead + AsyncWrite + Unpin, form: Form, body: Body, tenant: u64) {
    // Clients send nothing but control frames.
    let limits = WebSocketConfig::default()
        .max_message_size(Some(MAX_CLIENT_MESSAGE_BYTES))
        .max_frame_size(Some(MAX_CLIENT_MESSAGE_BYTES));
    let mut socket = WebSocketStream::from_raw_socket(connection, Role::Server, Some(limits)).await;
    let (mut chunks, mut partial) = (body.into_data_stream(), Vec::new());
    let mut failure = None;
    while partial.len() < MAX_PARTIAL_EVENT_BYTES {
        let chunk = tokio::select! {
            chunk = chunks.next() => chunk,
            // Client messages are ignored, except for a close.
            message = socket.next() => match message {
                Some(Ok(message)) if !message.is_close() => continue,
                _ => break,
            },
        };
        let Some(chunk) = chunk else { break };
        let Ok(chunk) = chunk else {
            failure = Some(CloseFrame { code: CloseCode::Error, reason: "the response broke off".into() });
            break;
        };
        // Bypasses the library's write buffer, which would copy the message and keep that capacity.
        let write = async {
            socket.flush().await.ok()?;
            let mut rest = chunk.clone();
            while let Some((kind, payload)) = form.take_message(&mut partial, &mut rest) {
                let mut head = Vec::new();
                let header = FrameHeader { opcode: OpCode::Data(kind), ..FrameHeader::default() };
                header.format(payload.len() as u64, &mut head).ok()?;
                socket.get_mut().write_all_buf(&mut Buf::chain(&head[..], &payload[..])).await.ok()?;
            }
            socket.get_mut().flush().await.ok()
        };
        if offload::unless_cut_off(tenant, &chunk, write).await.flatten().is_none() {
            return;
        }
    }
    let _ = socket.close(failure).await;

    // A ping that reached a closed socket would discard the lines that are still under way. A watch is resumed.
    if matches!(form, Form::Binary | Form::Base64) {
        let closed = async {
            // Some clients wait for the end of the connection.
            let _ = socket.get_mut().shutdown().await;
            while let Some(Ok(_)) = socket.next().await {}
        };
        let _ = tokio::time::timeout(LOG_LINGER, closed).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::Message;

    use super::*;

    fn offered(names: &str) -> HeaderMap {
        [(header::SEC_WEBSOCKET_PROTOCOL, names.parse().unwrap())].into_iter().collect()
    }

    #[test]
    fn a_token_may_come_as_a_protocol() {
        let mut headers = offered("base64url.bearer.authorization.k8s.io.c2VjcmV0, binary.k8s.io");
        assert!(take_token(&mut headers));
        assert_eq!(headers[header::AUTHORIZATION], "Bearer secret");
        assert_eq!(headers[header::SEC_WEBSOCKET_PROTOCOL], "binary.k8s.io");
        let twice = "base64url.bearer.authorization.k8s.io.YQ, base64url.bearer.authorization.k8s.io.YQ, x";
        for (names, is_good) in [
            ("binary.k8s.io", true),
            ("base64url.bearer.authorization.k8s.io.c2VjcmV0", false),
            (twice, false),
        ] {
            let mut headers = offered(names);
            assert_eq!(take_token(&mut headers), is_good, "{names}");
            assert!(!headers.contains_key(header::AUTHORIZATION), "{names}");
        }
    }

    #[tokio::test]
    async fn each_watch_event_is_one_message_wherever_chunks_end() {
        let cases = [
            (Form::JsonEvent, &b"{}\n[]\n"[..], [&b"{}\n"[..], b"[]\n"]),
            (Form::ProtobufEvent, &b"\0\0\0\x02\n\xff\0\0\0\x01a"[..], [&b"\n\xff"[..], b"a"]),
        ];
        for ((form, body, events), size) in (1..12).flat_map(|size| cases.map(|case| (case, size))) {
            let chunks = futures_util::stream::iter(body.chunks(size).map(std::io::Result::Ok));
            let (server, client) = tokio::io::duplex(1 << 10);
            send(server, form, Body::from_stream(chunks), 1).await;
            let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            for event in events {
                let message = client.next().await.unwrap().unwrap();
                assert_eq!(message.is_binary(), form == Form::ProtobufEvent);
                assert_eq!(message.into_data(), event);
            }
        }
    }

    #[tokio::test]
    async fn an_event_without_end_closes_the_socket() {
        let chunks = futures_util::stream::repeat_with(|| std::io::Result::Ok(vec![0xff_u8; 1 << 20]));
        let (server, client) = tokio::io::duplex(1 << 10);
        send(server, Form::ProtobufEvent, Body::from_stream(chunks), 1).await;
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        assert!(client.next().await.unwrap().unwrap().is_close());
    }

    #[tokio::test]
    async fn the_oldest_unread_message_is_cut_off() {
        let message = Bytes::from(vec![0; 32 << 20]);
        let open = |_| {
            let (server, client) = tokio::io::duplex(1 << 20);
            let mut sending = Box::pin(send(server, Form::Binary, message.clone().into(), 7));
            assert!(futures_util::FutureExt::now_or_never(&mut sending).is_none());
            (sending, client)
        };
        // Eight of them fill the tenant's 256 MiB.
        let [(oldest, _unread), (next, client), _rest @ ..] = [(); 9].map(open);
        oldest.await;
        let limits = WebSocketConfig::default().max_frame_size(None);
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, Some(limits)).await;
        let ((), received) = tokio::join!(next, async move { client.next().await });
        let received = received.unwrap().unwrap();
        assert!(received.is_binary() && received.into_data() == message);
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_reader_gets_the_log_and_learns_whether_it_broke_off() {
        for (end, expected) in
            [(None, None), (Some(Err(std::io::Error::other("reset"))), Some(CloseCode::Error))]
        {
            let chunks = futures_util::stream::iter([Ok("line")].into_iter().chain(end));
            let (server, client) = tokio::io::duplex(1 << 10);
            let read = async {
                let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
                tokio::time::sleep(Duration::from_secs(100)).await;
                client.send(Message::Ping(Bytes::new())).await.unwrap();
                assert_eq!(client.next().await.unwrap().unwrap().into_data(), "line");
                let Some(Ok(Message::Close(frame))) = client.next().await else { panic!("no close frame") };
                assert_eq!(frame.map(|frame| frame.code), expected);

                let end = tokio::io::AsyncReadExt::read_u8(client.get_mut());
                assert!(tokio::time::timeout(Duration::from_secs(1), end).await.unwrap().is_err());
            };
            tokio::join!(send(server, Form::Binary, Body::from_stream(chunks), 1), read);
        }
    }
}
