//! Tables and ports that come and go, the drain, and what operators see.

use std::net::{SocketAddr, TcpListener, TcpStream};

use http::Request;
use serde_json::{Value, json};
use windlass_ingress::serve::PortStatus;
use windlass_ingress::table::{Filter, HeaderModifier, Listener, Protocol, Table};

use crate::peers::{Backend, Identity, OK, Wire, call, certificates, echo, get, header, status};
use crate::protocols::{SWITCHING, UPGRADE};
use crate::proxy::{Proxy, SHORT, eventually, routes, rule, with_timeout};

fn is_refused(address: SocketAddr) -> bool {
    TcpStream::connect(address).is_err()
}

#[tokio::test]
async fn a_request_in_flight_finishes_on_the_old_table() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let mut old = rule(Protocol::Http1, &[backend.address]);
    let set = vec![("x-table".parse().unwrap(), "old".parse().unwrap())];
    old.filters.push(Filter::ResponseHeaders(HeaderModifier { set, ..HeaderModifier::default() }));
    let mut client = Wire::open(proxy.listen(routes([("/", old)]), None), &get("/")).await;
    let mut server = backend.accept_request().await;
    proxy.forward(&[echo("new").await]);
    server.send(OK).await;
    assert_eq!(header(&client.message().await, "x-table").unwrap(), "old");
    client.send(&get("/")).await;
    assert_eq!(header(&client.message().await, "x-backend").unwrap(), "new");
}

#[tokio::test]
async fn a_port_closes_with_its_last_route_and_its_requests_finish() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let address = proxy.forward(&[backend.address]);
    let mut client = Wire::open(address, &get("/")).await;
    let mut server = backend.accept_request().await;
    proxy.server.replace(Table::default());
    assert!(is_refused(address) && proxy.server.ports().borrow().is_empty());
    server.send(OK).await;
    assert_eq!(status(&client.rest().await), 200);
}

#[tokio::test]
async fn a_port_in_use_is_reported_and_tried_again() {
    let proxy = Proxy::start();
    let other = TcpListener::bind((proxy.ip, 0)).unwrap();
    let address = other.local_addr().unwrap();
    let port = address.port();
    proxy.server.replace(Table { listeners: [(port, Listener::default())].into() });
    let mut ports = proxy.server.ports();
    let reported = ports.borrow()[&port].clone();
    assert!(matches!(&reported, PortStatus::Failed(reason) if reason.contains("in use")), "{reported:?}");
    proxy.wait_for_metric(&format!("port_listening{{port=\"{port}\"}} 0")).await;
    drop(other);
    with_timeout(ports.wait_for(|ports| ports[&port] == PortStatus::Listening(address))).await.unwrap();
    assert_eq!(status(&call(address, &get("/")).await), 404);
}

#[tokio::test]
async fn plain_connections_never_get_the_routes_of_a_port_that_turned_to_tls() {
    let (proxy, identity) = (Proxy::start(), Identity::new("a.test"));
    let address = proxy.forward(&[echo("plain").await]);
    let mut plain = Wire::open(address, "GET / HTTP/1.1\r\n").await;
    proxy.wait_for_metric("connections 1").await;
    let secure = routes([("/", rule(Protocol::Http1, &[echo("secure").await]))]);
    assert_eq!(proxy.listen(secure, certificates(&[("a.test", &identity)])), address);
    plain.send("host: a.test\r\n\r\n").await;
    assert_eq!(header(&plain.rest().await, "x-backend").unwrap(), "plain");
    let mut client = identity.connect(address, "a.test", "http/1.1").await.unwrap();
    client.send(&get("/")).await;
    assert_eq!(header(&client.message().await, "x-backend").unwrap(), "secure");
}

#[tokio::test]
async fn a_drain_finishes_requests_and_closes_idle_connections() {
    let (proxy, backend) = (Proxy::start(), Backend::new().await);
    let address = proxy.listen(routes([("/slow", rule(Protocol::Http1, &[backend.address]))]), None);
    let mut idle = Wire::open(address, &get("/")).await;
    idle.message().await;
    let mut http1 = Wire::open(address, &get("/slow")).await;
    let mut http2 = Wire::connect(address).await.http2().await;
    let (stream, _) = http2.send_request(Request::get("http://a.test/slow").body(()).unwrap(), true).unwrap();
    let servers = [backend.accept_request().await, backend.accept_request().await];
    proxy.drain.begin();
    assert_eq!(idle.rest().await, "");
    eventually("the port is closed", || is_refused(address)).await;
    for mut server in servers {
        server.send(OK).await;
    }
    assert_eq!(status(&http1.rest().await), 200);
    assert_eq!(with_timeout(stream).await.unwrap().status(), 200);
    drop((idle, http1));
    proxy.drained().await;
}

#[tokio::test]
async fn the_drain_timeout_ends_what_is_left_of_a_port_or_the_process() {
    for is_process in [false, true] {
        let (proxy, backend) = (Proxy::with(|options| options.drain_timeout = SHORT), Backend::new().await);
        let address = proxy.forward(&[backend.address]);
        let (mut stuck, _server) = (Wire::open(address, &get("/")).await, backend.accept_request().await);
        let (mut tunnel, mut server) = (Wire::open(address, UPGRADE).await, backend.accept_request().await);
        server.send(SWITCHING).await;
        tunnel.head().await;
        if is_process {
            proxy.drain.begin();
            proxy.drained().await;
        } else {
            proxy.server.replace(Table::default());
        }
        assert_eq!(stuck.rest().await + &tunnel.rest().await, "");
    }
}

#[tokio::test]
async fn requests_are_logged_and_counted() {
    let (proxy, backend) = (Proxy::with(|options| options.access_log = true), Backend::new().await);
    let address = proxy.listen(routes([("/shop", rule(Protocol::Http1, &[backend.address]))]), None);
    let request = "GET /shop?token=secret HTTP/1.1\r\nhost: a.test\r\nuser-agent: \"quoted\"\r\n\r\n";
    let mut client = Wire::open(address, request).await;
    backend.accept_request().await.send(OK).await;
    client.message().await;
    client.send(&get("/other")).await;
    client.message().await;
    let web = r#"requests_total{code="2xx",kind="Ingress",name="web",namespace="shop"} 1"#;
    proxy.wait_for_metric(web).await;
    proxy.wait_for_metric(r#"requests_total{code="4xx",kind="none",name="",namespace=""} 1"#).await;
    proxy.wait_for_metric("request_duration_seconds_count 2").await;
    proxy.forward(&[]);
    assert!(proxy.metrics().contains(web), "a new table keeps the series of its objects");
    proxy.listen(routes([]), None);
    assert!(!proxy.metrics().contains(web));

    drop(client);
    proxy.drain.begin();
    proxy.drained().await;
    let mut lines: Vec<Value> = proxy.log().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((lines.len(), &lines[1]["status"], &lines[1]["error"]), (2, &json!(404), &json!("no route")));
    let first = lines[0].as_object_mut().unwrap();
    assert!(first.remove("time").unwrap().is_string() && first.remove("duration_ms").unwrap().is_number());
    let expected = json!({
        "client": "127.0.0.1", "method": "GET", "scheme": "http", "host": "a.test", "path": "/shop",
        "protocol": "HTTP/1.1", "user_agent": "\"quoted\"", "status": 200, "bytes": 2, "route": "Ingress/shop/web",
        "upstream": "shop/web:80", "endpoint": backend.address, "attempts": 1, "error": null,
    });
    assert_eq!(lines[0], expected);
}
