//! TLS, HTTP/1.x, HTTP/2, gRPC and WebSocket from end to end.

use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, Request, Response};
use tokio::io::AsyncWriteExt;
use tokio_tungstenite::tungstenite::Message;
use windlass_ingress::table::{Certificate, Host, Protocol};

use crate::peers::{
    Backend, Identity, OK, Wire, body, call, certificates, collect, echo, get, header, post, status,
};
use crate::proxy::{Proxy, SHORT, routes, rule, with_timeout};

pub(crate) const UPGRADE: &str =
    "GET / HTTP/1.1\r\nhost: a.test\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
pub(crate) const SWITCHING: &str =
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";

pub(crate) fn grpc(path: &str) -> Request<()> {
    let request = Request::post(format!("http://a.test{path}")).header("te", "trailers");
    request.header("content-type", "application/grpc+proto").body(()).unwrap()
}

#[tokio::test]
async fn certificates_are_chosen_by_name_and_replaced_live() {
    let (proxy, backend) = (Proxy::start(), echo("web").await);
    let everything = || routes([("/", rule(Protocol::Http1, &[backend]))]);
    let [exact, wildcard, renewed, fallback] = ["a.test", "*.b.test", "a.test", "c.test"].map(Identity::new);
    let address = proxy.listen(everything(), certificates(&[("a.test", &exact), ("*.b.test", &wildcard)]));
    let mut early = exact.connect(address, "A.test", "http/1.1").await.unwrap();
    wildcard.connect(address, "x.b.test", "h2").await.unwrap();
    assert!(fallback.connect(address, "c.test", "h2").await.is_err());
    proxy.wait_for_metric("tls_handshake_errors_total 1").await;

    proxy.listen(everything(), certificates(&[("a.test", &renewed), ("", &fallback)]));
    renewed.connect(address, "a.test", "h2").await.unwrap();
    fallback.connect(address, "c.test", "h2").await.unwrap();
    early.send(&get("/")).await;
    assert_eq!(header(body(&early.message().await), "x-forwarded-proto").unwrap(), "https");
    assert!(Certificate::from_pem(exact.pem.as_bytes(), renewed.key.as_bytes()).is_err());
}

#[tokio::test]
async fn a_connection_serves_only_its_own_gateway_listener() {
    let (proxy, identity) = (Proxy::start(), Identity::new("*.b.test"));
    let mut routes = routes([]);
    routes.isolate(&Host::gateway("*.b.test"));
    routes.isolate(&Host::gateway("own.b.test"));
    let address = proxy.listen(routes, certificates(&[("*.b.test", &identity)]));
    let mut client = identity.connect(address, "x.b.test", "http/1.1").await.unwrap();
    for (host, expected) in [("own.b.test", 421), ("y.b.test", 404)] {
        client.send(&get("/").replace("a.test", host)).await;
        assert_eq!(status(&client.message().await), expected, "{host}");
    }
}

#[tokio::test]
async fn http2_is_translated_for_an_http1_backend() {
    let (proxy, identity) = (Proxy::start(), Identity::new("a.test"));
    let routes = routes([("/", rule(Protocol::Http1, &[echo("web").await]))]);
    let address = proxy.listen(routes, certificates(&[("a.test", &identity)]));
    let mut client = identity.connect(address, "a.test", "h2").await.unwrap().http2().await;
    let request = Request::get("https://a.test/p?q").header("host", "other.test");
    let request = request.header("cookie", "a=1").header("cookie", "b=2").body(()).unwrap();
    let (response, mut upload) = client.send_request(request, false).unwrap();
    let large = "0123456789".repeat(200_000);
    upload.send_data(large.clone().into(), true).unwrap();
    let seen = collect(with_timeout(response).await.unwrap().body_mut()).await;
    assert!(seen.starts_with("GET /p?q\r\n"));
    assert_eq!(header(&seen, "host").unwrap(), "a.test");
    assert_eq!(header(&seen, "cookie").unwrap(), "a=1; b=2");
    assert!(body(&seen) == large);
}

#[tokio::test]
async fn http1_is_translated_for_an_h2c_backend_on_one_connection() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let address = proxy.forward_h2c(&[backend.address]);
    let clients = [Wire::open(address, &post("hello")).await, Wire::open(address, &post("hello")).await];
    let mut streams = backend.streams().await;
    for (mut request, mut respond) in [streams.next().await, streams.next().await] {
        assert_eq!(
            (request.uri().to_string().as_str(), request.headers().get("host")),
            ("http://a.test/", None)
        );
        assert_eq!(collect(request.body_mut()).await, "hello");
        respond.send_response(Response::new(()), false).unwrap().send_data("hi".into(), true).unwrap();
    }
    for mut client in clients {
        assert_eq!(body(&client.until("0\r\n\r\n").await), "2\r\nhi\r\n0\r\n\r\n");
    }
}

#[tokio::test]
async fn grpc_streams_both_ways_with_trailers_and_may_be_silent() {
    let proxy = Proxy::with(|options| (options.body_timeout, options.backend_timeout) = (SHORT, SHORT));
    let backend = Backend::new().await;
    let mut client = Wire::connect(proxy.forward_h2c(&[backend.address])).await.http2().await;
    let (response, mut upload) = client.send_request(grpc("/chat.Chat/Talk"), false).unwrap();
    let mut streams = backend.streams().await;
    let (mut request, mut respond) = streams.next().await;
    assert_eq!(request.headers()["te"], "trailers");

    // A later request that is not gRPC runs into the timeouts, so they have passed for the first too.
    let (timed, _) = client.send_request(Request::get("http://a.test/").body(()).unwrap(), true).unwrap();
    assert_eq!(with_timeout(timed).await.unwrap().status(), 504);

    let mut download = respond.send_response(Response::new(()), false).unwrap();
    let mut response = with_timeout(response).await.unwrap().into_body();
    for word in ["one", "two"] {
        upload.send_data(word.into(), false).unwrap();
        download.send_data(with_timeout(request.body_mut().data()).await.unwrap().unwrap(), false).unwrap();
        assert_eq!(with_timeout(response.data()).await.unwrap().unwrap(), word);
    }
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    download.send_trailers(trailers.clone()).unwrap();
    assert_eq!(with_timeout(response.trailers()).await.unwrap(), Some(trailers));
}

#[tokio::test]
async fn grpc_errors_and_cancellation_cross_the_proxy() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let rules =
        [("/up.Up", rule(Protocol::H2c, &[backend.address])), ("/down.Down", rule(Protocol::H2c, &[]))];
    let mut client = Wire::connect(proxy.listen(routes(rules), None)).await.http2().await;
    let (response, _) = client.send_request(grpc("/up.Up/Get"), true).unwrap();
    let mut streams = backend.streams().await;
    let not_found = Response::builder().header("grpc-status", 5).body(()).unwrap();
    streams.next().await.1.send_response(not_found, true).unwrap();
    let mut call = |path| client.send_request(grpc(path), true).unwrap().0;
    for (response, expected) in [(response, "5"), (call("/down.Down/Get"), "14"), (call("/no.No/Get"), "12")]
    {
        let response = with_timeout(response).await.unwrap();
        assert_eq!(response.headers()["grpc-status"], expected);
        assert!(response.status() == 200 && response.body().is_end_stream());
    }

    let (_response, mut upload) = client.send_request(grpc("/up.Up/Watch"), false).unwrap();
    let (_request, mut respond) = streams.next().await;
    upload.send_reset(h2::Reason::CANCEL);
    with_timeout(std::future::poll_fn(|context| respond.poll_reset(context))).await.unwrap();
}

#[tokio::test]
async fn websocket_over_tls() {
    let (proxy, backend, identity) = (Proxy::start(), Backend::new().await, Identity::new("a.test"));
    let routes = routes([("/", rule(Protocol::Http1, &[backend.address]))]);
    let address = proxy.listen(routes, certificates(&[("a.test", &identity)]));
    let wire = identity.connect(address, "a.test", "http/1.1").await.unwrap();
    let accept = async { tokio_tungstenite::accept_async(backend.accept().await.0).await };
    let (client, server) =
        tokio::join!(with_timeout(tokio_tungstenite::client_async("ws://a.test/", wire.0)), accept);
    let (mut client, mut server) = (client.unwrap().0, server.unwrap());
    client.send(Message::text("ping")).await.unwrap();
    assert_eq!(with_timeout(server.next()).await.unwrap().unwrap(), Message::text("ping"));
    server.send(Message::text("pong")).await.unwrap();
    assert_eq!(with_timeout(client.next()).await.unwrap().unwrap(), Message::text("pong"));
}

#[tokio::test]
async fn a_tunnel_keeps_early_bytes_and_closes_each_direction_by_itself() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let mut client = Wire::open(proxy.forward(&[backend.address]), UPGRADE).await;
    let mut server = backend.accept_request().await;
    server.send(&format!("{SWITCHING}early")).await;
    server.0.shutdown().await.unwrap();
    assert_eq!(body(&client.rest().await), "early");
    client.send("late").await;
    client.0.shutdown().await.unwrap();
    assert_eq!(server.rest().await, "late");
}

#[tokio::test]
async fn no_tunnel_for_h2c_or_without_being_asked() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let mut client =
        Wire::open(proxy.forward(&[backend.address]), &UPGRADE.replace("websocket", "h2c")).await;
    let mut server = backend.accept().await;
    assert_eq!(header(&server.head().await, "upgrade"), None);
    server.send(SWITCHING).await;
    assert_eq!(status(&client.message().await), 502);
}

#[tokio::test]
async fn hop_by_hop_headers_stay_on_their_connection() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let hops = "connection: x-hop, host, x-real-ip\r\nx-hop: 1\r\nkeep-alive: timeout=5\r\nx-end: 1\r\n";
    let request =
        format!("GET / HTTP/1.1\r\nhost: a.test\r\nproxy-authorization: x\r\nte: gzip\r\n{hops}\r\n");
    let mut client = Wire::open(proxy.forward(&[backend.address]), &request).await;
    let mut server = backend.accept().await;
    let seen = server.head().await;
    server.send(&format!("HTTP/1.1 204 No Content\r\n{hops}\r\n")).await;
    for message in [&seen, &client.head().await] {
        for name in ["connection", "x-hop", "keep-alive", "proxy-authorization", "te"] {
            assert_eq!(header(message, name), None, "{message}");
        }
        assert_eq!(header(message, "x-end").unwrap(), "1");
    }
    assert_eq!(header(&seen, "host").unwrap(), "a.test");
    assert_eq!(header(&seen, "x-real-ip").unwrap(), "127.0.0.1");
}

#[tokio::test]
async fn bodies_stream_and_the_backend_connection_is_used_again() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let address = proxy.forward(&[backend.address]);
    let framing = "content-length: 3\r\ntransfer-encoding: chunked\r\nexpect: 100-continue";
    let mut client =
        Wire::open(address, &format!("PUT / HTTP/1.1\r\nhost: a.test\r\n{framing}\r\n\r\n")).await;
    assert_eq!(status(&client.head().await), 100);
    client.send("2\r\nup\r\n").await;
    let mut server = backend.accept().await;
    assert_eq!(header(&server.until("\r\nup\r\n").await, "content-length"), None);
    client.send("0\r\n\r\n").await;
    server.until("0\r\n\r\n").await;
    server.send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\ndown\r\n").await;
    client.until("down\r\n").await;
    server.send("0\r\n\r\n").await;
    client.until("0\r\n\r\n").await;

    let mut client = Wire::open(address, &get("/").replace("GET", "HEAD")).await;
    assert!(server.head().await.starts_with("HEAD / "));
    server.send("HTTP/1.1 200 OK\r\ncontent-length: 7\r\n\r\n").await;
    assert_eq!(header(&client.head().await, "content-length").unwrap(), "7");
    client.send(&get("/")).await;
    server.head().await;
    server.send(OK).await;
    assert_eq!(body(&client.message().await), "ok");
}

#[tokio::test]
async fn malformed_requests_reach_no_backend() {
    let proxy = Proxy::start();
    let address = proxy.forward(&[echo("web").await]);
    for (request, expected) in [
        ("GET / HTTP/1.0\r\n\r\n", 200),
        ("GET / HTTP/1.1\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nhost: a.test\r\nhost: b.test\r\n\r\n", 400),
        ("GET http://user@a.test/ HTTP/1.1\r\nhost: a.test\r\n\r\n", 400),
        ("GET /%zz HTTP/1.1\r\nhost: a.test\r\n\r\n", 400),
        ("POST / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nab", 400),
        ("POST / HTTP/1.1\r\nhost: a.test\r\ntransfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501),
        ("CONNECT a.test:443 HTTP/1.1\r\nhost: a.test:443\r\n\r\n", 501),
    ] {
        assert_eq!(status(&call(address, request).await), expected, "{request}");
    }
}

#[tokio::test]
async fn a_response_in_another_transfer_coding_is_not_passed_off_as_plain() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let mut client = Wire::open(proxy.forward(&[backend.address]), &get("/")).await;
    let mut server = backend.accept_request().await;
    server.send("HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked\r\n\r\n1\r\nz\r\n0\r\n\r\n").await;
    assert_eq!(status(&client.head().await), 502);
}
