//! The gRPC health checking protocol, small enough to be written by hand: one call with one text
//! field, answered with one number.

use std::time::Duration;

use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use super::http::joined;

/// `HealthCheckResponse.ServingStatus`.
const STATES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
/// A health response has seven bytes; a container must not fill our memory with more.
const RESPONSE_BYTES: usize = 10 << 10;

/// Asks whether a service is serving; the error is upstream's text.
pub(super) async fn check(host: &str, port: u16, service: &str, limit: Duration) -> Result<(), String> {
    let address = joined(host, port);
    let seconds = limit.as_secs();
    let deadline = tokio::time::Instant::now() + limit;
    let Ok(connected) = tokio::time::timeout_at(deadline, TcpStream::connect((host, port))).await else {
        return Err(format!(
            "timeout: failed to connect service {address:?} within {seconds}s: context deadline exceeded"
        ));
    };
    // Upstream's client keeps trying until its time is up.
    let refused = |_| {
        format!("timeout: failed to connect service {address:?} within {seconds}s: context deadline exceeded")
    };
    let stream = connected.map_err(refused)?;
    let answer = tokio::time::timeout_at(deadline, call(stream, &address, service)).await;
    let answer = answer.map_err(|_| format!("timeout: health rpc did not complete within {seconds}s"))?;
    let state = answer.map_err(|error| format!("error: health rpc probe failed: {error}"))?;
    match STATES.get(state) {
        Some(&"SERVING") => Ok(()),
        name => Err(format!("service unhealthy (responded with {:?})", name.unwrap_or(&"UNKNOWN"))),
    }
}

async fn call(stream: TcpStream, address: &str, service: &str) -> Result<usize, String> {
    let text = |error: hyper::Error| error.to_string();
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(text)?;
    let request = http::Request::post(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(USER_AGENT, "kube-probe/1.36")
        .body(Full::new(message(service)))
        .map_err(|error| error.to_string())?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(text)?;
        let headers = response.headers().clone();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES)
            .collect()
            .await
            .map_err(|error| error.to_string())?;
        let trailers = body.trailers().cloned().unwrap_or_default();
        let status = headers.get("grpc-status").or_else(|| trailers.get("grpc-status"));
        let code = status.and_then(|status| status.to_str().ok()).unwrap_or("2").to_owned();
        let words = headers.get("grpc-message").or_else(|| trailers.get("grpc-message"));
        let words = words.and_then(|words| words.to_str().ok()).unwrap_or_default().to_owned();
        if code == "0" {
            Ok(state(&body.to_bytes()))
        } else {
            let code = tonic::Code::from_bytes(code.as_bytes());
            Err(format!("rpc error: code = {code:?} desc = {words}"))
        }
    };
    tokio::pin!(exchange);
    tokio::pin!(connection);
    tokio::select! {
        answer = &mut exchange => answer,
        _ = &mut connection => exchange.await,
    }
}

/// A frame with `HealthCheckRequest { service }`.
fn message(service: &str) -> Bytes {
    let mut body = Vec::new();
    if !service.is_empty() {
        body.push(0x0a);
        let mut length = service.len();
        while length > 0x7f {
            body.push(u8::try_from(length & 0x7f).unwrap_or_default() | 0x80);
            length >>= 7;
        }
        body.push(u8::try_from(length).unwrap_or_default());
        body.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(body.len()).unwrap_or_default().to_be_bytes();
    [&[0][..], &length, &body].concat().into()
}

/// The state in a frame with `HealthCheckResponse`.
fn state(frame: &[u8]) -> usize {
    match frame.get(5..) {
        Some([0x08, state, ..]) => usize::from(*state),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_those_of_the_protocol() {
        assert_eq!(&message("db")[..], [0, 0, 0, 0, 4, 0x0a, 2, b'd', b'b']);
        assert_eq!(&message("")[..], [0, 0, 0, 0, 0]);
        assert_eq!([state(&[0, 0, 0, 0, 2, 8, 1]), state(&[0, 0, 0, 0, 0])], [1, 0]);
    }
}
