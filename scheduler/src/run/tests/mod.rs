//! The whole scheduler against a scripted API server whose watches report nothing, on paused time.

mod claims;
mod groups;
mod properties;
mod requeues;

use std::future::{pending, ready};
use std::time::Duration;

use client::transport::{EventStream, Transport, Write};
use client::{Delta, Error, ListOptions, Page, Raw, Target, WriteOptions};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;

type Response<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

#[derive(Debug)]
struct Server {
    /// Each with its resource.
    objects: Vec<(&'static str, Value)>,
    /// What becomes of a write, by the name of its object.
    outcome: fn(&str) -> Result<(), Error>,
    /// As `binding NAME`, `update NAME` or `delete UID`.
    writes: Mutex<Vec<String>>,
}

impl Transport for Server {
    fn get(&self, target: &Target) -> Response<Raw> {
        let found = self.objects.iter().find(|(_, object)| object["metadata"]["name"] == target.name);
        Box::pin(ready(found.map(|(_, object)| object.to_string().into()).ok_or_else(|| status(404))))
    }

    fn list(&self, target: &Target, _: &ListOptions) -> Response<Page> {
        let found = self.objects.iter().filter(|(resource, _)| *resource == target.resource);
        let items = found.map(|(_, object)| object.to_string().into()).collect();
        Box::pin(ready(Ok(Page { items, resource_version: "1".to_owned(), ..Page::default() })))
    }

    fn watch(&self, _: &Target, _: &ListOptions) -> Response<EventStream> {
        Box::pin(pending())
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        let mut writes = self.writes.lock();
        match write {
            Write::Update(_) => {
                writes.push(format!("update {}", target.name));
                return Box::pin(pending());
            }
            Write::Delete(request) => {
                let uid = request.options.and_then(|options| options.preconditions?.uid);
                writes.push(format!("delete {}", uid.unwrap_or_default()));
            }
            _ if target.subresource == "binding" => writes.push(format!("binding {}", target.name)),
            _ => {}
        }
        Box::pin(ready((self.outcome)(&target.name).map(|()| "{}".into())))
    }

    fn document(&self, _: &str, _: &str) -> Response<Raw> {
        Box::pin(ready(Err(status(404))))
    }
}

fn status(code: i32) -> Error {
    Error::Api(serde_json::from_value(json!({"code": code})).expect("a status"))
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "uid": format!("uid-{name}")}, "spec": spec})
}

/// The writes of the first 40 seconds in a cluster whose one node takes `max_pods` pods.
async fn writes(
    max_pods: &str,
    mut objects: Vec<(&'static str, Value)>,
    outcome: fn(&str) -> Result<(), Error>,
) -> Vec<String> {
    objects
        .push(("nodes", json!({"metadata": {"name": "n"}, "status": {"allocatable": {"pods": max_pods}}})));
    let server = Arc::new(Server { objects, outcome, writes: Mutex::default() });
    let (client, drain) = (Client::over(server.clone()).expect("a client"), Drain::new());
    let ended = tokio::time::timeout(
        Duration::from_secs(40),
        run(client, Settings::default(), AutoscalerArgs::default(), &Health::new(), &drain),
    )
    .await;
    assert!(ended.is_err());
    drain.begin();
    server.writes.lock().clone()
}

fn two_pods() -> Vec<(&'static str, Value)> {
    ["a", "b"].map(|name| ("pods", object(name, json!({})))).into()
}

#[tokio::test(start_paused = true)]
async fn a_lost_bind_response_keeps_the_pod_assumed_and_a_rejection_does_not() {
    let lost = writes("1", two_pods(), |_| Err(Error::Unreachable("lost".into()))).await;
    assert!(lost.len() > 1 && lost.iter().all(|write| write == "binding a"), "{lost:?}");
    let rejected = writes("1", two_pods(), |_| Err(status(403))).await;
    assert!(rejected.iter().any(|write| write == "binding b"), "{rejected:?}");
}

#[tokio::test(start_paused = true)]
async fn a_binding_that_the_watch_never_shows_is_sent_again() {
    assert_eq!(writes("1", two_pods(), |_| Ok(())).await, ["binding a", "binding a"]);
}

#[tokio::test(start_paused = true)]
async fn a_victim_is_deleted_by_uid_and_only_for_a_pod_that_still_waits() {
    let pods = vec![
        ("pods", object("low", json!({"nodeName": "n"}))),
        ("pods", object("high", json!({"priority": 9}))),
    ];
    assert_eq!(writes("1", pods.clone(), |_| Ok(())).await, ["delete uid-low"]);
    let gone = |name: &str| if name == "high" { Err(status(404)) } else { Ok(()) };
    assert_eq!(writes("1", pods, gone).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_placeholder_and_its_pod_take_one_place_together() {
    let nowhere = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{}]}});
    let spec = json!({"priority": 9, "preemptionPolicy": "Never", "affinity": {"nodeAffinity": nowhere}});
    let mut placeholder = object("placeholder", spec);
    placeholder["metadata"]["labels"] = json!({"windlass.dev/placeholder-for": "uid-db"});
    placeholder["status"] = json!({"nominatedNodeName": "n"});

    for db in [Some(object("db", json!({"nodeName": "n"}))), None] {
        let mut pods = two_pods();
        pods.push(("pods", placeholder.clone()));
        pods.extend(db.map(|db| ("pods", db)));

        let mut writes = writes("2", pods, |_| Ok(())).await;
        writes.dedup();
        assert_eq!(writes, ["binding a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_static_volume_is_reserved_for_one_claim() {
    let class = json!({"metadata": {"name": "local"}, "provisioner": api::volume::NO_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"});
    let volume = json!({"storageClassName": "local", "capacity": {"storage": "1"}});
    let mut objects = vec![("storageclasses", class)];
    objects.extend(["v1", "v2"].map(|name| ("persistentvolumes", object(name, volume.clone()))));
    for name in ["a", "b", "c"] {
        objects.push((
            "pods",
            object(name, json!({"volumes": [{"persistentVolumeClaim": {"claimName": name}}]})),
        ));
        objects.push(("persistentvolumeclaims", object(name, json!({"storageClassName": "local"}))));
    }
    assert_eq!(writes("9", objects, |_| Ok(())).await, ["update v1", "update v2"]);
}

#[test]
fn the_cache_tracks_recreated_pods_and_nodes_and_an_undone_binding() {
    let empty = crate::tests::snapshot([]);
    let shared = Shared::new(State::new(&Settings::default(), empty.volumes, empty.devices));
    let list = |kind, objects: &[Value]| {
        let listed = objects.iter().map(|object| Delta::Listed(object.to_string().into()));
        let mut handler = EventHandler::new(kind, Detail::Usage);
        for delta in [Delta::ListBegins].into_iter().chain(listed).chain([Delta::ListEnds(String::new())]) {
            handler.apply(delta, &shared);
        }
    };
    let node = [json!({"metadata": {"name": "n"}})];
    let pod =
        |uid: &str, node: &str| [json!({"metadata": {"name": "p", "uid": uid}, "spec": {"nodeName": node}})];
    let counted = || Vec::from_iter(shared.lock().cluster.view().nodes.iter().map(|node| node.pods.len()));
    list(Kind::Nodes, &node);
    list(Kind::Pods, &pod("first", ""));
    let first = shared.lock().queue.take(Instant::now()).unwrap();

    list(Kind::Pods, &pod("second", "n"));
    assert!(!shared.lock().queue.is_in_flight(&first));
    assert!(!shared.lock().forget_assumed(&first));
    list(Kind::Nodes, &[]);
    assert_eq!(counted(), [0; 0]);
    list(Kind::Nodes, &node);
    assert_eq!(counted(), [1]);

    list(Kind::Pods, &pod("second", ""));
    assert_eq!(counted(), [0]);
    assert_eq!(&*shared.lock().queue.take(Instant::now()).unwrap().uid, "second");
    list(Kind::Pods, &pod("second", "n"));
    list(Kind::Pods, &[]);
    assert_eq!(counted(), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_binding_that_panics_frees_its_capacity_for_the_next_pod() {
    let outcome = |name: &str| if name == "a" { panic!("on purpose") } else { Ok(()) };
    let writes = writes("1", two_pods(), outcome).await;
    assert_eq!(writes[..2], ["binding a", "binding b"]);
}

#[test]
fn a_pod_that_cannot_be_read_keeps_its_capacity_until_it_is_deleted() {
    let cluster = crate::tests::snapshot([]);
    let shared = Shared::new(State::new(&Settings::default(), cluster.volumes, cluster.devices));
    let mut handler = EventHandler::new(Kind::Pods, Detail::Usage);
    let placed = || shared.lock().cluster.keys().count();
    let mut pod = object("p", json!({"nodeName": "n"}));
    pod["status"] = json!({"startTime": "-0001-12-31T23:00:00Z"});
    handler.apply(Delta::Listed(pod.to_string().into()), &shared);
    assert_eq!(placed(), 1);
    pod["spec"]["priority"] = "high".into();
    for delta in
        [Delta::ListBegins, Delta::Listed(pod.to_string().into()), Delta::ListEnds(Default::default())]
    {
        handler.apply(delta, &shared);
    }
    assert_eq!(placed(), 1);
    handler.update(&pod.to_string().into(), true, &shared);
    assert_eq!(placed(), 0);
}

#[test]
fn pods_without_a_workload_are_spread_by_their_services() {
    use crate::tests::{node, pod_with, snapshot};

    let empty = snapshot([]);
    let shared = Shared::new(State::new(&Settings::default(), empty.volumes, empty.devices));
    let pod = pod_with("new", json!({"app": "db", "role": "reader"}), json!({}));
    for (name, app, role) in [("a", "db", "reader"), ("b", "db", "writer"), ("c", "web", "reader")] {
        let node = node(name, json!({"labels": {"kubernetes.io/hostname": name}}));
        shared.lock().node_changed(crate::node::NodeProperties::new(node.object().clone()));
        shared.lock().move_to(name, pod_with(name, json!({"app": app, "role": role}), json!({})).into());
    }

    for (namespace, selectors, expected) in [
        ("default", vec![json!({"app": "db"}), json!({"role": "reader"})], "bc"),
        ("default", vec![json!({"app": "db"})], "c"),
        ("default", vec![json!({"app": "web"}), json!({}), json!(null)], "abc"),
        ("other", vec![json!({"app": "db"})], "abc"),
    ] {
        let mut handler = EventHandler::new(Kind::Services, Detail::Usage);
        handler.apply(Delta::ListBegins, &shared);
        for (number, selector) in selectors.iter().enumerate() {
            let mut service = object(&format!("s{number}"), json!({"selector": selector}));
            service["metadata"]["namespace"] = json!(namespace);
            handler.apply(Delta::Listed(service.to_string().into()), &shared);
        }
        handler.apply(Delta::ListEnds(String::new()), &shared);

        let state = shared.lock();
        let ranked =
            crate::framework::rank(&crate::plugins::default_profile(), &pod, state.cluster.view()).unwrap();
        let highest = ranked.iter().map(|(_, score)| *score).max().unwrap();
        let best: String =
            ranked.iter().filter(|(_, score)| *score == highest).map(|(node, _)| node.name()).collect();
        assert_eq!(best, expected, "{namespace} {selectors:?}");
    }
}
