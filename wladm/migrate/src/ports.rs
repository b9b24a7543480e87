//! The ports that the old workloads use, and that the new nodes keep for themselves or do not serve.

use std::collections::BTreeSet;

use api::json::JsonExt;
use serde_json::Value;
use wladm_host::config::hardened::port_ranges;
use wladm_host::config::{BuiltIn, ClusterConfig};
use wladm_host::node::services::{all_reserved_ports, load_balancer_reserved_ports};

use super::inventory::{Inventory, containers};
use super::mentions;
use super::metadata::Metadata;
use super::report::{Report, list};

const SSH: u16 = 22;

pub(crate) fn describe(inventory: &Inventory, config: &ClusterConfig, report: &mut Report) {
    let of_hosts = all_reserved_ports(config);
    let of_balancers = load_balancer_reserved_ports(config);
    let mut lines = Vec::new();
    let mut needs_ssh = false;
    let mut check = |object: &Value, ports: BTreeSet<u16>, reserved: &str, outcome: &str| {
        let taken = Vec::from_iter(
            ports.into_iter().filter(|port| port_ranges(reserved).any(|range| range.contains(port))),
        );
        needs_ssh |= taken.contains(&SSH);
        lines
            .extend((!taken.is_empty()).then(|| {
                format!("{} has the reserved port {}, so {outcome}.", object.title(), list(&taken))
            }));
    };

    for service in inventory.all("Service") {
        if service["spec"]["type"] == "LoadBalancer" && config.node_load_balancer == Some(true) {
            check(service, service_ports(service), &of_balancers, "it gets no address for any of its ports");
        }
        if !service["spec"]["externalIPs"].items().is_empty() && config.has(BuiltIn::Proxy) {
            check(service, service_ports(service), &of_balancers, "that is not served at a node's address");
        }
    }
    for (workload, spec) in inventory.workloads() {
        if spec["hostNetwork"] == true {
            check(workload, host_ports(spec), &of_hosts, "it may collide with the host's own services");
        } else if config.has_pod_network() {
            check(workload, host_ports(spec), &of_hosts, "that host port is not served");
        }
    }

    if needs_ssh {
        let others = Vec::from_iter(of_hosts.split(',').filter(|range| *range != SSH.to_string())).join(",");
        lines.push(format!(
            "If the hosts' SSH is on another port, add --reserved-node-ports={others} to `extraFlags.proxy`."
        ));
    }
    if config.has(BuiltIn::Proxy) {
        lines.extend(on_loopback(inventory));
    }
    report.section("Ports", &format!("The nodes reserve the ports {of_balancers}."), lines);
}

/// The title of an object that needs one of the built-in ingress's ports on the nodes.
pub(crate) fn ingress_rival(inventory: &Inventory) -> Option<String> {
    let wanted = ClusterConfig::default().ingress_ports();
    let services = inventory.all("Service").iter().filter(|service| {
        service["spec"]["type"] == "LoadBalancer" || !service["spec"]["externalIPs"].items().is_empty()
    });

    let mut users = services
        .map(|service| (service, service_ports(service)))
        .chain(inventory.workloads().map(|(workload, spec)| (workload, host_ports(spec))));
    let rival = users.find(|(_, ports)| port_ranges(&wanted).flatten().any(|port| ports.contains(&port)));
    rival.map(|(object, _)| object.title())
}

/// A line for each object that names a node port on loopback, as the image of a registry in the cluster does.
fn on_loopback(inventory: &Inventory) -> Vec<String> {
    let ports = inventory.all("Service").iter().flat_map(|service| service["spec"]["ports"].items());
    let node_ports = numbers(ports, "nodePort");
    let usual = Vec::from_iter(port_ranges(defaults::port::NODE_PORT_RANGE));
    let is_node_port =
        |port: &u16| node_ports.contains(port) || usual.iter().any(|range| range.contains(port));

    let workloads = inventory.workloads().map(|(workload, _)| workload);
    let others = inventory.own(&["ConfigMap"]).chain(inventory.custom().flat_map(|(_, objects)| objects));
    let line = |object: &Value| {
        let named = list(mentions::loopback_ports(object).filter(is_node_port));
        (!named.is_empty()).then(|| {
            format!("{} names localhost:{named}, but node ports are not served on loopback. Use a node's address.", object.title())
        })
    };
    workloads.chain(others).filter_map(line).collect()
}

fn service_ports(service: &Value) -> BTreeSet<u16> {
    numbers(service["spec"]["ports"].items().iter(), "port")
}

pub(crate) fn host_ports(spec: &Value) -> BTreeSet<u16> {
    let field = if spec["hostNetwork"] == true { "containerPort" } else { "hostPort" };
    numbers(containers(spec).flat_map(|container| container["ports"].items()), field)
}

fn numbers<'a>(ports: impl Iterator<Item = &'a Value>, field: &str) -> BTreeSet<u16> {
    ports.filter_map(|port| u16::try_from(port[field].as_u64()?).ok()).collect()
}
