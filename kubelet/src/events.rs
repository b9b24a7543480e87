//! Events about pods and their containers.

use std::sync::Arc;

use client::{EventType, Recorder, reference};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};

use crate::spec::Role;

type Sink = dyn Fn(ObjectReference, EventType, &str, String) + Send + Sync;

/// Where events go. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Events(Arc<Sink>);

impl Events {
    /// Events written to the API server.
    pub(crate) fn new(recorder: Recorder) -> Self {
        Self::to(move |object, kind, reason, message| recorder.event(object, kind, reason, message))
    }

    /// Events given to a function.
    pub(crate) fn to(
        sink: impl Fn(ObjectReference, EventType, &str, String) + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(sink))
    }

    /// Something usual happened to a pod.
    pub(crate) fn normal(&self, pod: &Pod, reason: &str, message: impl Into<String>) {
        (self.0)(reference(pod), EventType::Normal, reason, message.into());
    }

    /// Something happened to a pod that somebody should see.
    pub(crate) fn warning(&self, pod: &Pod, reason: &str, message: impl Into<String>) {
        (self.0)(reference(pod), EventType::Warning, reason, message.into());
    }

    /// Something happened to the node itself.
    pub(crate) fn of_node(&self, node: &str, reason: &str, message: impl Into<String>) {
        self.node_event(node, EventType::Normal, reason, message.into());
    }

    /// Something happened to the node itself that somebody should see.
    pub(crate) fn warning_of_node(&self, node: &str, reason: &str, message: impl Into<String>) {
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

    /// Something happened to another object.
    pub(crate) fn about(
        &self,
        object: ObjectReference,
        kind: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        (self.0)(object, kind, reason, message.into());
    }

    /// The events of one container.
    pub(crate) fn of<'a>(&'a self, pod: &'a Pod, role: Role, container: &'a str) -> OfContainer<'a> {
        OfContainer { events: self, pod, role, container }
    }
}

/// Events of one container of a pod.
#[derive(Clone, Copy)]
pub(crate) struct OfContainer<'a> {
    events: &'a Events,
    pod: &'a Pod,
    role: Role,
    container: &'a str,
}

impl OfContainer<'_> {
    /// Something usual happened.
    pub(crate) fn normal(&self, reason: &str, message: impl Into<String>) {
        (self.events.0)(self.reference(), EventType::Normal, reason, message.into());
    }

    /// Something happened that somebody should see.
    pub(crate) fn warning(&self, reason: &str, message: impl Into<String>) {
        (self.events.0)(self.reference(), EventType::Warning, reason, message.into());
    }

    fn reference(&self) -> ObjectReference {
        ObjectReference { field_path: Some(self.role.field_path(self.container)), ..reference(self.pod) }
    }
}
