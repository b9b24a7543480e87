//! A test node whose API server applies status patches and sends them back through the watch.

use client::Object;
use tokio::time::sleep;

use super::*;
use crate::status::condition;

/// The API server's copy of a pod, and the kubelet that watches it.
pub(super) struct Stored {
    pub(super) pod: Value,
    pub(super) kubelet: PodWorkers,
    pub(super) is_reachable: bool,
    pub(super) writes: usize,
}

impl Stored {
    pub(super) fn patch(&mut self, patch: &Value) -> Result<Pod, Error> {
        if !self.is_reachable {
            return Err(Error::Unreachable("partitioned".into()));
        }
        self.writes += 1;
        Ok(self.apply(patch))
    }

    pub(super) fn apply(&mut self, patch: &Value) -> Pod {
        let schema = &api::resource::find("", "v1", "pods").unwrap().schema;
        self.pod["metadata"]["resourceVersion"] = (self.typed().revision() + 1).to_string().into();
        self.pod = api::patch::strategic(&self.pod, patch, schema).unwrap();
        self.kubelet.update_pod("u", DesiredState::Run(Arc::new(self.typed())));
        self.typed()
    }

    pub(super) fn typed(&self) -> Pod {
        serde_json::from_value(self.pod.clone()).unwrap()
    }
}

/// Time is paused, so it moves only once every task is idle.
pub(super) async fn settle() {
    sleep(Duration::from_millis(10)).await;
}

pub(super) async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

impl Node {
    pub(super) async fn running(spec: Value) -> Self {
        let node = Self::new();
        node.create(node.kubelet(), spec).await;
        node
    }

    /// As [`Self::running`], with the runtime holding back `call`.
    pub(super) async fn holding(call: &str, spec: Value) -> Self {
        let node = Self::new();
        node.runtime.hold(call, true);
        node.create(node.kubelet(), spec).await;
        node
    }

    pub(super) async fn create(&self, kubelet: PodWorkers, spec: Value) {
        *self.server.stored.lock() =
            Some(Stored { pod: json!(pod(spec)), kubelet, is_reachable: true, writes: 0 });
        self.edit(json!({"metadata": {"resourceVersion": "100"}})).await;
    }

    pub(super) fn stored<T>(&self, access: impl FnOnce(&mut Stored) -> T) -> T {
        access(self.server.stored.lock().as_mut().unwrap())
    }

    pub(super) async fn edit(&self, patch: Value) {
        self.stored(|stored| stored.apply(&patch));
        settle().await;
    }

    pub(super) async fn delete(&self, grace: u64) {
        self.edit(json!({"metadata": {"deletionTimestamp": LONG_AGO, "deletionGracePeriodSeconds": grace}}))
            .await;
    }

    pub(super) async fn exit(&self, name: &str, code: i32) {
        self.runtime.exit(name, code);
        self.stored(|stored| stored.kubelet.wake("u"));
        settle().await;
    }

    /// Restarts the kubelet; the pod is patched while it is down.
    pub(super) async fn restart(&self, patch: Value) {
        self.stored(|stored| stored.kubelet.stop());
        settle().await;
        self.stored(|stored| stored.kubelet = self.kubelet());
        self.edit(patch).await;
    }

    pub(super) fn status(&self, pointer: &str) -> Value {
        self.stored(|stored| stored.pod["status"].pointer(pointer).cloned().unwrap_or_default())
    }

    pub(super) fn is_ready(&self) -> bool {
        condition(&self.stored(|stored| stored.typed().status.unwrap()), "Ready").unwrap().status == "True"
    }

    /// The fields of a condition; null if the pod does not have it.
    pub(super) fn condition(&self, kind: &str, fields: &[&str]) -> Value {
        let conditions = self.status("/conditions");
        let found = conditions.as_array().unwrap().iter().find(|one| one["type"] == kind);
        found.map_or(Value::Null, |one| fields.iter().map(|field| one[field].clone()).collect())
    }

    pub(super) fn pods(&self) -> PodWorkers {
        self.stored(|stored| stored.kubelet.clone())
    }

    /// Runs a second pod, of which the API server keeps nothing.
    pub(super) async fn beside(&self, uid: &str, spec: Value) -> Arc<Pod> {
        let mut pod = pod(spec);
        pod.metadata.uid = Some(uid.to_owned());
        let pod = Arc::new(pod);
        self.pods().update_pod(uid, DesiredState::Run(pod.clone()));
        settle().await;
        pod
    }

    pub(super) fn calls_of(&self, verb: &str) -> Vec<String> {
        self.runtime
            .calls()
            .iter()
            .filter_map(|call| Some(call.strip_prefix(verb)?.trim().to_owned()))
            .collect()
    }
}

pub(super) const LONG_AGO: &str = "2020-01-01T00:00:00Z";

pub(super) fn container(name: &str, fields: Value) -> Value {
    api::patch::merge(&json!({"name": name, "image": "web:1"}), &fields)
}

/// A pod spec with the one container `a`.
pub(super) fn single(fields: Value) -> Value {
    json!({"containers": [container("a", fields)]})
}

pub(super) fn exec(command: &str) -> Value {
    json!({"exec": {"command": [command]}})
}

pub(super) fn unready() -> Value {
    json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}})
}
