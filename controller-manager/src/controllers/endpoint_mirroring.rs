//! Mirrors the Endpoints of Services without a selector into EndpointSlices. Upstream:
//! `endpointslicemirroring.Controller` (`syncEndpoints`).
//!
//! Reads Services, Endpoints and our own slices.

use std::collections::{BTreeMap, VecDeque};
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
use crate::steps::Steps;
use crate::{annotations, batch, caches};

const NAME: &str = "endpointslice-mirroring-controller";
const WORKERS: usize = 2;
/// The maximum number of addresses mirrored from one subset.
const MAX_SUBSET_ADDRESSES: usize = 1_000;
/// Slices for one Endpoints object; fewer if it has large labels and annotations, which each repeats.
const MAX_SLICES: usize = 1_000;
/// Subsets are not merged into a slice with more ports than this.
const MAX_MERGED_PORTS: usize = 100;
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

    let mut steps = Steps::default();
    for (old, new) in pairs {
        let written = match (old, new) {
            (Some(old), None) => ctx.api().delete_cached(&caches.endpoint_slices, &old).await,
            (Some(old), Some(new)) if is_same(&old, &new) => continue,
            (Some(old), Some(new)) => {
                let mut metadata = old.metadata.clone();
                (metadata.labels, metadata.annotations) = (new.metadata.labels, new.metadata.annotations);
                metadata.owner_references = new.metadata.owner_references;
                ctx.update(&EndpointSlice { metadata, ..new }).await.map(drop)
            }
            (None, Some(new)) => ctx.create_unless_terminating(&new).await,
            (None, None) => continue,
        };
        steps.record(written)?;
    }
    steps.finish().map(|()| Next::Wait)
}

/// Pairs each existing slice with its desired state, if any, followed by the slices to create. A slice's address
/// type is immutable. A slice keeps its ports if it can, so that a rejected write loses no other slice's endpoints.
fn pair(
    present: Vec<Arc<EndpointSlice>>,
    desired: Vec<EndpointSlice>,
) -> Vec<(Option<Arc<EndpointSlice>>, Option<EndpointSlice>)> {
    let key = |slice: &EndpointSlice| (slice.address_type.clone(), api::decode::to_vec(&slice.ports));
    let mut by_ports = BTreeMap::<_, VecDeque<_>>::new();
    for new in desired {
        by_ports.entry(key(&new)).or_default().push_back(new);
    }

    let mut pairs = Vec::new();
    let mut unmatched = Vec::new();
    for old in present {
        match by_ports.get_mut(&key(&old)).and_then(VecDeque::pop_front) {
            Some(new) => pairs.push((Some(old), Some(new))),
            None => unmatched.push(old),
        }
    }

    let (mut v4, mut v6): (VecDeque<_>, VecDeque<_>) =
        by_ports.into_values().flatten().partition(|new| new.address_type == "IPv4");
    for old in unmatched {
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

/// A port's name, number, protocol and application protocol.
type Port<'a> = (&'a str, i32, &'a str, Option<&'a str>);
/// Endpoints by their address and the UID of their target.
type Addresses<'a> = BTreeMap<(IpAddr, Option<&'a str>), Endpoint>;

/// Merges the subsets that have the same ports, and then those that have the same addresses. Upstream's
/// `RepackSubsets` also splits subsets by port, which can square their size.
fn repack(endpoints: &Endpoints) -> Vec<(Vec<Port<'_>>, Addresses<'_>)> {
    let mut by_ports = BTreeMap::<Vec<Port<'_>>, Addresses<'_>>::new();
    for subset in endpoints.subsets.iter().flatten() {
        let mut ports = Vec::from_iter(subset.ports.iter().flatten().map(|port| {
            let name = port.name.as_deref().unwrap_or_default();
            (name, port.port, port.protocol.as_deref().unwrap_or("TCP"), port.app_protocol.as_deref())
        }));
        ports.sort_unstable();

        let addresses = by_ports.entry(ports).or_default();
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        let others = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
        for (address, is_ready) in ready.chain(others).take(MAX_SUBSET_ADDRESSES) {
            let Some((ip, endpoint)) = endpoint(address, is_ready) else { continue };
            let key = (ip, address.target_ref.as_ref().and_then(|target| target.uid.as_deref()));
            // An address that is listed both ways is not ready.
            if !is_ready || !addresses.contains_key(&key) {
                addresses.insert(key, endpoint);
            }
        }
    }

    let mut subsets = Vec::from_iter(by_ports);
    subsets.sort_by(|a, b| a.1.keys().cmp(b.1.keys()));
    subsets.dedup_by(|(ports, addresses), (kept_ports, kept_addresses)| {
        // The names of a slice's ports must be unique.
        let merges = addresses == kept_addresses
            && ports.len() + kept_ports.len() <= MAX_MERGED_PORTS
            && ports.iter().all(|(name, ..)| kept_ports.iter().all(|(kept, ..)| kept != name));
        if merges {
            kept_ports.append(ports);
        }
        merges
    });
    subsets
}

/// The desired slices, for each repacked subset and address family. Stops once they exceed [`max_slices`].
fn plan(endpoints: &Endpoints) -> Vec<EndpointSlice> {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.to_owned(), endpoints.name().to_owned());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| !NOT_COPIED.contains(&name.as_str()));
    let (mut slices, limit) = (Vec::new(), max_slices(endpoints));
    for (ports, addresses) in repack(endpoints) {
        if slices.len() > limit {
            break;
        }
        let ports = ports.into_iter().map(|(name, port, protocol, app_protocol)| EndpointPort {
            name: Some(name.to_owned()),
            port: Some(port),
            protocol: Some(protocol.to_owned()),
            app_protocol: app_protocol.map(str::to_owned),
        });
        let ports: Vec<_> = ports.collect();

        let (v4, v6): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|((ip, _), _)| ip.is_ipv4());
        let v4 = v4.chunks(MAX_SUBSET_ADDRESSES).map(|chunk| ("IPv4", chunk));
        let v6 = v6.chunks(MAX_SUBSET_ADDRESSES).map(|chunk| ("IPv6", chunk));
        for (family, chunk) in v4.chain(v6) {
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
                endpoints: Some(chunk.iter().map(|(_, endpoint)| endpoint.clone()).collect()),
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
    fn subsets_with_the_same_addresses_or_ports_share_a_slice() {
        let subset = |ip: &str, name: &str, port: i32| json!({"addresses": [{"ip": ip}], "ports": [{"name": name, "port": port}]});
        // The numbers of endpoints and of ports in each slice.
        for (second, expected) in [
            (subset("10.0.0.1", "b", 90), &[(1, 2)][..]),
            (subset("10.0.0.2", "a", 80), &[(2, 1)]),
            (subset("10.0.0.1", "a", 80), &[(1, 1)]),
            (subset("10.0.0.2", "b", 90), &[(1, 1), (1, 1)]),
            (subset("10.0.0.1", "a", 90), &[(1, 1), (1, 1)]),
        ] {
            let endpoints = json!({"subsets": [subset("10.0.0.1", "a", 80), second]});
            let slices = plan(&serde_json::from_value(endpoints).unwrap());
            let size = |slice: &EndpointSlice| {
                (slice.endpoints.as_ref().unwrap().len(), slice.ports.as_ref().unwrap().len())
            };
            assert_eq!(Vec::from_iter(slices.iter().map(size)), expected, "{second}");

            let present = slices.iter().rev().cloned().map(Arc::new).collect();
            assert!(pair(present, slices).iter().all(|(old, new)| old.as_deref() == new.as_ref()));
        }
    }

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
