//! The names and addresses that no worker may have. The CA of the kubelets is that of the API servers too, so a
//! certificate for one of these would let a worker pass for a control plane or a Service.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use cloud::bare_metal::AddressRange;
use ipnet::IpNet;

use super::record::ClusterRecord;
use crate::config::Component;
use crate::network::is_dns_name;

/// Fails unless a worker may have this name, which is a lower-case DNS name or an IPv4 address.
pub fn check_node_name(cluster: &ClusterRecord, name: &str) -> Result<()> {
    ensure!(is_dns_name(name), "{name:?} is not a lower-case DNS name");
    check_not_control_plane(cluster, name)?;
    name.parse().map_or_else(|_| check_dns_name(cluster, name), |address| check_address(cluster, address))
}

/// Fails unless a worker's certificate may have this DNS name.
pub fn check_dns_name(cluster: &ClusterRecord, name: &str) -> Result<()> {
    ensure!(is_dns_name(name), "{name:?} is not a lower-case DNS name");
    ensure!(!resembles_address(name), "the DNS name {name} could be read as an IP address");
    let domain = &cluster.config.cluster_domain;
    let zones = ["svc", &format!("svc.{domain}"), &format!("pod.{domain}"), "clusterset.local", "localhost"];
    let is_below = |zone: &&str| name.strip_suffix(*zone).is_some_and(|rest| rest.ends_with('.'));
    ensure!(!zones.iter().any(is_below), "{name} is reserved for Services, pods or the local host");
    check_not_control_plane(cluster, name)
}

/// Fails unless a worker's certificate may have this address, which is not an IPv4-mapped one.
pub fn check_address(cluster: &ClusterRecord, address: IpAddr) -> Result<()> {
    let is_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    let is_special = is_local || address.is_loopback() || address.is_unspecified() || address.is_multicast();
    ensure!(!is_special, "{address} cannot be a node's address");
    let config = &cluster.config;
    let flags =
        [(Component::Apiserver, "service-cluster-ip-range"), (Component::ControllerManager, "cluster-cidr")];
    let extra = flags.into_iter().filter_map(|(component, flag)| config.extra_flag(component, flag));
    let extra = extra.flat_map(|list| list.split(',')).filter_map(|one| one.parse::<IpNet>().ok());
    ensure!(
        !config.ranges().chain(extra).any(|range| range.contains(&address)),
        "{address} is in the range of pods or Services"
    );
    let flag = config.extra_flag(Component::ControllerManager, "load-balancer-range");
    let range =
        flag.or(config.load_balancer_range.as_deref()).and_then(|text| text.parse::<AddressRange>().ok());
    ensure!(!range.is_some_and(|range| range.contains(address)), "{address} is in the load-balancer range");
    check_not_control_plane(cluster, &address.to_string())
}

/// The one spelling of a name or an address by which all others are compared.
pub(crate) fn canonical(text: &str) -> String {
    let text = text.trim_end_matches('.');
    text.parse::<IpAddr>().map_or_else(|_| text.to_ascii_lowercase(), |one| one.to_canonical().to_string())
}

/// Rejects a control plane's name or address. Control planes sign their own certificates, so the requester is none.
fn check_not_control_plane(cluster: &ClusterRecord, name: &str) -> Result<()> {
    let hosts = cluster.store_members().flat_map(|one| [one.name.clone(), one.address.to_string()]);
    let hosts = hosts.chain(cluster.config.public_addresses.values().map(ToString::to_string));
    let covers = |taken: String| match taken.strip_prefix("*.") {
        Some(zone) => name.split_once('.').is_some_and(|(_, rest)| rest == zone),
        None => canonical(&taken) == name,
    };
    ensure!(!hosts.chain(cluster.shared_api_names()).any(covers), "{name} belongs to the control plane");
    Ok(())
}

/// Whether inet_aton(3) reads `name` as an address, such as `10.96.1`, `0x7f.1` or `2130706433`. A short number passes
/// as a host name.
fn resembles_address(name: &str) -> bool {
    let is_number = |label: &str| match label.strip_prefix("0x") {
        Some(digits) => digits.bytes().all(|c| c.is_ascii_hexdigit()),
        None => label.bytes().all(|c| c.is_ascii_digit()),
    };
    name.split('.').all(is_number) && (name.contains('.') || name.len() >= 8)
}
