//! The host ports of this node's pods, and the UDP flows that a change of them leaves stale.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};

use client::Key;
use k8s_openapi::api::core::v1::Pod;

use crate::nft::{self, Family};
use crate::reserved::Reserved;
use netlink::Socket;

/// One host port in one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostPort {
    /// The protocol in lower case.
    pub protocol: &'static str,
    /// The `hostIP`; `None` for every address of the node.
    pub host_ip: Option<IpAddr>,
    pub number: u16,
    pub target: SocketAddr,
}

impl HostPort {
    /// The host ports of a pod's containers and sidecars.
    pub(super) fn of(pod: &Pod, family: Family) -> Vec<Self> {
        let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else { return Vec::new() };
        let finished = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        let ips = status.pod_ips.iter().flatten().map(|item| &item.ip).chain(&status.pod_ip);
        let address =
            ips.filter_map(|text| text.parse::<IpAddr>().ok()).find(|item| Family::of(*item) == family);
        let Some(address) = address.filter(|_| !finished && spec.host_network != Some(true)) else {
            return Vec::new();
        };
        let sidecars = spec
            .init_containers
            .iter()
            .flatten()
            .filter(|item| item.restart_policy.as_deref() == Some("Always"));
        let ports = spec.containers.iter().chain(sidecars).flat_map(|item| item.ports.iter().flatten());
        let ports = ports.filter_map(|port| {
            let host_ip = port.host_ip.as_deref().and_then(|text| text.parse::<IpAddr>().ok());
            Some(Self {
                protocol: nft::protocol(port.protocol.as_deref())?,
                host_ip: host_ip.filter(|host_ip| !host_ip.is_unspecified()),
                number: nft::port(port.host_port?)?,
                target: SocketAddr::new(address, port.container_port.try_into().ok()?),
            })
        });
        ports.filter(|port| port.host_ip.is_none_or(|host_ip| Family::of(host_ip) == family)).collect()
    }

    /// Whether it would capture traffic of the cluster itself. A further address of the node may use any port.
    pub(super) fn is_reserved(&self, reserved: &Reserved) -> bool {
        match self.host_ip.filter(|host_ip| !host_ip.is_loopback()) {
            Some(host_ip) if reserved.address(host_ip).is_some() || reserved.is_pod(host_ip) => true,
            Some(host_ip) if !reserved.hosts.contains(&host_ip) => false,
            _ => reserved.is_host_port(self.number),
        }
    }

    fn receives(&self, to: SocketAddr, local: &BTreeSet<IpAddr>) -> bool {
        let is_local = to.ip().is_loopback() || local.contains(&to.ip());
        to.port() == self.number
            && to.is_ipv4() == self.target.is_ipv4()
            && self.host_ip.map_or(is_local, |host_ip| host_ip == to.ip())
    }
}

/// The UDP host ports as of the last change of each pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct UdpHostPorts(HashMap<Key, Vec<HostPort>>);

impl UdpHostPorts {
    /// Records the current state of a pod. Returns its old and new ports if they differ.
    pub(crate) fn update(&mut self, key: &Key, pod: Option<&Pod>) -> Vec<HostPort> {
        let ports = pod.into_iter().flat_map(|pod| Family::ALL.map(|family| HostPort::of(pod, family)));
        let now: Vec<_> = ports.flatten().filter(|port| port.protocol == "udp").collect();
        let before =
            if now.is_empty() { self.0.remove(key) } else { self.0.insert(key.clone(), now.clone()) };
        let before = before.unwrap_or_default();
        if before == now { Vec::new() } else { [before, now].concat() }
    }

    /// Deletes the flows to `changed` ports that lead to a former pod, or to the node itself because they
    /// began while there was no pod. Returns their number.
    pub(crate) fn delete_stale_entries(&self, changed: &[HostPort]) -> io::Result<u64> {
        let local = Socket::route()?.addresses()?.iter().map(|entry| entry.address).collect();
        let (changed, present) = (by_key(changed.iter()), by_key(self.0.values().flatten()));
        Socket::netfilter()?.delete_stale_flows(|flow| {
            let keys = [Some(flow.to.ip()), None].map(|host_ip| (host_ip, flow.to.port()));
            let mut changed = keys.iter().filter_map(|key| changed.get(key)).flatten();
            let mut present = keys.iter().filter_map(|key| present.get(key)).flatten();
            flow.protocol == libc::IPPROTO_UDP
                && changed.any(|port| port.receives(flow.to, &local))
                && !present.any(|port| port.receives(flow.to, &local) && port.target == flow.answered_by)
        })
    }
}

fn by_key<'a>(
    ports: impl Iterator<Item = &'a HostPort>,
) -> HashMap<(Option<IpAddr>, u16), Vec<&'a HostPort>> {
    let mut all = HashMap::<_, Vec<_>>::new();
    ports.for_each(|port| all.entry((port.host_ip, port.number)).or_default().push(port));
    all
}
