//! Notifies pods when a ConfigMap or Secret that they project has changed. Each object has one watch while any pod
//! uses it. Upstream: the watch-based manager of `pkg/kubelet/util/manager`.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use client::{Change, Client, Informer, Key, Object};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use process::Drain;
use tokio::sync::Notify;

use crate::cluster::Source;

/// A pod's subscription to changes.
#[derive(Debug, Default)]
pub(crate) struct Listener {
    stale: AtomicBool,
    wake: Arc<Notify>,
}

impl Listener {
    /// A listener that notifies `wake`.
    pub(crate) fn new(wake: Arc<Notify>) -> Self {
        Self { stale: AtomicBool::new(false), wake }
    }

    /// Whether anything has changed since the last call.
    pub(crate) fn take(&self) -> bool {
        self.stale.swap(false, Ordering::AcqRel)
    }

    pub(super) fn notify(&self) {
        self.stale.store(true, Ordering::Release);
        self.wake.notify_one();
    }
}

/// Pods whose volumes could not be mounted. They retry at once when a driver registers, a volume is attached or
/// another pod releases one.
#[derive(Default)]
pub(crate) struct BlockedPods(Mutex<Vec<Weak<Listener>>>);

impl BlockedPods {
    /// Subscribes a listener to the next such change.
    pub(crate) fn add(&self, listener: &Arc<Listener>) {
        let (mut all, new) = (self.0.lock(), Arc::downgrade(listener));
        all.retain(|old| old.strong_count() > 0 && !old.ptr_eq(&new));
        all.push(new);
    }

    pub(super) fn notify(&self) {
        let all = std::mem::take(&mut *self.0.lock());
        all.iter().filter_map(Weak::upgrade).for_each(|listener| listener.notify());
    }
}

/// A watch on one object; it ends when nobody holds it.
pub(crate) struct ObjectWatch {
    drain: Drain,
    listeners: Arc<Mutex<Vec<Weak<Listener>>>>,
}

impl Drop for ObjectWatch {
    fn drop(&mut self) {
        self.drain.begin();
    }
}

/// The watches of ConfigMaps and Secrets, shared by all pods.
pub(crate) struct ObjectWatches {
    client: Option<Client>,
    drain: Drain,
    known: Mutex<HashMap<(Source, Key), Weak<ObjectWatch>>>,
}

impl ObjectWatches {
    /// Without a client, as in tests, nothing is watched.
    pub(crate) fn new(client: Option<Client>, drain: &Drain) -> Self {
        Self { client, drain: drain.clone(), known: Mutex::default() }
    }

    /// Notifies the listener of every change to the object for as long as the returned handle is kept.
    pub(crate) fn watch(
        &self,
        source: Source,
        key: Key,
        listener: &Arc<Listener>,
    ) -> Option<Arc<ObjectWatch>> {
        let client = self.client.as_ref()?;
        let mut known = self.known.lock();
        // Pruned only before the map grows, so that watching many objects stays linear.
        if known.len() == known.capacity() {
            known.retain(|_, watch| watch.strong_count() > 0);
            let live = known.len();
            known.reserve(live);
        }
        let entry = known.entry((source, key.clone())).or_default();
        let watch = entry.upgrade().unwrap_or_else(|| {
            let watch = Arc::new(ObjectWatch { drain: self.drain.child(), listeners: Arc::default() });
            match source {
                Source::ConfigMap => start::<ConfigMap>(client, &key, &watch),
                Source::Secret => start::<Secret>(client, &key, &watch),
            }
            *entry = Arc::downgrade(&watch);
            watch
        });
        watch.listeners.lock().push(Arc::downgrade(listener));
        Some(watch)
    }
}

fn start<K: Object + Default>(client: &Client, key: &Key, watch: &ObjectWatch) {
    let listeners = watch.listeners.clone();
    let notify = move || {
        listeners.lock().retain(|listener| listener.upgrade().map(|listener| listener.notify()).is_some());
    };

    let on_change = notify.clone();
    let informer = Informer::<K>::new(client)
        .in_namespace(&key.namespace)
        .fields(&format!("metadata.name={}", key.name))
        .trimmed(keep_identity);
    let cache = informer.on_change(move |_: &Change<K>| on_change()).start(&watch.drain);

    // An empty first list causes no event, yet a pod may have read the object just before its deletion.
    watch.drain.spawn_until_drain("first list", async move {
        cache.synced().await;
        if cache.list().is_empty() {
            notify();
        }
    });
}

/// Pods read the data anew after a notification. Annotations go too, since `kubectl apply` copies the data into one.
fn keep_identity<K: Object + Default>(object: &mut K) {
    let ObjectMeta { namespace, name, uid, resource_version, .. } = std::mem::take(object.metadata_mut());
    *object = K::default();
    *object.metadata_mut() = ObjectMeta { namespace, name, uid, resource_version, ..ObjectMeta::default() };
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_watch_holds_no_data_of_its_secret() {
        let identity = json!({"namespace": "a", "name": "b", "uid": "c", "resourceVersion": "7"});
        let mut whole = json!({"metadata": identity, "data": {"password": "c2VjcmV0"}});
        whole["metadata"]["annotations"] = json!({"copy": "c2VjcmV0"});
        let mut secret: Secret = serde_json::from_value(whole).unwrap();

        keep_identity(&mut secret);
        assert_eq!(secret, serde_json::from_value(json!({"metadata": identity})).unwrap());
    }

    #[test]
    fn a_listener_coalesces_changes() {
        let listener = Listener::default();
        assert!(!listener.take());
        listener.notify();
        listener.notify();
        assert!(listener.take() && !listener.take());
    }
}
