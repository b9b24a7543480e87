//! Which requests go to another endpoint, and which must not.

use std::sync::Arc;

use http::Response;
use tokio::net::TcpStream;
use windlass_ingress::table::{Protocol, Target};

use crate::peers::{Backend, OK, Wire, body, call, collect, echo, get, header, post, refusing, status};
use crate::protocols::grpc;
use crate::proxy::{Proxy, SHORT, routes, rule_to, upstream, with_timeout};

#[tokio::test]
async fn a_refused_connection_is_retried_with_the_body() {
    let (proxy, (_socket, refusing)) = (Proxy::start(), refusing());
    let response = call(proxy.forward(&[refusing, echo("web").await]), &post("order")).await;
    assert_eq!(body(body(&response)), "order");
    proxy.wait_for_metric("retries_total 1").await;
    let response = call(proxy.forward(&[refusing]), &get("/")).await;
    assert_eq!((status(&response), body(&response)), (502, "backend unreachable\n"));
}

#[tokio::test]
async fn an_endpoint_that_never_accepts_is_given_up() {
    // With its backlog full, a socket ignores further connections, like the address of a deleted pod.
    let (socket, silent) = refusing();
    let (_listener, _filler) = (socket.listen(0).unwrap(), TcpStream::connect(silent).await.unwrap());
    let proxy = Proxy::with(|options| options.connect_timeout = SHORT * 10);
    let response = call(proxy.forward(&[silent, echo("web").await]), &post("order")).await;
    assert_eq!(body(body(&response)), "order");
    proxy.wait_for_metric("retries_total 1").await;
}

#[tokio::test]
async fn a_closed_idle_connection_fails_no_request() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let mut client = Wire::connect(proxy.forward(&[backend.address])).await;
    for request in [post("first"), post("second"), get("/"), post("third")] {
        client.send(&request).await;
        let mut server = backend.accept().await;
        assert_eq!(body(&server.message().await), body(&request));
        server.send(OK).await;
        assert_eq!(status(&client.message().await), 200);
    }
}

#[tokio::test]
async fn what_may_have_been_processed_is_repeated_only_if_idempotent_and_bodiless() {
    for (request, expected) in [
        (get("/"), 200),
        (get("/").replace("GET", "DELETE"), 200),
        (post(""), 502),
        (post("order"), 502),
        (post("order").replace("POST", "PUT"), 502),
    ] {
        let (proxy, dying) = (Proxy::start(), Backend::new().await);
        let mut client = Wire::open(proxy.forward(&[dying.address, echo("web").await]), &request).await;
        dying.accept().await.message().await;
        assert_eq!(status(&client.message().await), expected, "{request}");
    }
}

#[tokio::test]
async fn the_only_endpoint_gets_a_second_chance_after_a_stale_connection() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let mut client = Wire::open(proxy.forward(&[backend.address]), &get("/")).await;
    let mut stale = backend.accept_request().await;
    stale.send(OK).await;
    client.message().await;
    client.send(&get("/")).await;
    stale.head().await;
    drop(stale);
    backend.accept_request().await.send(OK).await;
    assert_eq!(status(&client.message().await), 200);
}

#[tokio::test]
async fn a_request_that_kills_backends_kills_three() {
    let proxy = Proxy::start();
    let dying = [Backend::new().await, Backend::new().await, Backend::new().await];
    let endpoints = [dying[0].address, dying[1].address, dying[2].address, echo("web").await];
    let mut client = Wire::open(proxy.forward(&endpoints), &get("/")).await;
    for backend in &dying {
        backend.accept_request().await;
    }
    assert_eq!(status(&client.message().await), 502);
}

#[tokio::test]
async fn a_broken_response_is_not_passed_off_as_whole() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let mut client = Wire::open(proxy.forward(&[backend.address, echo("web").await]), &get("/")).await;
    let mut server = backend.accept_request().await;
    server.send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n").await;
    client.until("half\r\n").await;
    drop(server);
    assert_eq!(client.rest().await, "");
    proxy.wait_for_metric("errors_total{reason=\"backend failed\"} 1").await;
}

#[tokio::test]
async fn only_a_refused_http2_stream_is_sent_again() {
    let (proxy, first, second) = (Proxy::start(), Backend::new().await, Backend::new().await);
    let mut client = Wire::connect(proxy.forward_h2c(&[first.address, second.address])).await.http2().await;
    let mut order = || {
        let (response, mut upload) = client.send_request(grpc("/shop.Shop/Buy"), false).unwrap();
        upload.send_data("order".into(), true).unwrap();
        response
    };
    let response = order();
    let mut streams = first.streams().await;
    let (mut request, mut respond) = streams.next().await;
    assert_eq!(collect(request.body_mut()).await, "order");
    respond.send_reset(h2::Reason::REFUSED_STREAM);
    let (mut request, mut respond) = second.streams().await.next().await;
    assert_eq!(collect(request.body_mut()).await, "order");
    respond.send_response(Response::builder().header("grpc-status", 0).body(()).unwrap(), true).unwrap();
    assert_eq!(with_timeout(response).await.unwrap().headers()["grpc-status"], "0");

    let response = order();
    streams.next().await.1.send_reset(h2::Reason::INTERNAL_ERROR);
    assert_eq!(with_timeout(response).await.unwrap().headers()["grpc-status"], "14");
}

#[tokio::test]
async fn a_stream_beyond_a_goaway_is_sent_again() {
    const SETTINGS: &str = "\0\0\0\x04\0\0\0\0\0";
    const GOAWAY: &str = "\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0";
    let (proxy, leaving, staying) = (Proxy::start(), Backend::new().await, Backend::new().await);
    let mut client = Wire::open(proxy.forward_h2c(&[leaving.address, staying.address]), &post("order")).await;
    let mut server = leaving.accept().await;
    server.send(SETTINGS).await;
    server.until("order").await;
    server.send(GOAWAY).await;
    let (mut request, mut respond) = staying.streams().await.next().await;
    assert_eq!(collect(request.body_mut()).await, "order");
    respond.send_response(Response::new(()), true).unwrap();
    assert_eq!(status(&client.head().await), 200);
}

#[tokio::test]
async fn no_request_fails_while_endpoints_and_tables_change() {
    let (proxy, (_socket, gone)) = (Proxy::with(|options| options.worker_threads = Some(2)), refusing());
    let pods = [("old", echo("old").await), ("new", echo("new").await)];
    let upstream = upstream(Protocol::Http1, &[pods[0].1]);
    let replace = || proxy.listen(routes([("/", rule_to(Target::Upstream(Arc::clone(&upstream))))]), None);
    let address = replace();
    let load = futures_util::future::join_all((0..8).map(|_| async {
        let mut client = Wire::connect(address).await;
        for _ in 0..50 {
            client.send(&post("order")).await;
            assert_eq!(body(body(&client.message().await)), "order");
        }
    }));
    let rollout = async {
        for (name, pod) in pods.into_iter().cycle().take(50) {
            upstream.set_endpoints(vec![gone, pod]);
            assert_eq!(header(&call(address, &get("/")).await, "x-backend").unwrap(), name);
            replace();
        }
    };
    tokio::join!(load, rollout);
}
