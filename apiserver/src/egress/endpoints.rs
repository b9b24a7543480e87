//! Resolves a Service to one of its ready endpoints.

use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

use crate::error::Error;
use crate::offload;
use crate::storage::{Caches, find_by_name, total_size};

/// Which endpoints are eligible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eligible {
    Any,
    /// Only verified pod IPs, so that writing an EndpointSlice gives no access to the control plane's network.
    Pods,
}

/// The address and port of a ready endpoint, any of them. `wanted` is the name or number of a port of the
/// service; empty takes the first.
pub(crate) async fn pick(
    caches: &Caches,
    namespace: &str,
    name: &str,
    wanted: &str,
    who: Eligible,
) -> Result<(String, u16), Error> {
    let cache = caches.of("", "services").await?;
    let absent = || Error::not_found(&*cache.resource, name);
    // As upstream, the proxy subresource reads consistently, and the aggregator from its caches.
    let service = match who {
        Eligible::Pods => Some(caches.live("", "services", namespace, name).await?),
        Eligible::Any => cache.get(namespace, name),
    };
    let service = service.and_then(|object| object.typed::<Service>()).ok_or_else(absent)?;
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    let is_wanted = |port: &&ServicePort| {
        wanted.is_empty() || port.name.as_deref() == Some(wanted) || port.port.to_string() == wanted
    };
    let port_name = match ports.iter().find(is_wanted) {
        Some(port) => port.name.as_deref().unwrap_or_default(),
        None if wanted.parse::<i64>().is_ok() => {
            return Err(Error::Unavailable(format!("no service port {wanted} found for service {name:?}")));
        }
        None => wanted,
    };
    let (slices, pods) = match who {
        Eligible::Pods => (
            caches.live_list("discovery.k8s.io", "endpointslices", namespace).await?,
            caches.live_list("", "pods", namespace).await?,
        ),
        Eligible::Any => (caches.of("discovery.k8s.io", "endpointslices").await?.list(namespace), Vec::new()),
    };
    offload::charge(total_size(&slices)).await;
    let slices = slices.iter().filter_map(|object| object.typed::<EndpointSlice>());
    let slices: Vec<_> = slices.filter(|slice| belongs_to(slice, name)).collect();
    if slices.is_empty() && who == Eligible::Pods {
        // Upstream proxies by the Endpoints object: without one it gives 404, and with an empty one 503.
        match caches.live("", "endpoints", namespace, name).await {
            Ok(_) => {}
            Err(Error::NotFound { .. }) => return Err(absent()),
            Err(error) => return Err(error),
        }
    }
    let is_pod = |endpoint: &Endpoint| {
        let reference = endpoint.target_ref.as_ref().filter(|one| one.kind.as_deref() == Some("Pod"));
        let pod = reference.and_then(|one| find_by_name(&pods, one.name.as_deref()?)?.typed::<Pod>());
        let status = pod.as_ref().and_then(|pod| pod.status.as_ref());
        let mut addresses = status.and_then(|status| status.pod_ips.as_ref()).into_iter().flatten();
        addresses.any(|own| endpoint.addresses.first() == Some(&own.ip))
    };
    let mut candidates = Vec::new();
    for slice in slices {
        let port =
            slice.ports.iter().flatten().find(|port| port.name.as_deref().unwrap_or_default() == port_name);
        let Some(port) = port.and_then(|port| u16::try_from(port.port?).ok()) else { continue };
        let ready = slice.endpoints.iter().flatten().filter(|endpoint| {
            endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
        });
        let allowed = ready.filter(|endpoint| who == Eligible::Any || is_pod(endpoint));
        candidates.extend(
            allowed.filter_map(|endpoint| endpoint.addresses.first().map(|address| (address.clone(), port))),
        );
    }
    if candidates.is_empty() {
        return Err(Error::Unavailable(format!("no endpoints available for service {name:?}")));
    }
    Ok(candidates.swap_remove(rand::random_range(0..candidates.len())))
}

/// Whether the slice holds endpoints of that service of its namespace.
pub(crate) fn belongs_to(slice: &EndpointSlice, service: &str) -> bool {
    let labels = slice.metadata.labels.as_ref();
    labels.and_then(|labels| labels.get("kubernetes.io/service-name")).is_some_and(|name| name == service)
}
