//! The server under test, and the tables it serves.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use process::Drain;
use prometheus::{Registry, TextEncoder};
use windlass_ingress::serve::{Options, PortStatus, Server};
use windlass_ingress::table::{
    Certificates, Host, Listener, Match, Path, Protocol, Routes, Rule, Source, Table, Target, Upstream,
};

/// For a timeout that a test waits for.
pub(crate) const SHORT: Duration = Duration::from_millis(50);
const HOUR: Duration = Duration::from_secs(3600);
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Proxy {
    pub(crate) server: Server,
    pub(crate) drain: Drain,
    /// A loopback address of this test alone, so that no other takes a port that it frees.
    pub(crate) ip: IpAddr,
    registry: Registry,
    log: Log,
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.0.lock().write(text)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Proxy {
    pub(crate) fn start() -> Self {
        Self::with(|_| {})
    }

    pub(crate) fn with(change: impl FnOnce(&mut Options)) -> Self {
        static STARTED: AtomicU8 = AtomicU8::new(1);
        let [.., high, low] = std::process::id().to_be_bytes();
        let ip = IpAddr::from([127, 128 | high, low, STARTED.fetch_add(1, Ordering::Relaxed)]);
        let mut options = Options {
            bind_address: Some(ip),
            worker_threads: Some(1),
            handshake_timeout: HOUR,
            header_timeout: HOUR,
            body_timeout: HOUR,
            send_timeout: HOUR,
            idle_timeout: HOUR,
            connect_timeout: HOUR,
            backend_timeout: HOUR,
            backend_idle_timeout: HOUR,
            drain_timeout: HOUR,
            ..Options::default()
        };
        change(&mut options);
        let (drain, registry, log) = (Drain::new(), Registry::new(), Log::default());
        let server = Server::start(options, &registry, Box::new(log.clone()), &drain).unwrap();
        Self { server, drain, ip, registry, log }
    }

    /// Serves one port, which stays the same from call to call.
    pub(crate) fn listen(&self, routes: Routes, tls: Option<Certificates>) -> SocketAddr {
        let listener = Listener { tls: tls.map(Arc::new), routes: Arc::new(routes) };
        self.server.replace(Table { listeners: [(0, listener)].into() });
        let status = self.server.ports().borrow()[&0].clone();
        let PortStatus::Listening(address) = status else { panic!("{status:?}") };
        address
    }

    /// Sends everything to these HTTP/1.1 endpoints, the first request to the first.
    pub(crate) fn forward(&self, endpoints: &[SocketAddr]) -> SocketAddr {
        self.listen(routes([("/", rule(Protocol::Http1, endpoints))]), None)
    }

    pub(crate) fn forward_h2c(&self, endpoints: &[SocketAddr]) -> SocketAddr {
        self.listen(routes([("/", rule(Protocol::H2c, endpoints))]), None)
    }

    pub(crate) fn metrics(&self) -> String {
        TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap()
    }

    /// Waits for a line of the metrics, given without its prefix.
    pub(crate) async fn wait_for_metric(&self, line: &str) {
        let line = format!("windlass_ingress_{line}");
        eventually(&line, || self.metrics().lines().any(|found| found == line)).await;
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8(self.log.0.lock().clone()).unwrap()
    }

    pub(crate) async fn drained(&self) {
        with_timeout(self.drain.clone().until_signal(HOUR)).await.unwrap();
    }
}

pub(crate) fn upstream(protocol: Protocol, endpoints: &[SocketAddr]) -> Arc<Upstream> {
    let upstream = Upstream::new("shop/web:80", protocol);
    upstream.set_endpoints(endpoints.to_vec());
    upstream
}

pub(crate) fn rule(protocol: Protocol, endpoints: &[SocketAddr]) -> Rule {
    rule_to(Target::Upstream(upstream(protocol, endpoints)))
}

pub(crate) fn rule_to(target: Target) -> Rule {
    let source = Arc::new(Source { kind: "Ingress", namespace: "shop".into(), name: "web".into() });
    Rule { source, backends: vec![target.into()], ..Rule::default() }
}

/// Rules by path prefix, for any host.
pub(crate) fn routes<const N: usize>(rules: [(&str, Rule); N]) -> Routes {
    let mut routes = Routes::default();
    for (prefix, rule) in rules {
        routes.add(
            &Host::Any,
            Match { path: Path::Prefix(prefix.into()), ..Match::default() },
            Arc::new(rule),
        );
    }
    routes
}

/// Awaits a future, and fails instead of hanging.
pub(crate) async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("timed out")
}

pub(crate) async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let started = std::time::Instant::now();
    while !holds() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
