//! The lab's network on this machine: a bridge, a veth pair for each node, and NAT to the outside.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context, Result};
use deploy::command::{run, run_line};
use deploy::machine::Machine;
use deploy::network::routes;
use ipnet::IpNet;

use super::state::Lab;
use super::subnet::host;
use super::{firewall, pod_routes};

const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// The interface group of the bridges of peered labs. No lab's rules need to change when another comes or goes.
const PEERED: u32 = 0x776c;

/// Whether this machine forwards packets between its interfaces.
pub(crate) fn forwards() -> bool {
    fs::read_to_string(FORWARDING).is_ok_and(|text| text.trim() == "1")
}

/// Creates or repairs the bridge and its nftables rules.
pub(crate) fn create(lab: &Lab) -> Result<()> {
    let bridge = lab.bridge();
    if !exists(&bridge) {
        run_line(&format!("ip link add {bridge} type bridge"))
            .context("this kernel has no bridges (module bridge)")?;
    }
    for subnet in lab.subnets() {
        run_line(&format!("ip address replace {}/{} dev {bridge}", host(subnet, 1), subnet.prefix_len()))?;
    }
    run_line(&format!("ip link set {bridge} up"))?;
    if !lab.isolated {
        fs::write(FORWARDING, "1").context("cannot turn IP forwarding on")?;
    }
    run("nft", &[rules(lab)])?;
    if lab.peered {
        run_line(&format!("ip link set {bridge} group {PEERED}"))?;
    }
    if lab.worker_subnet.is_some() || lab.peered {
        fs::write(format!("/proc/sys/net/ipv4/conf/{bridge}/forwarding"), "1")
            .context("cannot route the lab's subnets")?;
    }
    if lab.autoscaling.is_some() {
        pod_routes::attach(lab)?;
    }
    firewall::open(lab)?.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(())
}

/// Removes what [`create`] made.
pub(crate) fn remove(lab: &Lab) -> Result<()> {
    let table = table(lab);
    run("nft", &[format!("add table {table}; delete table {table}")])?;
    firewall::close(lab)?;
    if lab.autoscaling.is_some() {
        pod_routes::detach(lab)?;
    }
    if exists(&lab.bridge()) {
        run_line(&format!("ip link delete {}", lab.bridge()))?;
    }
    // Any other bridge may rely on forwarding by now: another lab's, a container engine's, a hypervisor's.
    let mut interfaces = fs::read_dir("/sys/class/net")?.flatten();
    let is_needed = interfaces.any(|one| one.path().join("bridge").exists());
    if !lab.isolated && !lab.forwarded_before && !is_needed {
        fs::write(FORWARDING, "0")?;
    }
    Ok(())
}

fn table(lab: &Lab) -> String {
    format!("ip windlass-{}", lab.name)
}

/// The lab's nftables table: masquerade to the outside or, in an isolated lab, reject at once.
fn rules(lab: &Lab) -> String {
    let (table, bridge, subnets) = (table(lab), lab.bridge(), deploy::text::comma_separated(lab.subnets()));
    let chain = if lab.isolated {
        let nor_peered = if lab.peered { format!("oifgroup != {PEERED}") } else { String::new() };
        format!(
            "chain forward {{ type filter hook forward priority filter; \
             iifname \"{bridge}\" oifname != \"{bridge}\" {nor_peered} reject with icmp net-unreachable; }}"
        )
    } else {
        format!(
            "chain postrouting {{ type nat hook postrouting priority srcnat; \
             ip saddr {{ {subnets} }} oifname != \"{bridge}\" masquerade; }}"
        )
    };
    // Linux accepts packets for the bridge's address on any interface, and the registry has no passwords.
    let input = lab.registry.map_or_else(String::new, |registry| {
        format!(
            "chain input {{ type filter hook input priority filter; \
             ip daddr {} tcp dport {} iifname != {{ \"lo\", \"{bridge}\" }} drop; }};",
            lab.gateway(),
            registry.port()
        )
    });
    format!("add table {table}; delete table {table}; table {table} {{ {chain}; {input} }}")
}

/// The name of the outer end of a node's veth pair: at most 15 characters, unique on this machine.
fn veth_name(machine: &Machine) -> String {
    match machine.address {
        IpAddr::V4(address) => format!("wl{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("wl{:013x}", address.to_bits() & ((1 << 52) - 1)),
    }
}

/// Connects a new network namespace, given as a path, to the bridge; its end is `eth0`.
pub(crate) fn connect(lab: &Lab, machine: &Machine, namespace: &str) -> Result<()> {
    let veth = veth_name(machine);
    if exists(&veth) {
        run_line(&format!("ip link delete {veth}"))?;
    }
    run_line(&format!("ip link add {veth} type veth peer name eth0 netns {namespace}"))?;
    run_line(&format!("ip link set {veth} alias {}/{} master {} up", lab.name, machine.name, lab.bridge()))?;
    Ok(())
}

/// Configures the node's end. Called inside its network namespace.
pub(crate) fn configure(lab: &Lab, machine: &Machine) -> Result<()> {
    run_line("ip link set lo up")?;
    run_line(&format!("ip address add {}/{} dev eth0", machine.address, lab.subnet.prefix_len()))?;
    run_line("ip link set eth0 up")?;
    let subnet = lab.worker_subnet.filter(|_| !machine.control_plane).map_or(lab.subnet, |workers| workers.0);
    run_line(&format!("ip route add default via {}", host(subnet, 1)))?;
    // Both subnets share the bridge, but their nodes must not learn that.
    for interface in ["all", "eth0"] {
        fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/accept_redirects"), "0")?;
    }
    fs::write(FORWARDING, "1").context("cannot turn IP forwarding on in the node")
}

/// Sets the node's veth up or down.
pub(crate) fn set_link(machine: &Machine, connected: bool) -> Result<()> {
    let state = if connected { "up" } else { "down" };
    run_line(&format!("ip link set {} {state}", veth_name(machine))).map(drop)
}

/// Whether the node's veth is up; a stopped node has none.
pub(crate) fn is_link_up(machine: &Machine) -> bool {
    let flags =
        fs::read_to_string(format!("/sys/class/net/{}/flags", veth_name(machine))).unwrap_or_default();
    u32::from_str_radix(flags.trim().trim_start_matches("0x"), 16).is_ok_and(|flags| flags & 1 == 1)
}

/// Deletes the veth of a stopped node, if the kernel has not done so yet.
pub(crate) fn disconnect(machine: &Machine) {
    // An error means that it is gone.
    let _ = run_line(&format!("ip link delete {}", veth_name(machine)));
}

pub(crate) fn exists(interface: &str) -> bool {
    fs::exists(format!("/sys/class/net/{interface}")).unwrap_or(false)
}

/// The networks that this machine has routes to, each with its interface.
pub(crate) fn routed() -> Result<Vec<(IpNet, String)>> {
    Ok(routes()?.into_iter().filter_map(|route| Some((route.destination()?, route.dev))).collect())
}
