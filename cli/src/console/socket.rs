//! Watches, logs and shells, each over a WebSocket: a browser allows six HTTP connections to a host, but hundreds of these.
//!
//! A page cannot see why a handshake failed. So it always succeeds, and the first message is a report as text:
//! `{"status": "403", "body": "..."}`. Data follows as binary messages, and another report if the response breaks off.

use futures_util::{SinkExt, StreamExt};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::guard::Rejection;
use super::relay::UNREACHABLE;
use crate::session::Session;
use crate::session::exec::STATUS;
use crate::session::forward::{Body, plain, websocket};

const MAX_ERROR_BYTES: usize = 1 << 20;

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// The kind of stream to request from the API server.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    Objects,
    Table,
    Exec,
}

/// Completes the handshake. A task then serves the socket until either side closes, and holds `permit`.
pub(super) fn accept(
    session: &Session,
    mut request: Request<Incoming>,
    mode: Mode,
    permit: OwnedSemaphorePermit,
) -> Result<Response<Body>, Rejection> {
    let headers = request.headers();
    let is_handshake = request.method() == Method::GET && headers.contains_key(header::UPGRADE);
    let key = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_handshake);
    let key = key.ok_or((StatusCode::BAD_REQUEST, "this route needs a WebSocket"))?;
    let mut response = plain(StatusCode::SWITCHING_PROTOCOLS, "");
    let accept = derive_accept_key(key.as_bytes()).parse().expect("base64 fits a header");
    response.headers_mut().extend([
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("windlass")),
        (header::SEC_WEBSOCKET_ACCEPT, accept),
    ]);
    let (upgrade, session) = (hyper::upgrade::on(&mut request), session.clone());
    let uri = request.uri().clone();
    tokio::spawn(async move {
        let _permit = permit;
        if let Ok(upgraded) = upgrade.await {
            let socket = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, None).await;
            // An error means that the browser has disconnected.
            let _ = serve(&session, uri, mode, socket).await;
        }
    });
    Ok(response)
}

async fn serve(session: &Session, uri: Uri, mode: Mode, mut socket: Socket) -> Result<(), Error> {
    let opened = tokio::select! {
        opened = Box::pin(open(session, uri, mode)) => opened,
        _ = socket.next() => return socket.flush().await,
    };
    match opened {
        Err(error) => report(&mut socket, UNREACHABLE, &error.to_string()).await?,
        Ok(response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
            report(&mut socket, "101", "").await?;
            if let Ok(upstream) = hyper::upgrade::on(response).await {
                let upstream =
                    WebSocketStream::from_raw_socket(TokioIo::new(upstream), Role::Client, None).await;
                Box::pin(bridge(&mut socket, upstream)).await?;
            }
        }
        Ok(response) if response.status().is_success() => {
            report(&mut socket, response.status().as_str(), "").await?;
            stream_body(response.into_body(), &mut socket).await?;
        }
        Ok(response) => {
            let (head, body) = response.into_parts();
            let body = Limited::new(body, MAX_ERROR_BYTES)
                .collect()
                .await
                .map(|all| all.to_bytes())
                .unwrap_or_default();
            report(&mut socket, head.status.as_str(), &String::from_utf8_lossy(&body)).await?;
        }
    }
    socket.close(None).await?;
    // Wait for the browser's close frame: closing the connection first would look like a failure.
    while socket.next().await.transpose()?.is_some() {}
    Ok(())
}

async fn open(session: &Session, uri: Uri, mode: Mode) -> Result<Response<Incoming>, client::Error> {
    let request = Request::get(uri);
    let request = match mode {
        Mode::Objects => request.header(header::ACCEPT, "application/json, */*"),
        Mode::Table => request.header(header::ACCEPT, "application/json;as=Table;v=v1;g=meta.k8s.io"),
        Mode::Exec => websocket(request, "v4.channel.k8s.io"),
    };
    let request = request.body(Full::default()).expect("the URI and the headers are valid");
    let rest = session.client.rest();
    if matches!(mode, Mode::Exec) { rest.upgrade(request).await } else { rest.send(request).await }
}

/// Streams a response body at the browser's pace, until it ends or the browser closes the socket.
async fn stream_body(mut body: Incoming, socket: &mut Socket) -> Result<(), Error> {
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            _ = socket.next() => return socket.flush().await,
        };
        match frame {
            Some(Ok(frame)) => socket.send(Message::Binary(frame.into_data().unwrap_or_default())).await?,
            Some(Err(error)) => {
                return report(socket, UNREACHABLE, &format!("the connection broke: {error}")).await;
            }
            None => return Ok(()),
        }
    }
}

/// Passes data both ways until one side ends. Control frames stay on their side: runtimes close a session
/// abruptly or twice, which a browser takes for a failure.
async fn bridge<S: AsyncRead + AsyncWrite + Unpin>(
    browser: &mut WebSocketStream<S>,
    upstream: WebSocketStream<S>,
) -> Result<(), Error> {
    let (mut to_browser, mut from_browser) = (&mut *browser).split();
    let (mut to_pod, mut from_pod) = upstream.split();
    let input = async {
        while let Some(Ok(message)) = from_browser.next().await {
            if message.is_binary() {
                // The output shows how the session ended.
                _ = to_pod.send(message).await;
            }
        }
    };
    let output = async {
        let mut has_status = false;
        while let Some(Ok(message)) = from_pod.next().await
            && !message.is_close()
        {
            if let Message::Binary(data) = &message {
                has_status |= matches!(data[..], [STATUS, _, ..]);
                to_browser.send(message).await?;
            }
        }
        Ok::<_, Error>(has_status)
    };

    let has_status = tokio::select! {
        () = input => return Ok(()),
        has_status = output => has_status?,
    };
    drop((to_browser, from_browser));
    if !has_status {
        report(browser, UNREACHABLE, "the connection to the container ended before the shell did").await?;
    }
    Ok(())
}

async fn report(
    socket: &mut WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    status: &str,
    body: &str,
) -> Result<(), Error> {
    socket.send(Message::text(json!({"status": status, "body": body}).to_string())).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_shell_that_ends_without_a_status_is_reported() {
        let connect = async || {
            let (client, server) = tokio::io::duplex(1 << 10);
            let client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            (client, WebSocketStream::from_raw_socket(server, Role::Server, None).await)
        };
        for (last, is_reported) in [(&b"\x01output"[..], true), (b"\x03{}", false)] {
            let (mut page, mut browser) = connect().await;
            let (upstream, mut pod) = connect().await;
            pod.send(Message::binary(last)).await.unwrap();
            drop(pod);

            bridge(&mut browser, upstream).await.unwrap();
            browser.close(None).await.unwrap();
            assert_eq!(page.next().await.unwrap().unwrap(), Message::binary(last));
            assert_eq!(page.next().await.unwrap().unwrap().is_text(), is_reported);
        }
    }
}
