//! The Service of type LoadBalancer, and its EndpointSlices, that give a Gateway an address of its own.

use std::collections::BTreeMap;
use std::net::IpAddr;

use client::{Key, PatchKind};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

use super::Write;
use super::exposure::{self, NAME};
use crate::routes::cluster::{Cluster, GatewayApiKind, Kind};
use crate::routes::objects::core::{Address, Port};
use crate::routes::objects::digest;
use crate::routes::plan::Scope;
use crate::routes::plan::gateway::{ListenerReport, Problem, Report, service_of};

const MAX_LABEL_BYTES: usize = 63;

/// Target ports by port.
type PortMap = BTreeMap<u16, u16>;

/// The writes for the Services and slices that are missing or outdated.
pub(crate) fn updates(cluster: &Cluster, report: &Report, scope: &Scope) -> Vec<Write> {
    let mut writes = Vec::new();
    for (key, _) in scope.select(Some(GatewayApiKind::Gateway), &cluster.gateways) {
        let Some((.., listeners)) = report.gateways.get(key) else { continue };
        let ports = listeners.iter().filter_map(|listener| Some((listener.port, listener.target?)));
        writes.extend(service(cluster, key, listeners));
        let recorded = ports
            .filter(|(_, target)| target.is_recorded)
            .map(|(port, target)| (port, target.number))
            .collect();
        writes.extend(
            ["IPv4", "IPv6"]
                .into_iter()
                .filter_map(|family| slice(cluster, &service_of(key), family, &recorded)),
        );
    }
    writes
}

/// The key and UID of each Gateway's Service, with the Gateway's key.
pub(crate) fn all(cluster: &Cluster) -> impl Iterator<Item = (&Key, &str, Key)> {
    cluster
        .services
        .in_namespace(NAME)
        .filter_map(|(key, service)| Some((key, &*service.uid, service.status.gateway()?)))
}

/// The deletions of the Services whose Gateway is gone, another controller's, or shares the addresses. A Gateway keeps
/// its address while its class is missing. The caches must be complete.
pub(crate) fn deletions(cluster: &Cluster, report: &Report) -> Vec<Write> {
    let lacks_class = |key: &Key| {
        cluster.gateways.get(key).is_some_and(|gateway| {
            cluster.gateway_classes.get(&Key::new("", &*gateway.body.spec.gateway_class_name)).is_none()
        })
    };
    let is_needed = |gateway: &Key| {
        report.is_dedicated && (report.gateways.contains_key(gateway) || lacks_class(gateway))
    };
    let unused = all(cluster).filter(|(.., gateway)| !is_needed(gateway));
    unused.filter_map(|(key, uid, _)| Write::deletion(cluster, Kind::Service, key, uid)).collect()
}

/// A Gateway's addresses, and why it is not `Programmed` with them.
pub(super) fn addresses(
    cluster: &Cluster,
    key: &Key,
    listeners: &[ListenerReport],
) -> (Vec<Address>, Option<Problem>) {
    let is_outdated = service(cluster, key, listeners).is_some();
    let service = service_of(key);
    let all = cluster.services.get(&service).map_or_else(Vec::new, |service| service.status.addresses());
    let has = |wanted: IpAddr| {
        all.iter().any(|address| address.ip.as_ref().and_then(|ip| ip.parse().ok()) == Some(wanted))
    };
    let missing =
        cluster.gateways.get(key).and_then(|gateway| gateway.body.spec.requested_ips().find(|ip| !has(*ip)));
    let problem = if let Some(ip) = missing {
        let message = format!(
            "the Service {service} does not have {ip}; see its events. It requests only the first address"
        );
        Some(("AddressNotUsable", message))
    } else if is_outdated {
        Some((
            "Pending",
            format!("the Service {service} is not up to date; if this lasts, check spec.infrastructure"),
        ))
    } else if all.is_empty() {
        Some((
            "AddressNotAssigned",
            format!("the Service {service} has no address from a range or a load balancer; see its events"),
        ))
    } else {
        let is_served = cluster.slices_of(&service).any(|slice| !slice.endpoints().is_empty());
        (!is_served).then(|| ("Pending", "no replica has bound its ports yet".to_owned()))
    };
    (all, problem)
}

/// A Gateway without a valid listener keeps its Service as it is, and so its address.
fn service(cluster: &Cluster, gateway: &Key, listeners: &[ListenerReport]) -> Option<Write> {
    let spec = &cluster.gateways.get(gateway)?.body.spec;
    let ports: PortMap =
        listeners.iter().filter_map(|listener| Some((listener.port, listener.target?.number))).collect();
    let key = service_of(gateway);
    let port = |(port, target)| json!({"name": exposure::port_name(port), "port": port, "targetPort": target, "protocol": "TCP"});
    let mut service = exposure::load_balancer(&key.name, ports.clone().into_iter().map(port).collect());
    if let Some(ip) = spec.requested_ips().next() {
        service["spec"]["loadBalancerIP"] = json!(ip);
    }
    service["metadata"]["labels"] = json!(spec.infrastructure.labels);
    if gateway.name.len() <= MAX_LABEL_BYTES {
        service["metadata"]["labels"]["gateway.networking.k8s.io/gateway-name"] = json!(gateway.name);
    }
    service["metadata"]["annotations"] = json!(spec.infrastructure.annotations);
    service["metadata"]["annotations"]["windlass.dev/gateway"] = json!(gateway.to_string());
    let digest = format!("{:032x}", digest(&service.to_string()));
    let is_current = cluster.services.get(&key).is_some_and(|present| {
        let is_mapped = |port: &&Port| {
            ports.get(&port.port).map(|target| IntOrString::Int((*target).into())) == port.target_port
        };
        present.status.digest() == digest
            && present.body.spec.ports.iter().filter(is_mapped).count() == ports.len()
    });
    if ports.is_empty() || is_current {
        return None;
    }
    service["metadata"]["annotations"]["windlass.dev/gateway-digest"] = json!(digest);
    Write::new(cluster, Kind::Service, &key, PatchKind::Apply, &service)
}

/// Lists the replicas that have bound any of the ports, so that a new listener does not interrupt the others.
fn slice(cluster: &Cluster, service: &Key, family: &str, ports: &PortMap) -> Option<Write> {
    let uid = &cluster.services.get(service)?.uid;
    let key = Key::new(NAME, format!("{}.{}", service.name, family.to_lowercase()));
    let serving = exposure::serving(cluster, &Vec::from_iter(ports.values().copied()));
    let endpoints: Vec<_> = serving
        .into_iter()
        .filter(|endpoint| endpoint.address().is_some_and(|ip| ip.is_ipv4() == (family == "IPv4")))
        .collect();
    let named = ports.iter().map(|(port, target)| (exposure::port_name(*port), *target));
    let is_current = cluster.slices.get(&key).map_or(endpoints.is_empty(), |present| {
        present
            .body
            .endpoints()
            .iter()
            .map(exposure::copy_endpoint)
            .eq(endpoints.iter().copied().map(exposure::copy_endpoint))
            && present.body.ports().iter().map(|port| (port.name.to_string(), port.port)).eq(named.clone())
    });
    if is_current {
        return None;
    }
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "namespace": NAME, "name": key.name,
            "labels": {"kubernetes.io/service-name": service.name, "endpointslice.kubernetes.io/managed-by": NAME},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": service.name, "uid": uid}],
        },
        "addressType": family,
        "ports": named.map(|(name, port)| json!({"name": name, "port": port, "protocol": "TCP"})).collect::<Value>(),
        "endpoints": endpoints.into_iter().filter_map(exposure::copy_endpoint).collect::<Value>(),
    });
    Write::new(cluster, Kind::EndpointSlice, &key, PatchKind::Apply, &slice)
}
