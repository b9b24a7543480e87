//! Events about pods and their containers.

use std::sync::Arc;

use client::{EventType, reference};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};

use crate::spec::Role;
use crate::spec::budget::truncated;

/// Messages are truncated to this size: many quote a field of the pod or the output of a container.
const MAX_MESSAGE_BYTES: usize = 4 << 10;

type Sink = dyn Fn(ObjectReference, EventType, &str, String) + Send + Sync;

/// The kubelet's event recorder. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Events(Arc<Sink>);

impl Events {
    /// A recorder that passes each event to `sink`.
    pub(crate) fn to(
        sink: impl Fn(ObjectReference, EventType, &str, String) + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |object, kind, reason: &str, message| {
            sink(object, kind, reason, truncated(message, MAX_MESSAGE_BYTES))
        }))
    }

    /// Records a Normal event for a pod.
    pub(crate) fn normal(&self, pod: &Pod, reason: &str, message: impl Into<String>) {
        (self.0)(reference(pod), EventType::Normal, reason, message.into());
    }

    /// Records a Warning event for a pod.
    pub(crate) fn warning(&self, pod: &Pod, reason: &str, message: impl Into<String>) {
        (self.0)(reference(pod), EventType::Warning, reason, message.into());
    }

    /// Records that a panic was contained while the kubelet was `doing` something for the pod.
    pub(crate) fn panicked(&self, pod: &Pod, doing: &str) {
        self.warning(
            pod,
            "InternalError",
            format!("The kubelet hit an internal error while {doing}; see its log"),
        );
    }

    /// Runs one pod's part of a node-wide task. After a panic or a stall the pod gets an event and the result is `None`.
    pub(crate) fn contain<T>(&self, pod: &Pod, doing: &str, work: impl FnOnce() -> T) -> Option<T> {
        process::contain_object(&(doing, &pod.metadata.uid), work)
            .inspect_err(|_| self.panicked(pod, doing))
            .ok()
    }

    /// [`Self::contain`] for a future.
    pub(crate) async fn contained<F: Future>(&self, pod: &Pod, doing: &str, work: F) -> Option<F::Output> {
        process::contained_object((doing, &pod.metadata.uid), work)
            .await
            .inspect_err(|_| self.panicked(pod, doing))
            .ok()
    }

    /// Records a Normal event for the Node.
    pub(crate) fn node_normal(&self, node: &str, reason: &str, message: impl Into<String>) {
        self.node_event(node, EventType::Normal, reason, message.into());
    }

    /// Records a Warning event for the Node.
    pub(crate) fn node_warning(&self, node: &str, reason: &str, message: impl Into<String>) {
        self.node_event(node, EventType::Warning, reason, message.into());
    }

    fn node_event(&self, node: &str, kind: EventType, reason: &str, message: String) {
        let object = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(node.to_owned()),
            // As upstream: `kubectl describe node` looks for events by this.
            uid: Some(node.to_owned()),
            ..ObjectReference::default()
        };
        (self.0)(object, kind, reason, message);
    }

    /// Records an event for any object.
    pub(crate) fn about(&self, object: ObjectReference, kind: EventType, reason: &str, message: String) {
        (self.0)(object, kind, reason, message);
    }

    /// Returns a recorder for one container.
    pub(crate) fn for_container<'a>(
        &'a self,
        pod: &'a Pod,
        role: Role,
        container: &'a str,
    ) -> ContainerEvents<'a> {
        ContainerEvents { events: self, pod, role, container }
    }
}

/// An event recorder for one container of a pod.
#[derive(Clone, Copy)]
pub(crate) struct ContainerEvents<'a> {
    events: &'a Events,
    pod: &'a Pod,
    role: Role,
    container: &'a str,
}

impl ContainerEvents<'_> {
    /// Records a Normal event.
    pub(crate) fn normal(&self, reason: &str, message: impl Into<String>) {
        (self.events.0)(self.reference(), EventType::Normal, reason, message.into());
    }

    /// Records a Warning event.
    pub(crate) fn warning(&self, reason: &str, message: impl Into<String>) {
        (self.events.0)(self.reference(), EventType::Warning, reason, message.into());
    }

    fn reference(&self) -> ObjectReference {
        ObjectReference { field_path: Some(self.role.field_path(self.container)), ..reference(self.pod) }
    }
}
