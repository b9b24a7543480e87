//! A controller that follows events, or starts from its journals, must end up as one that has just listed everything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::transport::{EventStream, Transport, Write};
use client::{Client, Error, ListOptions, Page, Raw, Target, WriteOptions};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, pending};
use parking_lot::Mutex;
use process::Drain;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::routes::state::{Shared, State};
use crate::table;

const SEEDS: u64 = 10;
const ROUNDS: usize = 40;
const NAMES: [&str; 2] = ["a", "b"];

/// An API server that never responds: the tests deliver the events themselves.
#[derive(Debug, Default)]
struct SilentApi {
    /// The label selector of the last list of each resource.
    selectors: Mutex<BTreeMap<String, String>>,
}

/// A controller's state, with the watches that it has once it serves an Ingress.
struct Watching {
    shared: Arc<Shared>,
    api: Arc<SilentApi>,
    client: Client,
}

#[tokio::test]
async fn settled_routes_endpoints_and_warnings_equal_those_of_a_fresh_start() {
    for seed in 0..SEEDS {
        let mut random = StdRng::seed_from_u64(seed);
        let controller = Watching::start(Shared::default());
        controller.shared.apply(Kind::Ingress, &list([]));
        let mut objects = BTreeMap::new();
        let mut served = controller.build();

        for round in 0..ROUNDS {
            // Several events may arrive before the builder's turn.
            for _ in 0..random.random_range(1..3) {
                let (kind, object) = random_object(&mut random);
                let id = (kind, object["metadata"]["name"].to_string());
                let change = if random.random_bool(0.1) { RawKind::Deleted } else { RawKind::Modified };
                let event = RawEvent { kind: change, object: object.to_string().into() };
                controller.shared.apply(kind, &ReflectorEvent::Changed(event));
                objects.insert(id, (change == RawKind::Modified).then_some(object));
            }
            if controller.shared.stale.notified().now_or_never().is_some() {
                served = controller.build();
            }

            let mut fresh = Fixture::default();
            fresh.change(RawKind::Modified, &class());
            for object in objects.values().flatten() {
                fresh.change(RawKind::Modified, object);
            }
            assert_eq!(summary(&served), summary(&fresh.build()), "seed {seed}, round {round}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_watch_of_nodes_follows_a_node_list_from_the_journal() {
    let directory = tempfile::tempdir().unwrap();
    let start =
        || Watching::start(Shared { cache_directory: Some(directory.path().into()), ..Shared::default() });
    let nodes =
        list([json!({"metadata": {"name": "nodes"}, "data": {"names": "worker", "selector": "edge"}})]);
    start().shared.apply(Kind::NodeList, &nodes);

    let restarted = start();
    assert!(restarted.shared.state.lock().restore());
    restarted.update_watches();
    restarted.shared.apply(Kind::NodeList, &nodes);
    restarted.update_watches();
    tokio::time::sleep(Duration::from_secs(1)).await;

    assert_eq!(restarted.api.selectors.lock()["nodes"], "edge");
}

#[test]
fn no_watch_brings_all_secrets_or_configmaps() {
    let cluster = Cluster::default();
    let options = |kind| crate::routes::state::list_options(&cluster, kind);

    // Helm's releases, for one, are Secrets of another type.
    assert_eq!(options(Kind::Secret).fields, "type=kubernetes.io/tls");
    for kind in [Kind::SecretCopy, Kind::HostRecord, Kind::NodeList, Kind::Challenges] {
        assert_eq!(cluster.target(kind).unwrap().namespace, "windlass-ingress");
        assert!(!options(kind).labels.is_empty() || !options(kind).fields.is_empty(), "{kind:?}");
    }
}

#[test]
fn a_status_invalidates_the_table_only_if_the_build_reads_it() {
    let service = |gateway: &str| {
        let annotations = json!({"windlass.dev/gateway": gateway});
        json!({"kind": "Service", "metadata": {"namespace": "windlass-ingress", "name": "gw", "annotations": annotations}})
    };

    for (before, after, expected) in [
        (ingress("a", "windlass", false), ingress("a", "windlass", true), Invalidated::Nothing),
        (
            ingress("a", "missing", false),
            ingress("a", "missing", true),
            Invalidated::Object(client::Key::new("app", "a")),
        ),
        (service("app/edge"), service("app/edge"), Invalidated::Nothing),
        (service(""), service("app/edge"), Invalidated::Table),
    ] {
        let mut fixture = Fixture::new();
        fixture.change(RawKind::Modified, &before);
        assert_eq!(fixture.change(RawKind::Modified, &after), expected, "{after}");
    }
}

impl Watching {
    fn start(shared: Shared) -> Self {
        let api = Arc::<SilentApi>::default();
        let controller = Self { shared: Arc::new(shared), client: Client::over(api.clone()).unwrap(), api };

        controller.update_watches();
        controller.shared.apply(Kind::IngressClass, &list([class()]));
        controller.shared.apply(Kind::Ingress, &list([ingress("a", "windlass", false)]));
        controller.update_watches();
        controller
    }

    fn update_watches(&self) {
        self.shared.watch(&mut self.shared.state.lock(), &self.client, &Drain::new());
    }

    fn build(&self) -> (Table, Report) {
        let State { cluster, cache, plan, .. } = &mut *self.shared.state.lock();
        let ports = Ports { http: 80, https: 443, gateway: Vec::new(), dedicated: None };
        plan.update(cluster, &ports, false, cache, &mut plan::Changes::default());
        (plan.table.clone(), Report { warnings: plan.report.warnings.clone(), ..Report::default() })
    }
}

/// The warnings, and each host's backends and endpoints.
fn summary((table, report): &(Table, Report)) -> Vec<String> {
    let mut lines = Vec::from_iter(report.warnings.iter().map(|warning| format!("{warning:?}")));
    lines.sort();
    for host in NAMES {
        let rule = rule(table, 80, Request::get(format!("http://{host}/")));
        lines.extend(rule.iter().flat_map(|rule| &rule.backends).map(|backend| match &backend.target {
            table::Target::Upstream(upstream) => {
                format!("{host} {} {:?}", upstream.name(), upstream.endpoints())
            }
            table::Target::Status(status) => format!("{host} {status}"),
        }));
    }
    lines
}

fn random_object(random: &mut StdRng) -> (Kind, Value) {
    let kind = [Kind::Ingress, Kind::Service, Kind::EndpointSlice][random.random_range(0..3)];
    let has_address = random.random();
    let mut pick = |choices: [&'static str; 2]| choices[random.random_range(0..2)];

    let object = match kind {
        Kind::Ingress => ingress(pick(NAMES), pick(["windlass", "missing"]), has_address),
        Kind::Service => json!({
            "kind": "Service",
            "metadata": {"namespace": "app", "name": pick(NAMES)},
            "spec": {"ports": [{"name": pick(["web", "admin"]), "port": 80}]},
        }),
        _ => json!({
            "kind": "EndpointSlice",
            "metadata": {"namespace": "app", "name": pick(NAMES), "labels": {"kubernetes.io/service-name": pick(NAMES)}},
            "ports": [{"name": "web", "port": 8080}, {"name": "admin", "port": 9090}],
            "endpoints": [{"addresses": [pick(["10.244.0.1", "10.244.0.2"])]}],
        }),
    };
    (kind, object)
}

fn class() -> Value {
    json!({"kind": "IngressClass", "metadata": {"name": "windlass"}, "spec": {"controller": plan::CONTROLLER}})
}

/// An Ingress whose host and Service have its name.
fn ingress(name: &str, class: &str, has_address: bool) -> Value {
    let path = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}});
    json!({
        "kind": "Ingress",
        "metadata": {"namespace": "app", "name": name},
        "spec": {"ingressClassName": class, "rules": [{"host": name, "http": {"paths": [path]}}]},
        "status": {"loadBalancer": {"ingress": Vec::from_iter(has_address.then(|| json!({"ip": "10.0.0.1"})))}},
    })
}

fn list(objects: impl IntoIterator<Item = Value>) -> ReflectorEvent {
    ReflectorEvent::Replaced(
        objects.into_iter().map(|object| object.to_string().into()).collect(),
        String::new(),
    )
}

impl Transport for SilentApi {
    fn list(&self, target: &Target, options: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
        self.selectors.lock().insert(target.resource.clone(), options.labels.clone());
        pending().boxed()
    }

    fn watch(&self, target: &Target, _: &ListOptions) -> BoxFuture<'static, Result<EventStream, Error>> {
        panic!("unexpected watch of {target:?}")
    }

    fn get(&self, target: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected GET of {target:?}")
    }

    fn write(
        &self,
        target: &Target,
        _: Write,
        _: &WriteOptions<'_>,
    ) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected write to {target:?}")
    }

    fn document(&self, path: &str, _: &str) -> BoxFuture<'static, Result<Raw, Error>> {
        panic!("unexpected GET of {path}")
    }
}
