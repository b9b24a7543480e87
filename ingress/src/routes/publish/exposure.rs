//! Publishes the addresses at which clients reach the replicas.
//!
//! Each replica lists its bound ports in an EndpointSlice. The leader marks those of lost hosts as not ready, and
//! keeps a Service of type LoadBalancer in front of them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use client::{Key, PatchKind};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::Write;
use crate::routes::cluster::{Cluster, Kind};
use crate::routes::objects::Object;
use crate::routes::objects::core::{Address, Endpoint, Slice};
use crate::routes::reservations::Users;

/// The name of the Service, of the Lease, and of their namespace.
pub(crate) const NAME: &str = "windlass-ingress";
/// How far apart the replicas create their slices for the cluster's first route.
const FIRST_BIND_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// The state of one replica: its addresses, and the ports that it has bound or failed to bind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replica {
    pub node: String,
    pub addresses: Vec<IpAddr>,
    pub bound: Vec<u16>,
    pub errors: BTreeMap<u16, String>,
    /// The value of the annotation `windlass.dev/ingress-ports`.
    pub reservations: String,
    /// The namespaces that rightly use a reserved port of the node.
    pub port_users: Users,
    pub is_stopping: bool,
}

/// The writes that bring a replica's own slices up to date: none while it has never had a port.
pub(crate) fn own_slices(cluster: &Cluster, replica: &Replica) -> Vec<Write> {
    if cluster.excludes(&replica.node) {
        return Vec::new();
    }
    let is_ready = !replica.is_stopping && !replica.bound.is_empty() && is_available(cluster, &replica.node);
    let errors = if replica.errors.is_empty() { String::new() } else { json!(replica.errors).to_string() };
    let port_users = json!(replica.port_users).to_string();
    let node_uid = cluster.nodes.get(&Key::new("", &*replica.node)).map_or("", |node| &node.uid);
    let write = |address: &IpAddr| {
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        let key = Key::new(NAME, format!("{}-{}", replica.node, family.to_lowercase()));
        let is_current = |slice: &Object<Slice>| {
            let (slice, annotations) = (&slice.body, &slice.body.metadata.annotations);
            slice.ports().iter().map(|entry| entry.port).eq(replica.bound.iter().copied())
                && slice
                    .endpoints()
                    .iter()
                    .map(|entry| (entry.address(), entry.is_ready()))
                    .eq([(Some(*address), is_ready)])
                && (&*annotations.bind_errors, &*annotations.node_uid) == (&*errors, node_uid)
                && *annotations.reservations == *replica.reservations
                && *annotations.port_users == *port_users
        };
        if cluster.slices.get(&key).map_or(replica.bound.is_empty() && errors.is_empty(), is_current) {
            return None;
        }
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": replica.node, "uid": node_uid});
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {
                "namespace": NAME, "name": key.name,
                "labels": {"kubernetes.io/service-name": NAME, "endpointslice.kubernetes.io/managed-by": NAME},
                "annotations": {
                    "windlass.dev/bind-errors": errors,
                    (defaults::key::INGRESS_PORTS): replica.reservations,
                    "windlass.dev/node-uid": node_uid,
                    "windlass.dev/port-users": port_users,
                },
                "ownerReferences": Vec::from_iter((!node_uid.is_empty()).then_some(owner)),
            },
            "addressType": family,
            "ports": ports(&replica.bound),
            "endpoints": [endpoint(*address, &replica.node, is_ready)],
        });
        Write::new(cluster, Kind::EndpointSlice, &key, PatchKind::Apply, &slice)
    };
    replica.addresses.iter().filter_map(write).collect()
}

/// The leader's writes for replicas whose hosts are lost, or no longer chosen.
pub(crate) fn lost_replicas(cluster: &Cluster) -> Vec<Write> {
    let write = |(key, slice): (&Key, &Object<Slice>)| {
        let mut endpoints = slice.body.endpoints().iter();
        if endpoints.clone().any(|endpoint| cluster.excludes(&endpoint.node_name)) {
            return Write::deletion(cluster, Kind::EndpointSlice, key, &slice.uid);
        }
        let lost = endpoints
            .find(|candidate| candidate.is_ready() && !is_available(cluster, &candidate.node_name))?;
        let endpoints = [endpoint(lost.address()?, &lost.node_name, false)];
        let patch = json!({"metadata": {"resourceVersion": slice.version}, "endpoints": endpoints});
        Write::new(cluster, Kind::EndpointSlice, key, PatchKind::Merge, &patch)
    };
    replicas(cluster).filter_map(write).collect()
}

/// The leader's write for the Service. It outlives the last route, so that the address in DNS stays right.
pub(crate) fn service(cluster: &Cluster, desired: &[u16]) -> Option<Write> {
    let key = Key::new(NAME, NAME);
    let present = cluster.services.get(&key).map_or(&[][..], |service| &service.body.spec.ports);
    let mut present: Vec<_> = present.iter().map(|entry| entry.port).collect();
    present.sort_unstable();
    if desired.is_empty() || present == desired {
        return None;
    }
    Write::new(cluster, Kind::Service, &key, PatchKind::Apply, &load_balancer(NAME, ports(desired)))
}

/// A Service in front of the replicas.
pub(super) fn load_balancer(name: &str, ports: Vec<Value>) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": NAME, "name": name},
        "spec": {
            "type": "LoadBalancer",
            // The address is held by a host with a replica, which then sees the client's address.
            "externalTrafficPolicy": "Local",
            "allocateLoadBalancerNodePorts": false,
            "ipFamilyPolicy": "PreferDualStack",
            "ports": ports,
        },
    })
}

/// The replicas that have bound one of `ports`.
pub(super) fn serving<'a>(cluster: &'a Cluster, ports: &[u16]) -> Vec<&'a Endpoint> {
    let slices = replicas(cluster).map(|(_, slice)| &slice.body);
    // A replica lists its ports in order.
    let has = |slice: &Slice, port| slice.ports().binary_search_by_key(port, |entry| entry.port).is_ok();
    slices.filter(|slice| ports.iter().any(|port| has(slice, port))).flat_map(Slice::endpoints).collect()
}

/// The addresses at which one of `ports` is served.
pub(crate) fn addresses(cluster: &Cluster, has_load_balancer: bool, ports: &[u16]) -> Vec<Address> {
    let mut endpoints = serving(cluster, ports);
    if has_load_balancer {
        let service = cluster.services.get(&Key::new(NAME, NAME)).filter(|_| !endpoints.is_empty());
        return service.map_or_else(Vec::new, |service| service.status.addresses());
    }
    // A restart of the only replica does not take its address out of DNS.
    if endpoints.iter().any(|entry| entry.is_ready()) {
        endpoints.retain(|entry| entry.is_ready());
    }
    let addresses = endpoints.into_iter().filter_map(Endpoint::address);
    addresses.map(|address| Address { ip: Some(address.to_string().into()), hostname: None }).collect()
}

/// Why some replica cannot bind `port`.
pub(crate) fn bind_error(cluster: &Cluster, port: u16) -> Option<String> {
    replicas(cluster).find_map(|(_, slice)| {
        let errors = slice.body.bind_errors();
        let node = &slice
            .body
            .endpoints()
            .first()
            .filter(|endpoint| is_available(cluster, &endpoint.node_name))?
            .node_name;
        Some(format!("cannot bind port {port} on {node}: {}", errors.get(&port)?))
    })
}

/// A warning if some replica has bound `port`, and a workload has it at the node's addresses.
pub(crate) fn shared_port(cluster: &Cluster, port: u16) -> Option<String> {
    let mut slices = replicas(cluster).map(|(_, slice)| &slice.body);
    let shared = slices.find(|slice| {
        slice.ports().iter().any(|bound| bound.port == port) && slice.port_users().contains_key(&port)
    })?;
    Some(format!(
        "a pod or Service had port {port} of {} first, and may get the requests to that node's own address; the \
         Node's annotation windlass.dev/ingress-ports names its namespace",
        shared.endpoints().first()?.node_name
    ))
}

/// The namespaces that have a reserved port on other nodes than `node`. A rollout or a drain moves their pods.
///
/// Replicas that were added after this one do not count, since a later pod can have been first on their nodes.
pub(crate) fn port_users_beside(cluster: &Cluster, node: &str) -> Users {
    let mut users = Users::new();
    let is_own = |slice: &Slice| slice.endpoints().iter().any(|endpoint| *endpoint.node_name == *node);
    let Some((_, own)) = replicas(cluster).find(|(_, slice)| is_own(&slice.body)) else { return users };

    let created = |slice: &Object<Slice>| slice.created.parse::<Timestamp>().ok();
    let is_contemporary = |peer: &Object<Slice>| {
        created(peer).zip(created(own)).is_some_and(|(peer, own)| peer.duration_since(own) <= FIRST_BIND_SKEW)
    };
    let is_alive = |endpoint: &Endpoint| is_available(cluster, &endpoint.node_name);
    let peers = replicas(cluster)
        .filter(|(_, slice)| is_contemporary(slice))
        .map(|(_, slice)| &slice.body)
        .filter(|slice| !is_own(slice) && slice.endpoints().iter().any(is_alive));
    for (port, namespaces) in peers.flat_map(Slice::port_users) {
        users.entry(port).or_default().extend(namespaces);
    }
    users
}

/// Whether a replica on another node than `node` takes requests.
pub(crate) fn has_other_replica(cluster: &Cluster, node: &str) -> bool {
    replicas(cluster)
        .flat_map(|(_, slice)| slice.body.endpoints())
        .any(|endpoint| endpoint.is_ready() && *endpoint.node_name != *node)
}

/// One of the slices of the replica on `node`.
pub(crate) fn slice_of<'a>(cluster: &'a Cluster, node: &str) -> Option<&'a Slice> {
    let mut slices = replicas(cluster).map(|(_, slice)| &slice.body);
    slices.find(|slice| slice.endpoints().iter().any(|endpoint| *endpoint.node_name == *node))
}

fn replicas(cluster: &Cluster) -> impl Iterator<Item = (&Key, &Object<Slice>)> {
    cluster.slices.in_namespace(NAME).filter(|(_, slice)| &*slice.body.metadata.labels.service == NAME)
}

/// Whether a replica's Node is Ready. While none is Ready, all count: only their kubelets may be down.
fn is_available(cluster: &Cluster, node: &str) -> bool {
    let is_ready =
        |name: &str| cluster.nodes.get(&Key::new("", name)).is_some_and(|node| node.body.is_ready());
    is_ready(node)
        || match cluster.node_choice() {
            Some(choice) => !choice.names().any(is_ready),
            None => !cluster.nodes.iter().any(|(_, node)| node.body.is_ready()),
        }
}

pub(super) fn port_name(port: u16) -> String {
    format!("port-{port}")
}

pub(super) fn copy_endpoint(from: &Endpoint) -> Option<Value> {
    Some(endpoint(from.address()?, &from.node_name, from.is_ready()))
}

fn ports(numbers: &[u16]) -> Vec<Value> {
    numbers.iter().map(|port| json!({"name": port_name(*port), "port": port, "protocol": "TCP"})).collect()
}

fn endpoint(address: IpAddr, node: &str, is_ready: bool) -> Value {
    json!({"addresses": [address], "nodeName": node, "conditions": {"ready": is_ready, "serving": is_ready}})
}
