//! Notifies controllers when an object of any kind is created or deleted, so that they need not poll. The garbage
//! collector's watches are the source. Upstream: the metadata informers that it shares with `QuotaMonitor`.

use std::sync::atomic::{AtomicBool, Ordering};

use client::Target;
use parking_lot::RwLock;

use crate::discovery::ApiResource;

type Handler = Box<dyn Fn(&Target, Option<&str>) + Send + Sync>;

#[derive(Default)]
pub(crate) struct ObjectCounts {
    is_enabled: AtomicBool,
    handlers: RwLock<Vec<Handler>>,
}

impl ObjectCounts {
    /// Adds an event handler, which gets the resource and the namespace. After a list, which may have changed the
    /// count in any namespace, it gets `None`.
    pub(crate) fn on_change(&self, handler: impl Fn(&Target, Option<&str>) + Send + Sync + 'static) {
        self.handlers.write().push(Box::new(handler));
    }

    pub(crate) fn notify(&self, resource: &Target, namespace: Option<&str>) {
        self.handlers.read().iter().for_each(|handler| handler(resource, namespace));
    }

    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// False if the garbage collector is turned off, so that no notification comes.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }
}

/// Whether the garbage collector watches a resource. Events have no owners and are numerous.
pub(crate) fn is_monitored(resource: &ApiResource) -> bool {
    resource.can(&["delete", "list", "watch"]) && resource.target.resource != "events"
}
