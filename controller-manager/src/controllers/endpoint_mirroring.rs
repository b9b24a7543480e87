//! Mirrors the Endpoints of Services without a selector into EndpointSlices. Upstream:
//! `endpointslicemirroring.Controller` (`syncEndpoints`).
//!
//! Reads Services, Endpoints and our own slices.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use client::{Error, Key, Next, Object};
use k8s_openapi::api::core::v1::{EndpointAddress, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::endpointslice::backend::{self, MANAGED_BY, SERVICE_NAME};
use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::setup::Setup;
use crate::{annotations, batch, caches};

const NAME: &str = "endpointslice-mirroring-controller";
const WORKERS: usize = 2;
/// The maximum number of addresses mirrored from one subset.
const MAX_SUBSET_ADDRESSES: usize = 1_000;
/// Slices for one Endpoints object; fewer if it has large labels and annotations, which each repeats.
const MAX_SLICES: usize = 1_000;
const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Annotations that are about the Endpoints object itself.
const NOT_COPIED: [&str; 2] =
    ["endpoints.kubernetes.io/last-change-trigger-time", "kubectl.kubernetes.io/last-applied-configuration"];

pub(super) fn register(setup: &mut Setup) {
    let queue = super::queue_of(&mut setup.informers.endpoints);
    super::enqueue_changes(&mut setup.informers.services, &queue);
    backend::watch_slices(setup, &queue, MANAGER);
    let ctx = setup.context(NAME);
    setup.workers(NAME, WORKERS, &queue).skip_templates().sync_keys(caches::subject::<Endpoints>, ctx, sync);
}

async fn sync(ctx: Arc<Context>, key: Key) -> Result<Next, Error> {
    let Context { client, caches, .. } = &*ctx;
    let (service, endpoints) = (caches.services.get(&key), caches.endpoints.get(&key));
    let source =
        endpoints.as_deref().filter(|one| service.as_ref().is_some_and(|service| is_mirrored(service, one)));
    let mut desired = source.map(plan).unwrap_or_default();
    if let Some((source, limit)) =
        source.map(|it| (it, max_slices(it))).filter(|(_, limit)| desired.len() > *limit)
    {
        desired.truncate(limit);
        let message =
            format!("some subsets are not mirrored: they would take more than {limit} EndpointSlices");
        ctx.warn(source, "TooManySubsetsToMirror", message);
    }
    let pairs = pair(backend::slices(caches, &key, MANAGER), desired);
    if pairs.iter().any(|(_, new)| new.is_none())
        && !(backend::is_current(client, &key, service.as_deref()).await?
            && backend::is_current(client, &key, endpoints.as_deref()).await?)
    {
        return Ok(backend::REQUEUE);
    }
    for (old, new) in pairs {
        match (old, new) {
            (Some(old), None) => ctx.api().delete_cached(&caches.endpoint_slices, &old).await?,
            (Some(old), Some(new)) if is_same(&old, &new) => {}
            (Some(old), Some(new)) => {
                let mut metadata = old.metadata.clone();
                (metadata.labels, metadata.annotations) = (new.metadata.labels, new.metadata.annotations);
                metadata.owner_references = new.metadata.owner_references;
                ctx.update(&EndpointSlice { metadata, ..new }).await?;
            }
            (None, Some(new)) => ctx.create_unless_terminating(&new).await?,
            (None, None) => {}
        }
    }
    Ok(Next::Wait)
}

/// Pairs each existing slice with its desired state, if any, followed by the slices to create. A slice's address
/// type is immutable.
fn pair(
    present: Vec<Arc<EndpointSlice>>,
    desired: Vec<EndpointSlice>,
) -> Vec<(Option<Arc<EndpointSlice>>, Option<EndpointSlice>)> {
    let (mut v4, mut v6): (VecDeque<_>, VecDeque<_>) =
        desired.into_iter().partition(|new| new.address_type == "IPv4");
    let mut pairs = Vec::new();
    for old in present {
        let new = match old.address_type.as_str() {
            "IPv4" => v4.pop_front(),
            "IPv6" => v6.pop_front(),
            _ => None,
        };
        pairs.push((Some(old), new));
    }
    pairs.extend(v4.into_iter().chain(v6).map(|new| (None, Some(new))));
    pairs
}

fn max_slices(endpoints: &Endpoints) -> usize {
    MAX_SLICES.min(batch::per_sync(batch::bytes(&endpoints.metadata)))
}

fn is_same(old: &EndpointSlice, new: &EndpointSlice) -> bool {
    let annotations = |slice: &EndpointSlice| slice.metadata.annotations.clone().unwrap_or_default();
    new.endpoints == old.endpoints
        && new.ports == old.ports
        && new.metadata.labels == old.metadata.labels
        && new.metadata.owner_references == old.metadata.owner_references
        && annotations(new) == annotations(old)
}

fn is_mirrored(service: &Service, endpoints: &Endpoints) -> bool {
    let skips = endpoints.meta_ref().labels.get(SKIP).is_some_and(|skip| skip == "true");
    let elects = annotations::get(endpoints, "control-plane.alpha.kubernetes.io/leader").is_some();
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let has_selector = selector.is_some_and(|selector| !selector.is_empty());
    !skips && !elects && !has_selector && !endpoints.is_terminating()
}

/// The desired slices: one per subset and address family. Stops once they exceed [`max_slices`].
fn plan(endpoints: &Endpoints) -> Vec<EndpointSlice> {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.to_owned(), endpoints.name().to_owned());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| !NOT_COPIED.contains(&name.as_str()));
    let (mut slices, limit) = (Vec::new(), max_slices(endpoints));
    for subset in endpoints.subsets.iter().flatten() {
        if slices.len() > limit {
            break;
        }
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        let others = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
        let all: Vec<_> = ready
            .chain(others)
            .filter_map(|(address, ready)| endpoint(address, ready))
            .take(MAX_SUBSET_ADDRESSES)
            .collect();
        let ports = subset.ports.iter().flatten().map(|port| EndpointPort {
            name: Some(port.name.clone().unwrap_or_default()),
            port: Some(port.port),
            protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
            app_protocol: port.app_protocol.clone(),
        });
        let ports: Vec<_> = ports.collect();
        for (family, is_v4) in [("IPv4", true), ("IPv6", false)] {
            let of_family = all.iter().filter(|(address, _)| address.is_ipv4() == is_v4);
            let endpoints_of_family: Vec<_> = of_family.map(|(_, endpoint)| endpoint.clone()).collect();
            if endpoints_of_family.is_empty() {
                continue;
            }
            slices.push(EndpointSlice {
                metadata: ObjectMeta {
                    generate_name: Some(format!("{}-", endpoints.name())),
                    namespace: endpoints.metadata.namespace.clone(),
                    labels: Some(labels.clone()),
                    annotations: Some(annotations.clone()),
                    owner_references: Some(vec![endpoints.controller_reference()]),
                    ..Default::default()
                },
                address_type: family.to_owned(),
                endpoints: Some(endpoints_of_family),
                ports: Some(ports.clone()),
            });
        }
    }
    slices
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Option<(IpAddr, Endpoint)> {
    let ip: IpAddr = address.ip.parse().ok()?;
    let endpoint = Endpoint {
        addresses: vec![ip.to_string()],
        conditions: Some(EndpointConditions { ready: Some(ready), ..Default::default() }),
        target_ref: address.target_ref.clone(),
        node_name: address.node_name.clone(),
        hostname: address.hostname.clone(),
        ..Default::default()
    };
    Some((ip, endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_family_of_a_subset_gets_a_slice() {
        let addresses = json!([{"ip": "10.0.0.1"}, {"ip": "fd00::1"}, {"ip": "nonsense"}]);
        let subsets = json!([{"addresses": addresses, "notReadyAddresses": [{"ip": "10.0.0.2"}], "ports": [{"port": 53, "protocol": "UDP"}]}]);
        let endpoints = json!({"metadata": {"name": "dns", "annotations": {"a": "b", NOT_COPIED[0]: "now"}}, "subsets": subsets});
        let slices = plan(&serde_json::from_value(endpoints).unwrap());
        let shown = |slice: &EndpointSlice| {
            let ready =
                |one: &Endpoint| (one.addresses[0].clone(), one.conditions.as_ref().unwrap().ready.unwrap());
            (slice.address_type.clone(), slice.endpoints.iter().flatten().map(ready).collect::<Vec<_>>())
        };
        assert_eq!(
            shown(&slices[0]),
            ("IPv4".to_owned(), vec![("10.0.0.1".to_owned(), true), ("10.0.0.2".to_owned(), false)])
        );
        assert_eq!(shown(&slices[1]), ("IPv6".to_owned(), vec![("fd00::1".to_owned(), true)]));
        assert_eq!(slices[0].metadata.annotations.as_ref().unwrap().len(), 1);

        // Slices have random names, so that they come in any order.
        let present: Vec<_> = slices.iter().rev().cloned().map(Arc::new).collect();
        let pairs = pair(present.clone(), slices.clone());
        assert!(pairs.len() == 2 && pairs.iter().all(|(old, new)| old.as_deref() == new.as_ref()));
        let pairs = pair(present[..1].to_vec(), slices);
        assert!(pairs[0].0.is_some() && pairs[1].0.is_none() && pairs.iter().all(|(_, new)| new.is_some()));
    }
}
