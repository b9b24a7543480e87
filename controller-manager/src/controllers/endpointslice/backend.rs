//! A Service's backend pods and the events that affect them. Shared by the EndpointSlice and Endpoints controllers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Client, Error, Key, Next, Object, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;

use crate::caches::Caches;
use crate::object_meta::Map;
use crate::pods::{self, Pod};
use crate::setup::Setup;
use crate::{batch, selection};

pub(in crate::controllers) const SERVICE_NAME: &str = "kubernetes.io/service-name";
pub(in crate::controllers) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The requeue delay after the cache proved stale. No event may follow: a relist skips an object that came and went.
pub(in crate::controllers) const REQUEUE: Next = Next::After(Duration::from_secs(1));
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";
const HEADLESS: &str = "service.kubernetes.io/headless";

/// Enqueues a Service when it or a pod that it selects changes.
pub(in crate::controllers) fn watch(setup: &mut Setup, queue: &WorkQueue<Key>) {
    crate::controllers::enqueue_changes(&mut setup.informers.services, queue);
    setup.watch(queue, move |change: &Change<Pod>, queue, caches| {
        if let (Some(old), Some(new)) = (&change.old, &change.new)
            && endpoint_inputs(old) == endpoint_inputs(new)
        {
            return;
        }
        let old =
            change.old.iter().filter(|old| change.new.as_ref().is_none_or(|new| new.labels != old.labels));
        old.chain(&change.new).for_each(|pod| enqueue_services(pod, queue, caches));
    });
}

/// Enqueues the Services that select a pod.
pub(super) fn enqueue_services(pod: &Pod, queue: &WorkQueue<Key>, caches: &Caches) {
    for service in selection::candidates(&caches.services_by_selector, pod.namespace(), &pod.labels) {
        let required = selector(&service);
        if required.is_some_and(|required| selection::has_all(&pod.labels, required)) {
            let size = selection::estimate(&caches.pods_by_label, pod.namespace(), required);
            batch::add(queue, service.key(), size);
        }
    }
}

/// Enqueues a Service when one of its slices with this `manager` changes.
pub(in crate::controllers) fn watch_slices(setup: &mut Setup, queue: &WorkQueue<Key>, manager: &'static str) {
    setup.watch(queue, move |change: &Change<EndpointSlice>, queue, caches| {
        let slice = change.object();
        let service = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SERVICE_NAME));
        if let Some(service) = service.filter(|_| is_managed_by(slice, manager)) {
            let service = Key::new(slice.namespace(), service);
            let size = caches.slices_by_service.count(&service.to_string())
                * slice.endpoints.as_ref().map_or(0, Vec::len);
            batch::add(queue, service, size);
        }
    });
}

fn is_managed_by(slice: &EndpointSlice, manager: &str) -> bool {
    let labels = slice.metadata.labels.as_ref();
    labels.and_then(|labels| labels.get(MANAGED_BY)).is_some_and(|name| name == manager)
}

/// The slices of a Service that are managed by `manager`.
pub(in crate::controllers) fn slices(
    caches: &Caches,
    service: &Key,
    manager: &str,
) -> Vec<Arc<EndpointSlice>> {
    let mut slices = caches.slices_by_service.get(&service.to_string());
    slices.retain(|slice| is_managed_by(slice, manager) && !slice.is_terminating());
    slices
}

/// Whether the API server has the version of an object that the cache has, or lacks it too.
pub(in crate::controllers) async fn is_current<K: Object>(
    client: &Client,
    key: &Key,
    cached: Option<&K>,
) -> Result<bool, Error> {
    let version = |object: &K| object.metadata().resource_version.clone();
    Ok(client.api::<K>().get(key).await?.as_ref().map(version) == cached.map(version))
}

/// Everything about a pod that endpoints show.
fn endpoint_inputs(pod: &Pod) -> impl PartialEq + '_ {
    (
        (&pod.labels, pod.is_terminating(), pods::is_finished(pod), pods::is_ready(pod)),
        (pod.uid(), &pod.hostname, &pod.spec.subdomain, pods::node_name(pod), &pod.ips),
    )
}

fn selector(service: &Service) -> Option<&Map> {
    service.spec.as_ref()?.selector.as_ref()
}

/// The unfinished pods that a Service selects; `None` if it has no selector or is of type ExternalName.
pub(in crate::controllers) fn selected(caches: &Caches, service: &Service) -> Option<Vec<Arc<Pod>>> {
    let is_external = service.spec.as_ref()?.type_.as_deref() == Some("ExternalName");
    let required = selector(service).filter(|_| !is_external)?;
    let mut pods = selection::select_having(&caches.pods_by_label, service.namespace(), required);
    pods.retain(|pod| !pods::is_finished(pod));
    Some(pods)
}

/// Whether the Service has no cluster IP.
pub(in crate::controllers) fn is_headless(service: &Service) -> bool {
    let address = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
    matches!(address, None | Some("" | "None"))
}

/// The labels that endpoints inherit from their Service, plus the headless label where it applies.
pub(in crate::controllers) fn labels(service: &Service) -> Map {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    labels.extend(is_headless(service).then(|| (HEADLESS.to_owned(), String::new())));
    labels
}

/// Whether `publishNotReadyAddresses` is set.
pub(in crate::controllers) fn publishes_not_ready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses) == Some(true)
}

/// The pod's own DNS name under the Service, if it has one.
pub(in crate::controllers) fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let is_member = pod.spec.subdomain.as_deref() == Some(service.name());
    pod.hostname.as_deref().filter(|name| is_member && !name.is_empty()).map(str::to_owned)
}

/// Computes the `last-change-trigger-time` annotation, from which network programming latency is measured. Upstream:
/// `TriggerTimeTracker`.
#[derive(Debug, Default)]
pub(in crate::controllers) struct TriggerTimeTracker(Mutex<HashMap<Key, HashMap<String, Timestamp>>>);

impl TriggerTimeTracker {
    /// The time of the earliest change since the previous call for this Service.
    pub(in crate::controllers) fn trigger_time(
        &self,
        service: &Service,
        pods: &[Arc<Pod>],
    ) -> Option<Timestamp> {
        let now = pods.iter().filter_map(|pod| Some((pod.name().to_owned(), pod.times.ready?)));
        let now: HashMap<_, _> = now.collect();
        let Some(before) = self.0.lock().insert(service.key(), now.clone()) else {
            return Some(pods::created(service));
        };
        now.into_iter()
            .filter(|(name, time)| before.get(name).is_none_or(|old| old < time))
            .map(|(_, time)| time)
            .min()
    }

    pub(in crate::controllers) fn forget(&self, service: &Key) {
        self.0.lock().remove(service);
    }
}

/// Sets the trigger time annotation, or removes it if no known change caused this write.
pub(in crate::controllers) fn set_trigger_time(meta: &mut ObjectMeta, trigger: Option<Timestamp>) {
    let mut annotations = meta.annotations.take().unwrap_or_default();
    match trigger {
        Some(time) => annotations.insert(TRIGGER_TIME.to_owned(), time.to_string()),
        None => annotations.remove(TRIGGER_TIME),
    };
    meta.annotations = (!annotations.is_empty()).then_some(annotations);
}
