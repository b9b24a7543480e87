//! Creating and deleting pods in the name of their owner, with the events that tell of it.

use std::sync::Arc;

use client::{Api, Cache, Client, Error, EventType, Object, PatchKind, Recorder, reference};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use crate::live;
use crate::setup::{Caches, Setup};

/// The pods of one controller's owners.
pub(crate) struct PodControl {
    pub(crate) client: Client,
    pub(crate) api: Api<Pod>,
    caches: Arc<Caches>,
    pub(crate) recorder: Recorder,
}

impl PodControl {
    /// `component` is the name that events carry.
    pub(crate) fn new(setup: &Setup, component: &str) -> Self {
        Self {
            client: setup.client.clone(),
            api: setup.client.api(),
            caches: setup.caches.clone(),
            recorder: setup.recorder(component),
        }
    }

    /// Creates a pod. A namespace that is going takes none, which is no failure.
    pub(crate) async fn create<O: Object>(&self, owner: &O, pod: &Pod) -> Result<(), Error> {
        match self.api.create(pod).await {
            Ok(created) => {
                self.caches.pods.observe(&created);
                self.tell(
                    owner,
                    EventType::Normal,
                    "SuccessfulCreate",
                    format!("Created pod: {}", created.name()),
                );
                Ok(())
            }
            Err(error) if error.is_namespace_terminating() => Ok(()),
            Err(error) => {
                self.tell(owner, EventType::Warning, "FailedCreate", format!("Error creating: {error}"));
                Err(error)
            }
        }
    }

    /// Deletes a pod unless it has changed; one that is already gone is a success.
    pub(crate) async fn delete<O: Object>(&self, owner: &O, pod: &Pod) -> Result<(), Error> {
        let result = live::delete(&self.client, &self.caches.pods, pod).await;
        match &result {
            Ok(()) => self.tell(
                owner,
                EventType::Normal,
                "SuccessfulDelete",
                format!("Deleted pod: {}", pod.name()),
            ),
            Err(error) if error.is_conflict() => {}
            Err(error) => {
                self.tell(owner, EventType::Warning, "FailedDelete", format!("Error deleting: {error}"))
            }
        }
        result
    }

    /// Writes an event about the owner.
    pub(crate) fn tell<O: Object>(
        &self,
        owner: &O,
        kind: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        self.recorder.event(reference(owner), kind, reason, message);
    }
}

/// Gives a pod the DisruptionTarget condition and deletes it. Fails with a conflict if the pod has changed.
pub(crate) async fn evict(
    api: &Api<Pod>,
    cache: &Cache<Pod>,
    pod: &Pod,
    reason: &str,
    message: &str,
) -> Result<(), Error> {
    let condition = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
    });
    // The version guards against a toleration that was just added.
    let metadata = json!({"uid": pod.uid(), "resourceVersion": pod.metadata.resource_version});
    let patch = json!({"metadata": metadata, "status": {"conditions": [condition]}});
    match api.patch_status(&pod.key(), PatchKind::Strategic, &patch).await {
        Err(error) if error.is_not_found() => return Ok(()),
        result => result?,
    };
    api.delete_cached(cache, pod).await
}
