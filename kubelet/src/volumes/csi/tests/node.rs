//! A node for unit tests: real volumes and plugin watcher, an API server in memory, and a CSI driver.

use std::collections::BTreeMap;
use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::transport::{EventStream, Transport, Write};
use client::{Client, Error, ListOptions, Page, Raw, RawEvent, RawKind, Target, WriteOptions};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::{NodeStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use parking_lot::Mutex;
use process::Drain;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, watch};
use tokio_stream::wrappers::{UnboundedReceiverStream, WatchStream};

use super::driver::{NAME, TestDriver};
use crate::cluster::events::Events;
use crate::plugins::PluginWatcher;
use crate::spec::downward::DownwardContext;
use crate::volumes::{Flags, MountedVolume, Start, VolumeManager, unmount};

/// A bound against hanging.
const TIMEOUT: Duration = Duration::from_secs(120);

type Response<T> = BoxFuture<'static, Result<T, Error>>;

/// Objects by `RESOURCE/NAME`. Every patch is a merge patch. Only the watches of CSIDrivers and of the group
/// `certificates.k8s.io` have events.
#[derive(Clone, Debug, Default)]
pub(crate) struct Api(Arc<Mutex<BTreeMap<String, Value>>>, watch::Sender<Value>, Arc<Mutex<Traffic>>);

/// Prefixes are those of the objects' keys.
#[derive(Debug, Default)]
struct Traffic {
    watches: Vec<(String, UnboundedSender<RawEvent>)>,
    /// The prefix whose lists get a 404.
    unserved: String,
    /// The kubelet's events, as `REASON: MESSAGE`.
    events: Vec<String>,
}

const CERTIFICATES: &str = "certificates.k8s.io";

/// The prefix of the keys that a list or a watch selects.
fn prefix(target: &Target, options: &ListOptions) -> String {
    let name = options.fields.split_once("metadata.name=").map_or("", |(_, name)| name);
    format!("{}/{name}", target.resource)
}

impl Api {
    pub(crate) fn all(&self, prefix: &str) -> Vec<Value> {
        self.0
            .lock()
            .iter()
            .filter(|(key, _)| key.starts_with(prefix))
            .map(|(_, object)| object.clone())
            .collect()
    }

    /// Returns how many objects there were.
    pub(crate) fn delete_all(&self, prefix: &str) -> usize {
        let deleted = Vec::from_iter(self.0.lock().extract_if(.., |key, _| key.starts_with(prefix)));
        deleted.iter().for_each(|(key, object)| self.send(key, RawKind::Deleted, object));
        deleted.len()
    }

    /// The number of open watches.
    pub(crate) fn watches(&self, prefix: &str) -> usize {
        let traffic = self.2.lock();
        traffic.watches.iter().filter(|(own, sender)| own.starts_with(prefix) && !sender.is_closed()).count()
    }

    pub(crate) fn stop_serving(&self, prefix: &str) {
        self.2.lock().unserved = prefix.to_owned();
    }

    pub(crate) fn events(&self) -> Vec<String> {
        self.2.lock().events.clone()
    }

    fn send(&self, key: &str, kind: RawKind, object: &Value) {
        for (_, sender) in self.2.lock().watches.iter().filter(|(prefix, _)| key.starts_with(prefix)) {
            _ = sender.send(RawEvent { kind, object: object.to_string().into() });
        }
    }

    pub(crate) fn read(&self, key: &str) -> Value {
        self.0.lock().get(key).cloned().unwrap_or_default()
    }

    /// Changes the object, which is created if it is missing.
    pub(crate) fn merge(&self, key: &str, patch: &Value) -> Value {
        let mut objects = self.0.lock();
        let name = key.split_once('/').unwrap().1;
        let object =
            objects.entry(key.to_owned()).or_insert_with(|| json!({"metadata": {"name": name, "uid": name}}));
        *object = api::patch::merge(object, patch);
        if key.starts_with("csidrivers/") {
            self.1.send_replace(object.clone());
        }
        self.send(key, RawKind::Modified, object);
        object.clone()
    }
}

fn respond(object: Value) -> Response<Raw> {
    let missing = || Error::Api(Status { code: Some(404), ..Status::default() }.into());
    Box::pin(ready(if object.is_null() { Err(missing()) } else { Ok(object.to_string().into()) }))
}

impl Transport for Api {
    fn get(&self, target: &Target) -> Response<Raw> {
        respond(self.read(&format!("{}/{}", target.resource, target.name)))
    }

    fn list(&self, target: &Target, options: &ListOptions) -> Response<Page> {
        if self.2.lock().unserved == prefix(target, options) {
            return Box::pin(ready(Err(Error::Api(Status { code: Some(404), ..Status::default() }.into()))));
        }
        let objects = match target.resource.as_str() {
            "csidrivers" => vec![self.1.borrow().clone()],
            _ if target.group == CERTIFICATES => self.all(&prefix(target, options)),
            _ => vec![self.read("nodes/n1")],
        };
        let items = objects.iter().map(|object| object.to_string().into()).collect();
        Box::pin(ready(Ok(Page { items, resource_version: "1".to_owned(), ..Page::default() })))
    }

    fn watch(&self, target: &Target, options: &ListOptions) -> Response<EventStream> {
        if target.group == CERTIFICATES {
            let (sender, receiver) = unbounded_channel();
            self.2.lock().watches.push((prefix(target, options), sender));
            return Box::pin(ready(Ok(UnboundedReceiverStream::new(receiver).map(Ok).boxed())));
        }
        if target.resource == "csidrivers" {
            let modified =
                |object: Value| Ok(RawEvent { kind: RawKind::Modified, object: object.to_string().into() });
            return Box::pin(ready(Ok(WatchStream::new(self.1.subscribe()).map(modified).boxed())));
        }
        Box::pin(ready(Ok(futures_util::stream::pending().boxed())))
    }

    fn write(&self, target: &Target, write: Write, _: &WriteOptions<'_>) -> Response<Raw> {
        let (Write::Create(body) | Write::Update(body) | Write::Patch(_, body)) = write else {
            panic!("nothing is to be deleted")
        };
        let body: Value = serde_json::from_slice(&body).unwrap();
        if target.subresource == "token" {
            return respond(
                json!({"status": {"token": "secret-token", "expirationTimestamp": "2100-01-01T00:00:00Z"}}),
            );
        }
        let name = body["metadata"]["name"].as_str().unwrap_or(&target.name);
        respond(self.merge(&format!("{}/{name}", target.resource), &body))
    }

    fn document(&self, _: &str, _: &str) -> Response<Raw> {
        respond(Value::Null)
    }
}

pub(crate) struct TestNode {
    pub(crate) api: Api,
    pub(super) driver: TestDriver,
    pub(crate) volumes: Arc<VolumeManager>,
    pub(crate) root: PathBuf,
    kubelet: Drain,
    drain: Drain,
    _directory: tempfile::TempDir,
}

impl TestNode {
    /// A node without a driver. The claim `data` is bound to the CSI volume `pv`, which needs no attachment.
    pub(crate) async fn new() -> Self {
        let (directory, api, drain) = (tempfile::tempdir().unwrap(), Api::default(), Drain::new());
        api.merge("nodes/n1", &json!({"metadata": {"resourceVersion": "1"}}));
        let driver = json!({"attachRequired": false, "volumeLifecycleModes": ["Persistent"]});
        api.merge(&format!("csidrivers/{NAME}"), &json!({"spec": driver}));
        let (size, modes) = (json!({"storage": "1Ki"}), json!(["ReadWriteOnce"]));
        let claim = json!({"spec": {"volumeName": "pv", "accessModes": modes}, "status": {"phase": "Bound", "capacity": size}});
        api.merge("persistentvolumeclaims/data", &claim);
        let csi = json!({"driver": NAME, "volumeHandle": "h"});
        let spec = json!({"claimRef": {"uid": "data"}, "capacity": size, "accessModes": modes, "csi": csi});
        api.merge("persistentvolumes/pv", &json!({"spec": spec}));
        let (root, kubelet) = (directory.path().join("kubelet"), drain.child());
        let (volumes, driver) =
            (start(&api, &root, &kubelet).await, TestDriver::new(directory.path().join("data")));
        Self { api, driver, volumes, root, kubelet, drain, _directory: directory }
    }

    pub(super) async fn with_driver() -> Self {
        let node = Self::new().await;
        assert_eq!(node.plug("driver.sock").await, "");
        node
    }

    /// Starts an instance of the driver, and returns the error of its registration.
    pub(super) async fn plug(&self, socket: &str) -> String {
        self.driver.script.lock().registration = None;
        self.driver.serve(&self.root.join("plugins_registry").join(socket), &self.drain);
        eventually("a registration", || self.driver.script.lock().registration.is_some()).await;
        self.driver.script.lock().registration.clone().unwrap().error
    }

    pub(super) fn unplug(&self, socket: &str) {
        std::fs::remove_file(self.root.join("plugins_registry").join(socket)).unwrap();
    }

    /// Ends the kubelet, calls `meanwhile`, and starts another.
    pub(crate) async fn restart(&mut self, meanwhile: impl FnOnce(&Self)) {
        self.kubelet.begin();
        meanwhile(self);
        self.kubelet = self.drain.child();
        self.volumes = start(&self.api, &self.root, &self.kubelet).await;
    }

    /// Mounts the pod's volume `v`.
    pub(crate) async fn mount(&self, pod: &Pod) -> Result<MountedVolume, String> {
        let mounted = self.volumes.mount(pod, &DownwardContext::default()).await;
        mounted.map(|mounted| mounted["v"].clone()).map_err(|failures| failures[0].message.clone())
    }

    /// Releases the pod, as often as its worker would.
    pub(crate) async fn release(&self, uid: &str) {
        let released = async {
            while self.volumes.release(uid).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, released).await.expect("the pod is released");
    }

    /// Waits until the kubelet is done with all volumes, and returns the driver's calls without repeats.
    pub(super) async fn settled(&self) -> Vec<&'static str> {
        let csi = &self.volumes.started.get().unwrap().csi;
        eventually("the teardown", || csi.state.lock().volumes.is_empty()).await;
        let mut calls = self.calls();
        calls.dedup();
        calls
    }

    /// The stats of the pod's only volume, once they are measured.
    pub(super) async fn stats(&self, pod: &Pod) -> Value {
        let measured = async {
            loop {
                match self.volumes.stats(pod).await.pop() {
                    Some(stats) => return json!(stats),
                    None => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        tokio::time::timeout(TIMEOUT, measured).await.expect("the volume is measured")
    }

    pub(super) fn calls(&self) -> Vec<&'static str> {
        self.driver.script.lock().calls.clone()
    }

    pub(crate) fn change_volume(&self, spec: Value) {
        self.api.merge("persistentvolumes/pv", &json!({"spec": spec}));
    }

    pub(super) fn change_driver(&self, spec: Value) {
        self.api.merge(&format!("csidrivers/{NAME}"), &json!({"spec": spec}));
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.drain.begin();
        _ = unmount::remove(&self.root);
    }
}

/// Starts the volumes, with a task in the role of the status reporter.
async fn start(api: &Api, root: &std::path::Path, drain: &Drain) -> Arc<VolumeManager> {
    let (client, status_changed) = (Client::over(Arc::new(api.clone())).unwrap(), Arc::new(Notify::new()));
    let volumes = Arc::new(VolumeManager::new(Arc::new(client.clone()), root));
    let flags = Flags { local_volume_dir: root.join("local") };
    let traffic = api.2.clone();
    let events =
        Events::to(move |_, _, reason, message| traffic.lock().events.push(format!("{reason}: {message}")));
    let mut watcher = PluginWatcher::new(root);
    volumes.start(
        Start {
            client,
            node: "n1".to_owned(),
            flags,
            disk_threshold: Box::new(|_| None),
            events,
            status_changed: status_changed.clone(),
        },
        &mut watcher,
        drain,
    );
    watcher.start(drain).unwrap();
    volumes.started.get().unwrap().node.synced().await;
    let (api, reported) = (api.clone(), volumes.clone());
    drain.spawn_until_drain("reporter", async move {
        loop {
            let mut status = NodeStatus::default();
            reported.advertise(&mut status);
            api.merge("nodes/n1", &json!({"status": {"volumesInUse": status.volumes_in_use}}));
            reported.started.get().unwrap().csi.node_changed();
            status_changed.notified().await;
        }
    });
    volumes
}

/// A pod that mounts the claim `data` as `v`, with `changes` to its spec.
pub(crate) fn pod(uid: &str, changes: Value) -> Pod {
    let spec = json!({
        "serviceAccountName": "app",
        "containers": [{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}],
    });
    let metadata = json!({"name": "web", "namespace": "ns", "uid": uid});
    serde_json::from_value(json!({"metadata": metadata, "spec": api::patch::merge(&spec, &changes)})).unwrap()
}

pub(super) async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect(what);
}
