//! Each limit ends what it is meant for.

use std::time::Duration;

use http::Request;
use tokio::io::AsyncWriteExt;
use windlass_ingress::table::{Protocol, Rule, Timeouts};

use crate::peers::{Backend, Identity, OK, Wire, call, certificates, echo, get, post, status};
use crate::protocols::{SWITCHING, UPGRADE};
use crate::proxy::{Proxy, SHORT, eventually, routes, rule, with_timeout};

const ENDLESS: &str = "HTTP/1.1 200 OK\r\n\r\n";

fn plain() -> Request<()> {
    Request::get("http://a.test/").body(()).unwrap()
}

#[tokio::test]
async fn headers_are_limited_in_size_and_number() {
    let proxy = Proxy::with(|options| (options.max_header_bytes, options.max_headers) = (2048, 10));
    let address = proxy.forward(&[echo("web").await]);
    let mut http2 = Wire::connect(address).await.http2().await;
    for (count, size, expected) in [(9, 1, 200), (11, 1, 431), (1, 1500, 200), (1, 2100, 431)] {
        let value = "v".repeat(size);
        let lines = format!("x-a: {value}\r\n").repeat(count);
        let response = call(address, &format!("GET / HTTP/1.1\r\nhost: a.test\r\n{lines}\r\n")).await;
        assert_eq!(status(&response), expected, "{count} of {size} bytes");
        let mut request = plain();
        for _ in 0..count {
            request.headers_mut().append("x-a", value.parse().unwrap());
        }
        let (response, _) = http2.send_request(request, true).unwrap();
        assert_eq!(
            with_timeout(response).await.unwrap().status(),
            expected,
            "HTTP/2: {count} of {size} bytes"
        );
    }
}

#[tokio::test]
async fn a_handshake_must_finish() {
    let proxy = Proxy::with(|options| options.handshake_timeout = SHORT);
    let address = proxy.listen(routes([]), certificates(&[("a.test", &Identity::new("a.test"))]));
    assert_eq!(Wire::open(address, "\x16\x03").await.rest().await, "");
    proxy.wait_for_metric("tls_handshake_errors_total 1").await;
}

#[tokio::test]
async fn headers_must_finish_however_they_trickle() {
    let proxy = Proxy::with(|options| options.header_timeout = SHORT);
    let address = proxy.forward(&[]);
    assert_eq!(Wire::connect(address).await.rest().await, "");
    let mut client = Wire::connect(address).await;
    with_timeout(async {
        while client.0.write_all(b"G").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn idle_connections_are_closed_and_busy_ones_are_not() {
    let (proxy, backend) = (Proxy::with(|options| options.idle_timeout = SHORT), Backend::new().await);
    let address = proxy.forward(&[backend.address]);
    let mut busy = Wire::open(address, &get("/")).await;
    let mut server = backend.accept_request().await;
    // Opened later, so by its end the timeout has passed for the other too.
    let (_sender, idle) = h2::client::handshake(Wire::connect(address).await.0).await.unwrap();
    let _ = with_timeout(idle).await;
    server.send(OK).await;
    assert_eq!(status(&busy.rest().await), 200);
}

#[tokio::test]
async fn a_body_must_keep_coming() {
    let proxy = Proxy::with(|options| options.body_timeout = SHORT);
    let response = call(proxy.forward(&[echo("web").await]), post("order").trim_end_matches("er")).await;
    assert_eq!(status(&response), 408);
}

#[tokio::test]
async fn a_client_that_stops_reading_frees_its_backend() {
    let (proxy, backend) = (Proxy::with(|options| options.send_timeout = SHORT), Backend::new().await);
    let address = proxy.forward(&[backend.address]);
    let _http1 = Wire::open(address, &get("/")).await;
    let mut server = backend.accept_request().await;
    server.send(ENDLESS).await;
    server.fill().await;

    let mut http2 = Wire::connect(address).await.http2().await;
    let _stream = http2.send_request(plain(), true).unwrap();
    let mut server = backend.accept_request().await;
    server.send(ENDLESS).await;
    server.fill().await;
    // Only the stream is gone.
    let _stream = http2.send_request(plain(), true).unwrap();
    backend.accept_request().await;
}

#[tokio::test]
async fn a_client_that_leaves_frees_its_backend() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let client = Wire::open(proxy.forward(&[backend.address]), &get("/")).await;
    let mut server = backend.accept_request().await;
    drop(client);
    assert_eq!(server.rest().await, "");
    proxy.wait_for_metric("connections 0").await;
}

#[tokio::test]
async fn backend_and_route_timeouts_give_504() {
    let backend = Backend::new().await;
    let proxy = Proxy::with(|options| options.backend_timeout = SHORT);
    let timed = |timeouts| Rule { timeouts, ..rule(Protocol::Http1, &[backend.address]) };
    let off = Timeouts { request: Some(Duration::ZERO), backend_request: None };
    let address = proxy.listen(routes([("/", timed(Timeouts::default())), ("/off", timed(off))]), None);
    let mut patient = Wire::open(address, &get("/off")).await;
    let mut server = backend.accept_request().await;
    for request in [get("/"), post("order")] {
        assert_eq!(status(&call(address, &request).await), 504);
    }
    server.send(OK).await;
    assert_eq!(status(&patient.message().await), 200);

    let proxy = Proxy::start();
    for (request, backend_request) in [(Some(SHORT), None), (Some(SHORT * 100_000), Some(SHORT))] {
        let address = proxy.listen(routes([("/", timed(Timeouts { request, backend_request }))]), None);
        assert_eq!(status(&call(address, &get("/")).await), 504);
    }
}

#[tokio::test]
async fn a_routes_timeout_also_ends_a_response_that_has_begun() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let timeouts = Timeouts { request: Some(SHORT * 4), backend_request: None };
    let address =
        proxy.listen(routes([("/", Rule { timeouts, ..rule(Protocol::Http1, &[backend.address]) })]), None);
    let _client = Wire::open(address, &get("/")).await;
    let _server = tokio::spawn(async move {
        let mut server = backend.accept_request().await;
        server.send(ENDLESS).await;
        server.rest().await
    });
    proxy.wait_for_metric("errors_total{reason=\"backend timeout\"} 1").await;
}

#[tokio::test]
async fn unused_backend_connections_are_closed() {
    let (proxy, backend) =
        (Proxy::with(|options| options.backend_idle_timeout = SHORT), Backend::new().await);
    let _client = Wire::open(proxy.forward(&[backend.address]), &get("/")).await;
    let mut server = backend.accept_request().await;
    server.send(OK).await;
    assert_eq!(server.rest().await, "");
}

#[tokio::test]
async fn a_silent_tunnel_is_closed() {
    let (proxy, backend) =
        (Proxy::with(|options| options.upgrade_idle_timeout = SHORT), Backend::new().await);
    let mut client = Wire::open(proxy.forward(&[backend.address]), UPGRADE).await;
    let mut server = backend.accept_request().await;
    server.send(SWITCHING).await;
    assert_eq!(status(&client.rest().await), 101);
}

#[tokio::test]
async fn the_stream_limit_is_announced() {
    let proxy = Proxy::with(|options| options.max_streams = 3);
    let client = Wire::connect(proxy.forward(&[])).await.http2().await;
    eventually("three streams", || client.current_max_send_streams() == 3).await;
}

#[tokio::test]
async fn a_connection_beyond_the_limit_waits_in_the_backlog() {
    let (proxy, backend) = (Proxy::with(|options| options.max_connections = 1), Backend::new().await);
    let address = proxy.forward(&[backend.address]);
    let mut first = Wire::connect(address).await;
    let _second = Wire::open(address, &get("/second")).await;
    first.send(&get("/first")).await;
    let mut server = backend.accept().await;
    assert!(server.head().await.starts_with("GET /first "));
    server.send(OK).await;
    first.message().await;
    drop(first);
    // On the same backend connection, which was busy for as long as the first request ran.
    assert!(server.head().await.starts_with("GET /second "));
}
