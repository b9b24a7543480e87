//! Endpoints: the predecessor of EndpointSlices, one object per Service. Upstream: `endpoint.Controller`
//! (`syncService`).
//!
//! Reads the Service, the pods it selects and the current object.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Error, Key, Next, WorkQueue};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};

use super::endpointslice::backend::{self, TriggerTimeTracker};
use super::endpointslice::ports::PortSets;
use crate::caches;
use crate::context::Context;
use crate::pods::{self, Pod};
use crate::setup::Setup;

const NAME: &str = "endpoints-controller";
const WORKERS: usize = 5;
/// The maximum number of addresses in one object. The rest is truncated, and an annotation says so.
const MAX_ADDRESSES: usize = 1_000;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";

pub(super) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    backend::watch(setup, &queue);
    super::enqueue_changes(&mut setup.informers.endpoints, &queue);
    let controller = Controller { ctx: setup.context(NAME), trigger_times: TriggerTimeTracker::default() };
    setup.workers(NAME, WORKERS, &queue).skip_templates().sync_keys(
        caches::subject::<Service>,
        controller,
        Controller::sync,
    );
}

struct Controller {
    ctx: Context,
    trigger_times: TriggerTimeTracker,
}

impl Controller {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let cache = &self.ctx.caches.endpoints;
        let current = cache.get(&key);
        let Some(service) = self.ctx.caches.services.get(&key) else {
            self.trigger_times.forget(&key);
            if let Some(orphan) = current.filter(|endpoints| is_managed(endpoints)) {
                if !backend::is_current::<Service>(&self.ctx.client, &key, None).await? {
                    return Ok(backend::REQUEUE);
                }
                self.ctx.api::<Endpoints>().delete_cached(cache, &orphan).await?;
            }
            return Ok(Next::Wait);
        };
        let Some(pods) = backend::selected(&self.ctx.caches, &service) else { return Ok(Next::Wait) };
        let trigger = self.trigger_times.trigger_time(&service, &pods);
        let Some(mut desired) = plan(&service, &pods, current.as_deref()) else { return Ok(Next::Wait) };
        backend::set_trigger_time(&mut desired.metadata, trigger);
        match current {
            Some(_) => drop(self.ctx.update(&desired).await?),
            None => self.ctx.create_unless_terminating(&desired).await?,
        }
        Ok(Next::Wait)
    }
}

fn is_managed(endpoints: &Endpoints) -> bool {
    endpoints.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(MANAGED_BY))
}

/// The object as it should be; `None` if it is so already.
fn plan(service: &Service, pods: &[Arc<Pod>], current: Option<&Endpoints>) -> Option<Endpoints> {
    let (subsets, is_truncated) = subsets(service, pods);
    let mut labels = backend::labels(service);
    labels.insert(MANAGED_BY.to_owned(), "endpoint-controller".to_owned());
    let mut metadata = current.map(|current| current.metadata.clone()).unwrap_or_default();
    metadata.name.clone_from(&service.metadata.name);
    metadata.namespace.clone_from(&service.metadata.namespace);
    metadata.labels = Some(labels);
    let annotations = metadata.annotations.get_or_insert_default();
    if is_truncated {
        annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
    } else {
        annotations.remove(OVER_CAPACITY);
    }
    let is_same = current.is_some_and(|current| {
        let annotations = current.metadata.annotations.clone().unwrap_or_default();
        current.subsets.as_deref().unwrap_or_default() == subsets
            && current.metadata.labels == metadata.labels
            && Some(annotations) == metadata.annotations
    });
    (!is_same).then(|| Endpoints { metadata, subsets: (!subsets.is_empty()).then_some(subsets) })
}

/// Groups the pods' addresses into subsets by their ports. Also returns whether some were truncated.
fn subsets(service: &Service, pods: &[Arc<Pod>]) -> (Vec<EndpointSubset>, bool) {
    let (mut ports, mut subsets, mut is_truncated) =
        (PortSets::new(service), Vec::<EndpointSubset>::new(), false);
    let publishes_not_ready = backend::publishes_not_ready(service);
    let is_ready = |pod: &Pod| publishes_not_ready || pods::is_ready(pod);
    let mut pods: Vec<_> = pods.iter().filter(|pod| publishes_not_ready || !pod.is_terminating()).collect();
    // Ready addresses survive truncation first.
    pods.sort_by_key(|pod| !is_ready(pod));
    let mut left = MAX_ADDRESSES;
    let has_ports =
        service.spec.as_ref().is_some_and(|spec| spec.ports.as_ref().is_some_and(|ports| !ports.is_empty()));
    for pod in pods {
        let Some(address) = address(service, pod) else { continue };
        let Some(at) = ports.index_of(pod) else {
            is_truncated = true;
            continue;
        };
        subsets.resize_with(ports.sets.len(), EndpointSubset::default);
        if ports.sets[at].is_empty() && (has_ports || !backend::is_headless(service)) {
            continue;
        }
        if left == 0 {
            is_truncated = true;
            break;
        }
        left -= 1;
        let subset = &mut subsets[at];
        let list = if is_ready(pod) { &mut subset.addresses } else { &mut subset.not_ready_addresses };
        list.get_or_insert_default().push(address);
    }
    let used = ports.sets.into_iter().zip(subsets).filter(|(_, subset)| *subset != EndpointSubset::default());
    let sort_key = |(name, protocol, port, app)| (name, port, protocol, app);
    let by_ports: BTreeMap<Vec<_>, _> =
        used.map(|(ports, subset)| (ports.into_iter().map(sort_key).collect(), subset)).collect();
    let with_ports = |(ports, subset): (Vec<_>, EndpointSubset)| EndpointSubset {
        ports: (!ports.is_empty()).then(|| ports.into_iter().map(port).collect()),
        ..subset
    };
    (by_ports.into_iter().map(with_ports).collect(), is_truncated)
}

fn port((name, port, protocol, app_protocol): (String, i32, String, Option<String>)) -> EndpointPort {
    EndpointPort {
        name: Some(name).filter(|name| !name.is_empty()),
        port,
        protocol: Some(protocol),
        app_protocol,
    }
}

/// The pod's address of the family that the Service has first.
fn address(service: &Service, pod: &Pod) -> Option<EndpointAddress> {
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref()).unwrap_or_default();
    let mut addresses = pod.ips.iter();
    let ip = match families.first() {
        Some(family) => addresses.find(|ip| ip.contains(':') == (family == "IPv6")),
        None => addresses.next(),
    };
    Some(EndpointAddress {
        ip: ip?.clone(),
        hostname: backend::hostname(service, pod),
        node_name: Some(pods::node_name(pod).to_owned()).filter(|name| !name.is_empty()),
        target_ref: Some(pod.target_reference()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(name: &str, ip: &str, ready: bool) -> Arc<Pod> {
        let pod = json!({
            "metadata": {"name": name, "namespace": "a"},
            "spec": {"nodeName": "n1", "containers": []},
            "status": {
                "podIPs": [{"ip": ip}],
                "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}],
            },
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn ready_and_unready_addresses_are_listed_apart() {
        let service: Service = serde_json::from_value(json!({
            "metadata": {"name": "s", "namespace": "a"},
            "spec": {"clusterIP": "10.0.0.1", "ports": [{"port": 80, "targetPort": 8080}]},
        }))
        .unwrap();
        let pods = [pod("a", "10.1.0.1", true), pod("b", "10.1.0.2", false)];
        let made = plan(&service, &pods, None).unwrap();
        let shown = serde_json::to_value(&made.subsets).unwrap();
        assert_eq!(shown[0]["addresses"][0]["ip"], "10.1.0.1");
        assert_eq!(shown[0]["notReadyAddresses"][0]["ip"], "10.1.0.2");
        assert_eq!(shown[0]["ports"], json!([{"port": 8080, "protocol": "TCP"}]));
        assert!(plan(&service, &pods, Some(&made)).is_none(), "a second look changes nothing");
    }
}
