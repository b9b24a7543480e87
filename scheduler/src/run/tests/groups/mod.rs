//! Pod groups: the whole scheduler against an API server in memory, on paused time.

mod bindings;
mod declared_features;
mod nominations;
mod taint_rules;
mod unknown_fields;
mod unserved_apis;
mod victims;

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::time::Duration;

use client::transport::{EventStream, Transport, Write};
use client::{ListOptions, Page, Raw, RawEvent, RawKind, Target, WriteOptions};
use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::*;
use crate::devices::tests as devices;
use crate::groups::{NAME_LABELS, SIZE_LABEL};

#[derive(Debug, Default)]
struct Server(Mutex<Objects>);

#[derive(Debug, Default)]
struct Objects {
    /// By resource and name.
    all: BTreeMap<(String, String), Value>,
    /// Each change, the first with the version 1.
    history: Vec<(String, RawKind, Raw)>,
    watches: Vec<(String, UnboundedSender<RawEvent>)>,
    /// Bindings after which the rest get no response and are lost, as when the scheduler dies.
    bindings_left: Option<usize>,
    /// Whether bindings fail with a timeout instead.
    times_out: bool,
    /// The pods that the scheduler deleted. Their controller replaces them.
    evicted: Vec<String>,
    pod_groups_status: Option<i32>,
    taint_rules_status: Option<i32>,
    /// A resource whose lists are not found.
    unserved: &'static str,
    events: Vec<Value>,
}

impl Objects {
    fn put(&mut self, resource: &str, kind: RawKind, mut object: Value) -> Raw {
        object["metadata"]["resourceVersion"] = (self.history.len() + 1).to_string().into();
        let key = (resource.to_owned(), object["metadata"]["name"].as_str().unwrap().to_owned());
        let json = Raw::from(object.to_string());
        for (_, watch) in self.watches.iter().filter(|(watched, _)| watched == resource) {
            let _ = watch.send(RawEvent { kind, object: json.clone() });
        }
        self.history.push((resource.to_owned(), kind, json.clone()));
        if kind == RawKind::Deleted {
            self.all.remove(&key)
        } else {
            self.all.insert(key, object)
        };
        json
    }

    fn create(&mut self, resource: &str, mut object: Value) {
        object["metadata"]["uid"] = format!("uid-{}", self.history.len()).into();
        self.put(resource, RawKind::Added, object);
    }

    fn pod(&self, name: &str) -> Option<Value> {
        self.all.get(&("pods".to_owned(), name.to_owned())).cloned()
    }

    fn pods(&self) -> impl Iterator<Item = &Value> {
        self.all.iter().filter(|((resource, _), _)| resource == "pods").map(|(_, pod)| pod)
    }

    /// Deletes a pod, and creates one like it that waits.
    fn replace(&mut self, name: &str) {
        let mut pod = self.pod(name).unwrap();
        self.put("pods", RawKind::Deleted, pod.clone());
        (pod["spec"]["nodeName"], pod["status"]) = ("".into(), json!({}));
        self.create("pods", pod);
    }
}

impl Transport for Server {
    fn get(&self, target: &Target) -> Response<Raw> {
        let found =
            self.0.lock().all.get(&(target.resource.clone(), target.name.clone())).map(Value::to_string);
        Box::pin(ready(found.map(Raw::from).ok_or_else(|| status(404))))
    }

    fn list(&self, target: &Target, _: &ListOptions) -> Response<Page> {
        let objects = self.0.lock();
        if let Some(code) = objects.pod_groups_status.filter(|_| target.resource == "podgroups") {
            return Box::pin(ready(Err(status(code))));
        }
        if let Some(code) = objects.taint_rules_status.filter(|_| target.resource == "devicetaintrules") {
            return Box::pin(ready(Err(status(code))));
        }
        if target.resource == objects.unserved {
            return Box::pin(ready(Err(status(404))));
        }
        let found = objects.all.iter().filter(|((resource, _), _)| *resource == target.resource);
        let items = found.map(|(_, object)| object.to_string().into()).collect();
        Box::pin(ready(Ok(Page {
            items,
            resource_version: objects.history.len().to_string(),
            ..Page::default()
        })))
    }

    fn watch(&self, target: &Target, options: &ListOptions) -> Response<EventStream> {
        let (mut objects, (sender, mut events)) = (self.0.lock(), unbounded_channel());
        let since = &objects.history[options.resource_version.parse::<usize>().unwrap()..];
        for (_, kind, json) in since.iter().filter(|(resource, ..)| *resource == target.resource) {
            sender.send(RawEvent { kind: *kind, object: json.clone() }).unwrap();
        }
        objects.watches.push((target.resource.clone(), sender));
        Box::pin(ready(Ok(stream::poll_fn(move |context| events.poll_recv(context)).map(Ok).boxed())))
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        let (mut objects, parse) =
            (self.0.lock(), |json: &Raw| serde_json::from_slice::<Value>(json).unwrap());
        let result = match (target.resource.as_str(), write, objects.pod(&target.name)) {
            ("events", Write::Create(json), _) => {
                objects.events.push(parse(&json));
                Ok("{}".into())
            }
            ("events", ..) => Ok("{}".into()),
            (resource, Write::Update(json), _) => Ok(objects.put(resource, RawKind::Modified, parse(&json))),
            (_, _, None) => Err(status(404)),
            (_, Write::Create(_), _) if objects.times_out => Err(status(504)),
            (_, Write::Create(_), _) if objects.bindings_left == Some(0) => return Box::pin(pending()),
            (_, Write::Create(json), Some(mut pod)) => {
                objects.bindings_left = objects.bindings_left.map(|left| left - 1);
                pod["spec"]["nodeName"] = parse(&json)["target"]["name"].take();
                Ok(objects.put("pods", RawKind::Modified, pod))
            }
            (_, Write::Patch(_, json), Some(mut pod)) => {
                let version = parse(&json)["metadata"]["resourceVersion"].take();
                if version.is_string() && version != pod["metadata"]["resourceVersion"] {
                    return Box::pin(ready(Err(status(409))));
                }
                pod["status"] = api::patch::merge(&pod["status"], &parse(&json)["status"]);
                Ok(objects.put("pods", RawKind::Modified, pod))
            }
            (_, Write::Delete(_), Some(_)) => {
                objects.evicted.push(target.name.clone());
                objects.replace(&target.name);
                Ok("{}".into())
            }
        };
        Box::pin(ready(result))
    }

    fn document(&self, _: &str, _: &str) -> Response<Raw> {
        Box::pin(ready(Err(status(404))))
    }
}

impl Server {
    /// Nodes `n0` and so on, with these CPUs.
    fn with_nodes(cpus: &[usize]) -> Arc<Self> {
        let mut objects = Objects::default();
        for (number, cpus) in cpus.iter().enumerate() {
            let status = json!({"allocatable": {"cpu": cpus.to_string(), "pods": "99"}});
            objects.create("nodes", json!({"metadata": {"name": format!("n{number}")}, "status": status}));
        }
        Arc::new(Self(Mutex::new(objects)))
    }

    /// A pod of one CPU, unless `spec` says otherwise, in the group that its name begins with.
    fn member(&self, name: &str, size: usize, mut spec: Value) {
        let group = name.split('-').next().unwrap();
        let metadata = json!({"name": name, "namespace": "ns", "labels": {NAME_LABELS[0]: group, SIZE_LABEL: size.to_string()},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Job", "name": group, "uid": group, "controller": true}]});
        spec.as_object_mut().unwrap().entry("containers").or_insert(containers(1));
        self.0.lock().create("pods", json!({"metadata": metadata, "spec": spec}));
    }

    fn group(&self, name: &str, size: usize, spec: &Value) {
        (0..size).for_each(|number| self.member(&format!("{name}-{number}"), size, spec.clone()));
    }

    /// Creates the claim `c`, which waits for its first consumer, and returns the spec of a pod that uses it.
    fn unbound_claim(&self) -> Value {
        let class = json!({"metadata": {"name": "sc"}, "provisioner": "csi", "volumeBindingMode": "WaitForFirstConsumer"});
        let claim = json!({"metadata": {"name": "c", "namespace": "ns"}, "spec": {"storageClassName": "sc"}});
        self.0.lock().create("storageclasses", class);
        self.0.lock().create("persistentvolumeclaims", claim);
        json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]})
    }

    /// Creates the device `x` on `n0` and the resource claim `gpu`, and returns the spec of a pod that uses it.
    fn device_claim(&self) -> Value {
        let mut claim = devices::claim("gpu", json!({"requests": [devices::request("r", json!({}))]}));
        claim["metadata"]["namespace"] = "ns".into();
        let mut objects = self.0.lock();
        objects.create("deviceclasses", devices::class());
        objects.create("resourceslices", devices::slice("n0", json!([{"name": "x"}])));
        objects.create("resourceclaims", claim);
        json!({"resourceClaims": [{"name": "c", "resourceClaimName": "gpu"}]})
    }

    fn edit(&self, resource: &str, name: &str, patch: Value) {
        let mut objects = self.0.lock();
        let edited = api::patch::merge(&objects.all[&(resource.to_owned(), name.to_owned())], &patch);
        objects.put(resource, RawKind::Modified, edited);
    }

    /// The `nominatedNodeName` of each version of a pod.
    fn nominations(&self, name: &str) -> Vec<String> {
        let objects = self.0.lock();
        let versions =
            objects.history.iter().map(|(.., json)| serde_json::from_slice::<Value>(json).unwrap());
        let own = versions.filter(|pod| pod["metadata"]["name"] == name);
        own.map(|pod| pod["status"]["nominatedNodeName"].as_str().unwrap_or_default().to_owned()).collect()
    }

    fn schedule(self: &Arc<Self>) -> Drain {
        self.schedule_with(Settings::default())
    }

    fn schedule_with(self: &Arc<Self>, settings: Settings) -> Drain {
        let (client, drain) = (Client::over(self.clone()).unwrap(), Drain::new());
        let running = drain.clone();
        tokio::spawn(async move {
            run(client, settings, AutoscalerArgs::default(), &Health::new(), &running).await
        });
        drain
    }

    /// How many pods of each group are bound.
    fn bound(&self) -> BTreeMap<String, usize> {
        let mut bound = BTreeMap::new();
        for pod in self.0.lock().pods() {
            let group = pod["metadata"]["labels"][NAME_LABELS[0]].as_str().unwrap().to_owned();
            *bound.entry(group).or_default() +=
                usize::from(pod["spec"]["nodeName"].as_str().is_some_and(|node| !node.is_empty()));
        }
        bound
    }

    /// Waits, and returns how many pods of each group are bound, in the order of the groups' names.
    async fn bound_after(&self, seconds: u64) -> Vec<usize> {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        self.bound().into_values().collect()
    }

    fn message(&self, pod: &str) -> String {
        self.0.lock().pod(pod).unwrap()["status"]["conditions"][0]["message"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }
}

fn containers(cpus: usize) -> Value {
    json!([{"name": "c", "resources": {"requests": {"cpu": cpus.to_string()}}}])
}

#[tokio::test(start_paused = true)]
async fn competing_groups_end_up_whole_or_waiting_through_crashes_and_lost_members() {
    for seed in 0..16 {
        let mut random = StdRng::seed_from_u64(seed);
        let cpus: Vec<_> = (0..random.random_range(2..5)).map(|_| random.random_range(2..5)).collect();
        let (server, capacity) = (Server::with_nodes(&cpus), cpus.iter().sum::<usize>());
        let sizes: Vec<_> =
            (0..4).map(|_| random.random_range(capacity / 3 + 1..=capacity * 3 / 4)).collect();
        let mut arrivals: Vec<_> = sizes
            .iter()
            .enumerate()
            .flat_map(|(group, size)| (0..*size).map(move |pod| (group, pod)))
            .collect();
        let mut drain = server.schedule();
        while !arrivals.is_empty() {
            let (group, pod) = arrivals.swap_remove(random.random_range(0..arrivals.len()));
            server.member(&format!("g{group}-{pod}"), sizes[group], json!({}));
            let is_cut_off = server.0.lock().bindings_left.is_some();
            match random.random_range(0..6) {
                0 if !is_cut_off => server.0.lock().bindings_left = Some(random.random_range(0..3)),
                1 => server.0.lock().replace(&format!("g{group}-{pod}")),
                _ => {}
            }
            tokio::time::sleep(Duration::from_millis(random.random_range(0..1500))).await;
            if server.0.lock().bindings_left == Some(0) || arrivals.is_empty() {
                drain.begin();
                server.0.lock().bindings_left = None;
                drain = server.schedule();
            }
        }
        // Each round the running groups lose a member and then end, so all must have run after four.
        for _ in 0..sizes.len() {
            server.bound_after(15).await;
            let running: Vec<_> =
                server.bound().into_iter().filter(|(_, bound)| *bound > 0).map(|(group, _)| group).collect();
            running.iter().for_each(|group| server.0.lock().replace(&format!("{group}-0")));
            server.bound_after(15).await;
            let (bound, size) = (server.bound(), |group: &str| sizes[group[1..].parse::<usize>().unwrap()]);
            let free = capacity.checked_sub(bound.values().sum()).expect("no node is overcommitted");
            for (group, count) in &bound {
                assert!(
                    *count == size(group) || *count == 0 && size(group) > free,
                    "seed {seed}: {bound:?} of {sizes:?} on {cpus:?}"
                );
                for pod in 0..*count {
                    let pod = server.0.lock().pod(&format!("{group}-{pod}")).unwrap();
                    server.0.lock().put("pods", RawKind::Deleted, pod);
                }
            }
        }
        assert_eq!((server.bound().len(), server.0.lock().evicted.len()), (0, 0), "seed {seed}");
        drain.begin();
    }
}

#[tokio::test(start_paused = true)]
async fn a_half_bound_group_is_completed_before_an_earlier_one_starts() {
    let server = Server::with_nodes(&[4]);
    server.group("a", 2, &json!({}));
    (0..4).for_each(|pod| {
        server.member(&format!("b-{pod}"), 4, json!({"nodeName": if pod < 2 { "n0" } else { "" }}))
    });
    server.schedule();
    assert_eq!(server.bound_after(30).await, [0, 4]);
    let expected = r#"pod group "a" needs 2 pods, and only 0 would fit; a-0: 0/1 nodes are available: 1 Insufficient cpu."#;
    assert_eq!(server.message("a-1"), expected);
}

#[tokio::test(start_paused = true)]
async fn the_capacity_of_a_lost_member_is_kept_from_new_groups_until_the_timeout() {
    let server = Server::with_nodes(&[3]);
    server.group("a", 2, &json!({"nodeName": "n0"}));
    server.group("b", 2, &json!({}));
    server.schedule();
    assert_eq!(server.bound_after(5).await, [2, 0]);
    let lost = server.0.lock().pod("a-0").unwrap();
    server.0.lock().put("pods", RawKind::Deleted, lost);
    assert_eq!(server.bound_after(59).await, [1, 0]);
    assert_eq!(server.bound_after(15).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn of_two_halves_one_gives_way_after_the_timeout_if_that_completes_the_other() {
    for (size, expected, evicted) in [(4, [4, 0], 2), (5, [2, 2], 0)] {
        let server = Server::with_nodes(&[2, 2]);
        for (group, node, size) in [("a", "n0", size), ("b", "n1", 5)] {
            (0..size).for_each(|pod| {
                server.member(
                    &format!("{group}-{pod}"),
                    size,
                    json!({"nodeName": if pod < 2 { node } else { "" }}),
                )
            });
        }
        let drain = server.schedule();
        assert_eq!(server.bound_after(59).await, [2, 2]);
        assert_eq!(server.bound_after(200).await, expected);
        assert_eq!(server.0.lock().evicted.len(), evicted);
        drain.begin();
    }
}

#[tokio::test(start_paused = true)]
async fn members_beyond_the_size_are_placed_on_their_own_and_the_largest_go_first() {
    let server = Server::with_nodes(&[3, 1]);
    (0..3).for_each(|pod| server.member(&format!("a-{pod}"), 2, json!({})));
    server.member("a-large", 2, json!({"containers": containers(3)}));
    server.schedule();
    assert_eq!(server.bound_after(30).await, [2]);
    assert_eq!(server.0.lock().pod("a-large").unwrap()["spec"]["nodeName"], "n0");
    assert!(server.message("a-2").starts_with("0/2 nodes are available"), "{}", server.message("a-2"));
}

#[tokio::test(start_paused = true)]
async fn no_member_is_bound_before_the_volumes_of_all_are_ready() {
    let server = Server::with_nodes(&[2]);
    let class = json!({"metadata": {"name": "slow"}, "provisioner": "a.io/disk", "volumeBindingMode": "WaitForFirstConsumer"});
    server.0.lock().create("storageclasses", class);
    let mut claim = json!({"metadata": {"name": "data", "namespace": "ns", "uid": "claim"}, "spec": {"storageClassName": "slow"}});
    server.0.lock().put("persistentvolumeclaims", RawKind::Added, claim.clone());
    server.member("a-0", 2, json!({}));
    server.member(
        "a-1",
        2,
        json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}),
    );
    server.schedule();
    assert_eq!(server.bound_after(70).await, [0]);
    assert_eq!(
        server.message("a-0"),
        r#"pod group "a" starts over: its volumes and devices were not ready within 60s"#
    );
    // A member that goes at the permit stage takes the others with it, and their capacity is free again.
    let gone = server.0.lock().pod("a-0").unwrap();
    server.0.lock().put("pods", RawKind::Deleted, gone);
    server.0.lock().create("persistentvolumes", json!({"metadata": {"name": "disk"}, "spec": {}}));
    claim["spec"]["volumeName"] = "disk".into();
    claim["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
    server.0.lock().put("persistentvolumeclaims", RawKind::Modified, claim);
    assert_eq!(server.bound_after(30).await, [0]);
    assert_eq!(server.message("a-1"), r#"pod group "a" has fewer than the 2 pods that it needs"#);
    server.member("a-2", 2, json!({}));
    assert_eq!(server.bound_after(30).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_without_a_size_is_scheduled_singly_only_if_pod_groups_are_not_served_or_forbidden() {
    for (code, waits_for) in [
        (Some(404), None),
        (Some(403), None),
        (Some(500), Some("cannot list PodGroups")),
        (None, Some("has no size")),
    ] {
        let server = Server::with_nodes(&[1]);
        server.0.lock().pod_groups_status = code;
        let metadata = json!({"name": "a", "namespace": "ns", "labels": {NAME_LABELS[0]: "g"}});
        server.0.lock().create("pods", json!({"metadata": metadata, "spec": {}}));
        let drain = server.schedule();
        assert_eq!(server.bound_after(60).await, [usize::from(waits_for.is_none())], "{code:?}");
        assert!(server.message("a").contains(waits_for.unwrap_or_default()), "{}", server.message("a"));
        let warns = |event: &Value| event["reason"] == "PodGroupIgnored" && event["type"] == "Warning";
        assert_eq!(server.0.lock().events.iter().any(warns), waits_for.is_none(), "{code:?}");
        server.0.lock().pod_groups_status = Some(404);
        assert_eq!(server.bound_after(300).await, [1], "{code:?}");
        drain.begin();
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_arrives_bound_wakes_those_that_waited_for_it() {
    let server = Server::with_nodes(&[2]);
    server.member("a-0", 2, json!({}));
    server.schedule();
    assert_eq!(server.bound_after(5).await, [0]);
    server.member("a-1", 2, json!({"nodeName": "n0"}));
    assert_eq!(server.bound_after(5).await, [2]);
}
