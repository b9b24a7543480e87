//! The whole controller between Debian's pebble and BIND. The zone gives `*.web.example.test` the address of a
//! stand-in for the ingress, and `private.web.example.test` none.

use axum::Router;
use axum::extract::State;
use process::Reloading;
use serde_json::json;
use tokio::process::Child;
use tokio::runtime::Runtime;

use super::*;
use crate::dns::tests::bind;
use crate::fake_api::{FakeApi, SECRETS};
use crate::order::tests::Pebble;

/// Only ends a test that has failed.
const TIMEOUT: Duration = Duration::from_mins(2);

struct Cluster {
    api: FakeApi,
    options: Options,
    name_server: String,
    directory: tempfile::TempDir,
    _servers: (Child, Pebble),
}

/// A controller manager. Dropping it is a crash.
struct Process {
    runtime: Option<Runtime>,
    drain: Drain,
}

#[tokio::test]
async fn a_host_that_the_ca_reaches_needs_no_provider() {
    let cluster = Cluster::new().await;
    cluster.api.set_secret("dns", ("tsig-secret", "expired"));
    let _process = cluster.start(&["shop"], 7200);
    cluster.wait_for_certificate().await;
    assert!(!cluster.had_record("shop"));
}

#[tokio::test]
async fn only_the_host_that_the_ca_cannot_reach_gets_a_record() {
    let cluster = Cluster::new().await;
    let _process = cluster.start(&["shop", "private"], 0);
    cluster.wait_for_certificate().await;
    assert_eq!(["shop", "private"].map(|host| cluster.had_record(host)), [false, true]);
    cluster.wait_for(async || !cluster.has_record("private").await).await;
    cluster.wait_for(async || cluster.events().contains("FallingBackToDNS")).await;
}

#[tokio::test]
async fn a_host_is_validated_before_the_record_of_another_hides_it() {
    let cluster = Cluster::new().await;
    let _process = cluster.start(&["www.shop", "*.api.shop"], 0);
    cluster.wait_for_certificate().await;
    assert_eq!(["www.shop", "api.shop"].map(|host| cluster.had_record(host)), [false, true]);
    cluster.wait_for(async || cluster.events().contains("api.shop.web.example.test does not resolve")).await;
}

#[tokio::test]
async fn neither_a_shutdown_nor_a_crash_leaves_a_record() {
    let cluster = Cluster::new().await;
    let stopping = cluster.start(&["*.a"], 7200);
    cluster.wait_for(async || cluster.has_record("a").await).await;
    stopping.drain.begin();
    cluster.wait_for(async || !cluster.has_record("a").await).await;

    let cluster = Cluster::new().await;
    let crashing = cluster.start(&["*.a"], 7200);
    cluster.wait_for(async || cluster.has_record("a").await).await;
    drop(crashing);
    assert!(cluster.has_record("a").await);
    let _next = cluster.start(&[], 7200);
    cluster.wait_for(async || !cluster.has_record("a").await).await;
}

impl Cluster {
    async fn new() -> Self {
        let api = FakeApi::start().await;
        api.set_secret("dns", ("tsig-secret", bind::SECRET));

        let ingress = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http_port = ingress.local_addr().unwrap().port();
        tokio::spawn(
            axum::serve(ingress, Router::new().fallback(serve_challenge).with_state(api.clone()))
                .into_future(),
        );
        let slice = json!({
            "metadata": {"namespace": "windlass-ingress", "name": "a", "resourceVersion": "1"},
            "addressType": "IPv4", "ports": [{"port": http_port}], "endpoints": [{"addresses": ["127.0.0.1"]}],
        });
        let path = "/apis/discovery.k8s.io/v1/namespaces/windlass-ingress/endpointslices/a";
        api.objects.lock().insert(path.to_owned(), slice);

        let directory = tempfile::tempdir().unwrap();
        let (named, name_server) = bind::start(directory.path(), "").await;
        let pebble = Pebble::start(Some(&name_server), http_port).await;
        let ca = Some(Reloading::from(pebble.ca.clone()));
        let options = Options {
            directory: pebble.directory.clone(),
            email: None,
            ca,
            http_port,
            weekly_namespace_limit: 25,
        };
        Self { api, options, name_server, directory, _servers: (named, pebble) }
    }

    /// Runs a controller whose default certificate has these hosts of `web.example.test`.
    fn start(&self, hosts: &[&str], propagation_seconds: u64) -> Process {
        let zones = json!([{
            "name": "example.test", "namespaces": [], "secretName": "dns", "propagationSeconds": propagation_seconds,
            "rfc2136": bind::config(&self.name_server),
        }]);
        let policy = Policy {
            zones: zones.to_string().parse().unwrap(),
            default_certificate: hosts.iter().map(|host| format!("{host}.web.example.test")).collect(),
            ..Policy::default()
        };

        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let handle = runtime.handle().clone();
        let _inside = handle.enter();
        let drain = Drain::new();
        start(
            self.api.client(),
            &self.api.client(),
            self.options.clone(),
            policy,
            Box::new(|_| false),
            &drain,
        );
        Process { runtime: Some(runtime), drain }
    }

    async fn has_record(&self, host: &str) -> bool {
        !bind::texts(&self.name_server, &format!("_acme-challenge.{host}.web.example.test")).await.is_empty()
    }

    /// BIND's journal has the name of every record that was ever added, in wire format.
    fn had_record(&self, host: &str) -> bool {
        let name = format!("_acme-challenge.{host}.web");
        let wire = Vec::from_iter(
            name.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat()),
        );
        let journal = std::fs::read(self.directory.path().join("zone.jnl")).unwrap_or_default();
        journal.windows(wire.len()).any(|window| window == wire)
    }

    fn events(&self) -> String {
        let objects = self.api.objects.lock();
        objects
            .iter()
            .filter(|(path, _)| path.contains("/events/"))
            .map(|(_, event)| event.to_string())
            .collect()
    }

    async fn wait_for_certificate(&self) {
        self.wait_for(async || self.api.get(&format!("{SECRETS}/windlass-default-certificate")).is_some())
            .await;
    }

    async fn wait_for(&self, condition: impl AsyncFn() -> bool) {
        let start = tokio::time::Instant::now();
        while !condition().await {
            assert!(start.elapsed() < TIMEOUT, "{}", self.events());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

async fn serve_challenge(State(api): State<FakeApi>, uri: http::Uri) -> String {
    let all = api.get("/api/v1/namespaces/windlass-ingress/configmaps/acme-challenges").unwrap_or_default();
    let challenge = all["data"][uri.path().rsplit('/').next().unwrap()].as_str().unwrap_or_default();
    challenge.rsplit(' ').next().unwrap().to_owned()
}
