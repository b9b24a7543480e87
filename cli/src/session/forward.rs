//! Passes a local client's request on to the API server under the user's credentials.

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;

use super::Session;

/// A request's body is held in memory, so that it can be sent again with renewed credentials.
const MAX_BODY_BYTES: usize = 64 << 20;
const HOP_BY_HOP: [&str; 7] = [
    "connection",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

pub(crate) type Body = UnsyncBoxBody<Bytes, hyper::Error>;

/// Builds a plain-text response.
pub(crate) fn plain(code: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    typed(code, text.into(), "text/plain; charset=utf-8")
}

pub(crate) fn typed(code: StatusCode, content: Bytes, media_type: &'static str) -> Response<Body> {
    let mut response = Response::new(Full::new(content).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Adds the headers of a WebSocket handshake.
pub(crate) fn websocket(request: http::request::Builder, protocols: &str) -> http::request::Builder {
    request
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, generate_key())
        .header(header::SEC_WEBSOCKET_PROTOCOL, protocols)
}

/// Forwards a request whose URI is a path of the API. The response streams; after an upgrade, a task joins the two
/// connections until one ends.
pub(crate) async fn forward(session: &Session, mut request: Request<Incoming>) -> Response<Body> {
    let client = hyper::upgrade::on(&mut request);
    let (head, body) = request.into_parts();
    let body = match Limited::new(body, MAX_BODY_BYTES).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) => {
            return failure(StatusCode::BAD_REQUEST, &format!("cannot read the request's body: {error}"));
        }
    };
    let mut onward = Request::new(Full::new(body));
    (*onward.method_mut(), *onward.uri_mut(), *onward.headers_mut()) = (head.method, head.uri, head.headers);
    let headers = onward.headers_mut();
    let upgrade = headers.get(header::UPGRADE).cloned();
    drop_hop_by_hop(headers);
    for name in [header::HOST, header::AUTHORIZATION, header::COOKIE, header::EXPECT] {
        headers.remove(name);
    }
    if let Some(protocol) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, protocol);
    }
    let mut response = match session.client.rest().send(onward).await {
        Ok(response) => response,
        Err(error) => return failure(StatusCode::BAD_GATEWAY, &error.to_string()),
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let server = hyper::upgrade::on(&mut response);
        tokio::spawn(async move {
            if let Ok((client, server)) = tokio::try_join!(client, server) {
                // The client sees a failure as the end of its connection.
                let _ =
                    tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
            }
        });
    } else {
        drop_hop_by_hop(response.headers_mut());
    }
    response.map(BodyExt::boxed_unsync)
}

fn drop_hop_by_hop(headers: &mut HeaderMap) {
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
}

fn failure(code: StatusCode, message: &str) -> Response<Body> {
    let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code.as_u16(), "message": message});
    typed(code, status.to_string().into(), "application/json")
}
