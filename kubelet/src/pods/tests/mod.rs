//! Whole lives of pods, on a runtime and an API server in memory.

pub(crate) mod plan;

mod clock_steps;
mod convergence;
mod eviction;
mod extreme;
mod fixture;
mod lifecycle;
mod pods_api;
mod recovery;
mod resize;
mod shutdown;
mod trial;
mod wall_clock;

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use client::{Cache, Client, Error, Key, Raw, Target};
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestStatus};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;
use process::Drain;
use serde_json::{Value, json};

use super::pod_volumes::PodVolumes;
use super::{AllocationManager, PodWorkers, Shared, pleg};
use crate::cluster::events::Events;
use crate::cluster::{ApiFuture, Cluster};
use crate::cri::tests::fake::FakeRuntime;
use crate::images::ImageManager;
use crate::managers::static_pods;
use crate::node::NodeState;
use crate::node::cgroups::CgroupManager;
use crate::settings::Settings;
use crate::spec::DesiredState;
use crate::spec::downward::DownwardContext;
use crate::volumes::VolumeManager;
use crate::volumes::watches::ObjectWatches;

/// A fake API server that records statuses and deletions.
#[derive(Default)]
pub(crate) struct Server {
    phases: Mutex<Vec<String>>,
    deleted: Mutex<Vec<String>>,
    /// The pod of a test that needs patches applied and watched.
    stored: Mutex<Option<fixture::Stored>>,
    /// Served under every name.
    config_map: Mutex<Option<ConfigMap>>,
    /// How long a GET takes after it has read the object.
    read_delay: Mutex<Option<Duration>>,
    /// Whether every status is rejected as too large.
    rejects_statuses: Mutex<bool>,
    /// How far the server's clock is ahead of the true time. It issues tokens only if this is set.
    clock_offset: Mutex<Option<jiff::SignedDuration>>,
}

impl Cluster for Server {
    fn get_raw<'a>(&'a self, target: &'a Target) -> ApiFuture<'a, Raw> {
        let found = self.config_map.lock().clone().filter(|_| target.resource == "configmaps");
        let not_found =
            || Error::Api(serde_json::from_value(json!({"code": 404, "reason": "NotFound"})).unwrap());
        let delay = *self.read_delay.lock();
        Box::pin(async move {
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            found.map(|map| serde_json::to_vec(&map).unwrap().into()).ok_or_else(not_found)
        })
    }

    /// A token's text is its time of issue.
    fn token<'a>(&'a self, _: &'a Key, request: TokenRequest) -> ApiFuture<'a, TokenRequestStatus> {
        let Some(offset) = *self.clock_offset.lock() else {
            return Box::pin(async { Err(Error::Unreachable("no tokens here".into())) });
        };

        let now = wall_clock::true_time() + offset;
        let lifetime = jiff::SignedDuration::from_secs(request.spec.unwrap().expiration_seconds.unwrap());
        let status = TokenRequestStatus {
            token: Some(now.to_string()),
            expiration_timestamp: Some(Time(now + lifetime)),
        };
        Box::pin(async { Ok(status) })
    }

    fn patch_pod_status<'a>(&'a self, _: &'a Key, patch: Value) -> ApiFuture<'a, Pod> {
        if *self.rejects_statuses.lock() {
            let status = serde_json::from_value(json!({"code": 413})).unwrap();
            return Box::pin(async { Err(Error::Api(status)) });
        }
        let phase = patch["status"]["phase"].as_str().map(str::to_owned);
        self.phases.lock().extend(phase.clone());
        if let Some(stored) = self.stored.lock().as_mut().filter(|_| patch["metadata"]["uid"] == "u") {
            return Box::pin(std::future::ready(stored.patch(&patch)));
        }
        let status = json!({"phase": phase});
        let pod =
            json!({"metadata": {"uid": patch["metadata"]["uid"], "resourceVersion": "1"}, "status": status});
        Box::pin(async { Ok(serde_json::from_value(pod).unwrap()) })
    }

    fn mirror<'a>(&'a self, pod: &'a Pod) -> ApiFuture<'a, Pod> {
        Box::pin(async { Ok(pod.clone()) })
    }

    fn delete_pod<'a>(&'a self, key: &'a Key, _: &'a str) -> ApiFuture<'a, ()> {
        self.deleted.lock().push(key.name.clone());
        Box::pin(async { Ok(()) })
    }
}

struct Node {
    runtime: Arc<FakeRuntime>,
    server: Arc<Server>,
    events: Arc<Mutex<Vec<String>>>,
    directory: tempfile::TempDir,
    /// Added to the flags of each kubelet.
    flags: &'static [&'static str],
    /// For the watches of ConfigMaps and Secrets.
    client: Option<Client>,
}

impl Node {
    fn new() -> Self {
        Self {
            runtime: Arc::new(FakeRuntime::with_images(&["web:1", "web:2"])),
            server: Arc::default(),
            events: Arc::default(),
            directory: tempfile::tempdir().unwrap(),
            flags: &[],
            client: None,
        }
    }

    /// A kubelet that has just been started on this node.
    fn kubelet(&self) -> PodWorkers {
        self.kubelet_with(Cache::of([]))
    }

    fn kubelet_with(&self, services: Cache<Service>) -> PodWorkers {
        let directory = self.directory.path().to_str().unwrap();
        let logs = format!("{directory}/pods-logs");
        let flags = ["kubelet", "--kubeconfig", "none", "--root-dir", directory, "--pod-logs-dir", &logs];
        let periods = ["--shutdown-grace-period=30s", "--shutdown-grace-period-critical-pods=10s"];
        let cluster: Arc<dyn Cluster> = self.server.clone();
        let events = self.events.clone();
        let allocatable = serde_json::from_value(json!({"cpu": "2", "memory": "1Gi"})).unwrap();
        std::fs::create_dir_all(self.directory.path().join("cgroups")).unwrap();
        let shared = Shared {
            settings: Settings::try_parse_from(flags.iter().chain(&periods).chain(self.flags)).unwrap(),
            runtime: self.runtime.clone(),
            cluster: cluster.clone(),
            events: Events::to(move |object, _, reason, _| {
                events.lock().push(format!("{reason} {}", object.field_path.unwrap_or_default()));
            }),
            images: ImageManager::new(self.runtime.clone(), cluster.clone()),
            volumes: Arc::new(VolumeManager::new(cluster, self.directory.path())),
            watches: ObjectWatches::new(self.client.clone(), &Drain::new()),
            cgroups: CgroupManager::in_directory(&self.directory.path().join("cgroups")),
            services,
            node: NodeState { allocatable, ..NodeState::healthy("n1", "10.0.0.9") },
            allocations: AllocationManager::default(),
            devices: Default::default(),
            evictions: Default::default(),
        };
        PodWorkers::new(Arc::new(shared), &Drain::new())
    }

    async fn until(&self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..500 {
            if done(self) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{what} did not happen; calls {:?}, events {:?}", self.runtime.calls(), self.events.lock());
    }

    fn called(&self, call: &str) -> usize {
        self.runtime.calls().iter().filter(|one| *one == call).count()
    }

    /// A kubelet that has started a pod with the one container `web`, and that pod.
    async fn serving(&self) -> (PodWorkers, Pod) {
        let (pods, plain) = (self.kubelet(), pod(json!({"containers": [{"name": "web", "image": "web:1"}]})));
        pods.update_pod("u", DesiredState::Run(Arc::new(plain.clone())));
        self.until("the start", |node| node.called("start web") == 1).await;
        (pods, plain)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The kubelet leaves its mounts to the next one.
        let table = std::fs::read(process::mounts::MOUNT_INFO).unwrap();
        for mount in process::mounts::parse(&table).filter(|one| one.point.starts_with(self.directory.path()))
        {
            let _ = nix::mount::umount(&mount.point);
        }
    }
}

fn pod(spec: Value) -> Pod {
    let mut pod = json!({
        "metadata": {"name": "p", "namespace": "n", "uid": "u", "resourceVersion": "1", "generation": 1},
        "spec": {"restartPolicy": "Always", "terminationGracePeriodSeconds": 7},
        "status": {"phase": "Pending", "qosClass": "BestEffort"}});
    pod["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    serde_json::from_value(pod).unwrap()
}

fn web() -> Pod {
    pod(
        json!({"initContainers": [{"name": "init", "image": "web:1"}], "containers": [{"name": "web", "image": "web:1"}]}),
    )
}

fn deleted(pod: &Pod) -> Pod {
    let mut pod = pod.clone();
    pod.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::now()));
    pod.metadata.deletion_grace_period_seconds = Some(3);
    pod
}

#[tokio::test]
async fn a_pod_starts_in_order_and_ends_when_deleted() {
    let node = Node::new();
    let pods = node.kubelet();
    let web = web();
    pods.update_pod("u", DesiredState::Run(Arc::new(web.clone())));
    node.until("the init container's start", |node| node.called("start init") == 1).await;
    assert_eq!(node.called("start web"), 0);
    node.runtime.exit("init", 0);
    pods.wake("u");
    node.until("running", |node| node.server.phases.lock().last().is_some_and(|phase| phase == "Running"))
        .await;
    assert_eq!(node.runtime.calls(), ["sandbox", "start init", "start web"]);
    let events = ["Pulled", "Created", "Started"];
    let expected = [("initContainers", "init"), ("containers", "web")]
        .into_iter()
        .flat_map(|(list, name)| events.map(|event| format!("{event} spec.{list}{{{name}}}")));
    assert_eq!(*node.events.lock(), expected.collect::<Vec<_>>());

    pods.update_pod("u", DesiredState::Run(Arc::new(deleted(&web))));
    node.until("the deletion", |node| *node.server.deleted.lock() == ["p"]).await;
    assert_eq!(node.called("stop web within 3 s"), 1);
    pods.update_pod("u", DesiredState::Remove(Some(Arc::new(web))));
    node.until("the removal", |node| node.called("remove sandbox") == 1).await;
}

#[tokio::test]
async fn a_new_kubelet_adopts_what_runs() {
    let node = Node::new();
    let (first, plain) = node.serving().await;
    first.stop();
    let second = node.kubelet();
    second.update_pod("u", DesiredState::Run(Arc::new(plain)));
    node.runtime.exit("web", 1);
    second.wake("u");
    node.until("the restart", |node| node.called("start web") == 2).await;
    assert_eq!(node.called("sandbox"), 1, "the sandbox is the old one");
}

#[tokio::test]
async fn an_orphaned_pod_is_removed() {
    let node = Node::new();
    let (first, _) = node.serving().await;
    first.stop();
    node.kubelet().remove_orphan("u");
    node.until("the removal", |node| node.called("remove sandbox") == 1).await;
    assert_eq!(node.called("stop web within 10 s"), 1);
}

#[tokio::test]
async fn a_pod_that_returns_after_it_was_found_orphaned_stays() {
    let node = Node::new();
    let (pods, _) = node.serving().await;
    pods.remove_orphan("u");
    assert_eq!(pods.list().len(), 1);
}

#[tokio::test]
async fn the_largest_grace_period_does_not_overflow() {
    let node = Node::new();
    let (pods, plain) = node.serving().await;
    let mut deleted = deleted(&plain);
    deleted.metadata.deletion_grace_period_seconds = Some(i64::MAX);
    pods.update_pod("u", DesiredState::Run(Arc::new(deleted)));
    node.until("the deletion", |node| *node.server.deleted.lock() == ["p"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_static_pod_waits_until_its_older_version_is_gone() {
    let node = Node::new();
    let manifests = tempfile::tempdir().unwrap();
    let write = |grace| {
        let container =
            json!({"name": "web", "image": "web:1", "ports": [{"containerPort": 80, "hostPort": 80}]});
        let spec = json!({"terminationGracePeriodSeconds": grace, "containers": [container]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec});
        std::fs::write(manifests.path().join("web.json"), pod.to_string()).unwrap();
    };
    write(5);
    static_pods::start(&node.kubelet(), manifests.path().to_owned(), &Drain::new());
    node.until("the start", |node| node.called("start web") == 1).await;
    write(50);
    node.until("the next version's start", |node| node.called("start web") == 2).await;
    let expected = ["sandbox", "start web", "stop web within 5 s", "remove sandbox", "sandbox", "start web"];
    assert_eq!(node.runtime.calls(), expected);
}

#[tokio::test]
async fn a_removed_pod_releases_its_allocation_at_once() {
    let node = Node::new();
    let pods = node.kubelet();
    let ports = json!([{"containerPort": 80, "hostPort": 80}]);
    let old = Arc::new(pod(json!({"containers": [{"name": "web", "image": "web:1", "ports": ports}]})));
    pods.update_pod("u", DesiredState::Run(old.clone()));
    node.until("the start", |node| node.called("start web") == 1).await;
    let mut new = Pod::clone(&old);
    new.metadata.uid = Some("v".to_owned());
    let admitted = || pods.shared().allocations.admit(&Arc::new(new.clone()), false, &Default::default());
    assert!(admitted().is_err());
    pods.update_pod("u", DesiredState::Remove(Some(old)));
    assert!(admitted().is_ok());
}

#[tokio::test]
async fn contents_that_could_not_be_refreshed_are_tried_again() {
    let node = Node::new();
    let pods = node.kubelet();
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let shows = pod(json!({
        "containers": [{"name": "web", "volumeMounts": mounts}],
        "volumes": [{"name": "v", "configMap": {"name": "away"}}]}));
    let (shows, mut storage) = (Arc::new(shows), PodVolumes::new(Arc::default()));
    for _ in 0..2 {
        assert!(storage.refresh(pods.shared(), &shows, &DownwardContext::default()).await.is_some());
    }
}

#[tokio::test]
async fn pod_directories_are_closed_to_other_users() {
    let node = Node::new();
    node.kubelet();
    for directory in ["pods", "memory"] {
        let found = std::fs::metadata(node.directory.path().join(directory)).unwrap();
        assert_eq!(found.permissions().mode() & 0o007, 0, "{directory}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_orphans_are_removed() {
    let node = Node::new();
    let (first, plain) = node.serving().await;
    first.stop();
    let drain = Drain::new();
    drain.spawn_until_drain("test", pleg::run(node.kubelet(), Cache::of([plain]), drain.clone()));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(node.called("remove sandbox"), 0, "its worker is still to come");
    drain.begin();
    drain.spawn("test", pleg::run(node.kubelet(), Cache::of([]), Drain::new()));
    node.until("the removal", |node| node.called("remove sandbox") == 1).await;
}

#[tokio::test]
async fn the_sweep_spares_another_clusters_pods_and_unrelated_directories() {
    const UID: &str = "3f0c1a52-7b1e-4c55-9d40-5a6e2b8c9d01";
    const PROCESS: &str = "cgroups/kubepods/besteffort/podUID/db/cgroup.procs";

    for (files, is_swept) in [
        (&["pods/UID/etc-hosts"][..], true),
        (&["pods/UID/allocation.json", PROCESS], true),
        (&[PROCESS], true),
        (&["pods/UID/etc-hosts", PROCESS], false),
        (&["pods-logs/shop_db_UID/0.log", PROCESS], false),
        (&["pods/manifests/web.yaml", "pods-logs/my_app_logs/a"], false),
    ] {
        let node = Node::new();
        for file in files {
            let path = node.directory.path().join(file.replace("UID", UID));
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "77\n").unwrap();
        }

        let found = super::orphans::find(node.kubelet().shared(), |_| false);
        assert_eq!(Vec::from_iter(found), Vec::from_iter(is_swept.then_some(UID)), "{files:?}");
    }
}
