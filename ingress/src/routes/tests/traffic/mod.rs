//! Objects in, and real requests on loopback through the table that they give.

mod access;
mod challenges;
mod client_auth;
mod defaults;
mod gateway;
mod locations;
mod nginx;
mod oracle;
mod published_ports;
mod responses;
mod snippets;
mod streams;
mod tenants;
mod transport;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use process::Drain;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::routes::objects::referenced::{Content, Referent};
use crate::serve::{Options, PortStatus, Server};

const HOUR: Duration = Duration::from_secs(3600);

/// The ingress with the backends `a`, `b` and `auth`, each a Service in `app`.
struct Site {
    fixture: Fixture,
    server: Server,
    /// The `seen` header and the body of every request that reached a backend.
    log: watch::Sender<Vec<String>>,
    /// The port of the table that is served.
    port: u16,
    /// Sent at the start of each connection.
    preamble: &'static str,
}

struct Reply {
    status: u16,
    headers: HeaderMap,
    body: Bytes,
}

impl Reply {
    fn header(&self, name: &str) -> String {
        Vec::from_iter(self.headers.get_all(name).iter().map(|value| value.to_str().unwrap())).join("|")
    }

    /// The backend and the target that it saw, or else the status and location.
    fn outcome(&self) -> String {
        match self.status {
            200 => self.header("seen"),
            status => format!("{status} {}", self.header("location")).trim().to_owned(),
        }
    }
}

impl Site {
    async fn new() -> Self {
        Self::with(Fixture::new(), |_| {}).await
    }

    async fn with(fixture: Fixture, change: impl FnOnce(&mut Options)) -> Self {
        let (bind_address, worker_threads) = (Some([127, 0, 0, 1].into()), Some(1));
        let mut options = Options {
            bind_address,
            worker_threads,
            connect_timeout: HOUR,
            header_timeout: HOUR,
            backend_timeout: HOUR,
            ..Options::default()
        };
        change(&mut options);
        let server =
            Server::start(options, &Default::default(), Box::new(std::io::sink()), &Drain::new()).unwrap();
        let mut site = Self { fixture, server, log: Default::default(), port: 80, preamble: "" };
        for name in ["a", "b", "auth"] {
            site.backend(name, name, None).await;
        }
        site
    }

    /// Starts an endpoint of `service`. It echoes the request's headers as `got-*` and its body, and takes its status
    /// from the header `NAME-status`, where `hang` is no response at all. A header `send-X` comes back as `X`.
    async fn backend(&mut self, service: &str, name: &'static str, tls: Option<TlsAcceptor>) -> u16 {
        let (listener, log) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), self.log.clone());
        let port = listener.local_addr().unwrap().port();
        let respond = service_fn(move |request| echo(name, request, log.clone()));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (respond, tls) = (respond.clone(), tls.clone());
                tokio::spawn(async move {
                    let stream = match tls {
                        Some(tls) => tokio_util::either::Either::Left(tls.accept(stream).await?),
                        None => tokio_util::either::Either::Right(stream),
                    };
                    auto::Builder::new(TokioExecutor::new())
                        .serve_connection(TokioIo::new(stream), respond)
                        .await
                });
            }
        });
        self.fixture.add(&format!(
            "{{kind: Service, metadata: {{namespace: app, name: {service}}}, spec: {{ports: [{{port: 80}}]}}}}\n---
{{kind: EndpointSlice, metadata: {{namespace: app, name: {name}, labels: {{kubernetes.io/service-name: {service}}}}},
 ports: [{{port: {port}}}], endpoints: [{{addresses: [127.0.0.1]}}]}}"
        ));
        port
    }

    /// Starts the backend `secure` with a certificate for `secure.test`, which it returns.
    async fn tls_backend(&mut self) -> String {
        let made = rcgen::generate_simple_self_signed(["secure.test".to_owned()]).unwrap();
        let (pem, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let config = process::tls::server_config(pem.as_bytes(), key.as_bytes(), None).unwrap();
        self.backend("secure", "secure", Some(config.into())).await;
        pem
    }

    fn secret(&mut self, name: &str, key: &str, value: &str) {
        let referent = Referent::Secret(client::Key::new("app", name));
        let json = json!({"data": {key: ByteString(value.into())}}).to_string();
        self.fixture
            .cluster
            .referenced
            .insert(referent.clone(), Content::of_object(&referent, json.as_bytes()));
    }

    fn config_map(&mut self, name: &str, key: &str, value: &str) {
        let content = Content::of_data([(key.to_owned(), value.into())].into());
        self.fixture
            .cluster
            .referenced
            .insert(Referent::ConfigMap(client::Key::new("app", name)), Ok(content));
    }

    /// Gives the default class another annotation.
    fn class(&mut self, annotation: &str) {
        self.fixture
            .add(&format!(
"{{kind: IngressClass, spec: {{controller: windlass.dev/ingress}}, metadata: {{name: windlass,
              annotations: {{ingressclass.kubernetes.io/is-default-class: 'true', {annotation}}}}}}}"));
    }

    /// Applies an Ingress with one path of `a.test`, given as `PATH TYPE SERVICE`. Returns the reasons of all events.
    fn ingress(&mut self, name: &str, path: &str, annotations: &str) -> String {
        self.apply(&annotated(name, path, annotations))
    }

    fn apply(&mut self, object: &Value) -> String {
        self.fixture.change(RawKind::Modified, object);
        Vec::from_iter(self.serve().warnings.iter().map(|warning| warning.reason)).join(" ")
    }

    fn serve(&mut self) -> Report {
        self.fixture.cache.upstreams.refresh_all(&self.fixture.cluster);
        let (table, report) = self.fixture.build();
        self.server.replace(Table { listeners: [(0, table.listeners[&self.port].clone())].into() });
        report
    }

    fn address(&self) -> SocketAddr {
        let PortStatus::Listening(address) = self.server.ports().borrow()[&0] else { panic!("not bound") };
        address
    }

    async fn send(&self, method: &str, target: &str, headers: &[&str], body: &str) -> Reply {
        self.send_to(self.address(), method, target, headers, body).await
    }

    async fn send_to(
        &self,
        address: SocketAddr,
        method: &str,
        target: &str,
        headers: &[&str],
        body: &str,
    ) -> Reply {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(self.preamble.as_bytes()).await.unwrap();
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let mut request =
            Request::builder().method(method).uri(target).body(Full::<Bytes>::from(body.to_owned())).unwrap();
        for (name, value) in headers.iter().filter_map(|line| line.split_once(": ")) {
            request.headers_mut().append(name.parse::<http::HeaderName>().unwrap(), value.parse().unwrap());
        }
        request.headers_mut().entry("host").or_insert("a.test".parse().unwrap());
        let (head, body) = sender.send_request(request).await.unwrap().into_parts();
        Reply {
            status: head.status.as_u16(),
            headers: head.headers,
            body: body.collect().await.unwrap().to_bytes(),
        }
    }

    async fn get(&self, target: &str, headers: &[&str]) -> Reply {
        self.send("GET", target, headers, "").await
    }

    /// Checks the outcome of each `TARGET [HEADER: VALUE]`.
    async fn expect(&self, cases: &[(&str, &str)]) {
        for (request, expected) in cases {
            let (target, header) = request.split_once(' ').unwrap_or((request, ""));
            assert_eq!(self.get(target, &[header]).await.outcome(), *expected, "{request}");
        }
    }
}

/// `annotations` are the entries of a YAML flow mapping, without ingress-nginx's prefix.
fn annotated(name: &str, path: &str, annotations: &str) -> Value {
    let mut object = ingress::ingress(name, 2020, &[&format!("a.test {path} 80")]);
    let all = api::yaml::documents(&format!("---\n{{all: {{{annotations}}}}}")).unwrap().remove(0);
    for (name, value) in all["all"].as_object().unwrap() {
        let text = value.as_str().map_or(value.to_string(), str::to_owned);
        object["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] = text.into();
    }
    object
}

async fn echo(
    name: &str,
    request: Request<Incoming>,
    log: watch::Sender<Vec<String>>,
) -> hyper::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let (seen, body) = (format!("{name} {}", head.uri), body.collect().await?.to_bytes());
    log.send_modify(|log| log.push(format!("{seen} {}", String::from_utf8_lossy(&body))));
    let status = head.headers.get(format!("{name}-status")).map_or("200", |status| status.to_str().unwrap());
    if status == "hang" {
        std::future::pending::<()>().await;
    }
    let response =
        Response::builder().status(status).header("seen", seen).header("content-type", "text/plain");
    let response = head.headers.iter().fold(response, |response, (name, value)| {
        response
            .header(name.as_str().strip_prefix("send-").map_or(format!("got-{name}"), str::to_owned), value)
    });
    Ok(response.body(body.into()).unwrap())
}
