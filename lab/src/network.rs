//! The lab's network on this machine: a bridge, a veth pair for each node, and NAT to the outside.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use ipnet::IpNet;
use wladm_host::command::{run, run_line};
use wladm_host::machine::Machine;
use wladm_host::network::routes;

use super::family::Family;
use super::state::Lab;
use super::subnet::{host, to_ipv4, to_ipv6};
use super::{firewall, forwarding, pod_routes};

/// The interface group of the bridges of peered labs. No lab's rules need to change when another comes or goes.
const PEERED: u32 = 0x776c;

/// Creates or repairs the bridge and its nftables rules.
pub(crate) fn create(lab: &Lab) -> Result<()> {
    let bridge = lab.bridge();
    if !exists(&bridge) {
        // A bridge without an address of its own borrows a port's, and changes it when that node stops.
        let [a, b, c, _] = lab.subnet.network().octets();
        run_line(&format!("ip link add {bridge} address 02:77:{a:02x}:{b:02x}:{c:02x}:01 type bridge"))
            .context("this kernel has no bridges (module bridge)")?;
    }
    for subnet in lab.subnets() {
        add_addresses(lab, &bridge, host(subnet, 1))?;
    }
    run_line(&format!("ip link set {bridge} up"))?;

    for family in lab.ip_families.all() {
        run("nft", &[rules(lab, family)])?;
    }
    if lab.peered {
        run_line(&format!("ip link set {bridge} group {PEERED}"))?;
    }
    forwarding::enable(lab)?;
    if lab.autoscaling.is_some() {
        pod_routes::attach(lab)?;
    }
    firewall::open(lab)?.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(())
}

/// Removes what [`create`] made.
pub(crate) fn remove(lab: &Lab) -> Result<()> {
    for family in lab.ip_families.all() {
        let table = table(lab, family);
        run("nft", &[format!("add table {table}; delete table {table}")])?;
    }
    firewall::close(lab)?;
    if lab.autoscaling.is_some() {
        pod_routes::detach(lab)?;
    }
    if exists(&lab.bridge()) {
        run_line(&format!("ip link delete {}", lab.bridge()))?;
    }
    forwarding::restore(lab)
}

/// Gives an interface the counterpart of `address` in each of the lab's families.
fn add_addresses(lab: &Lab, interface: &str, address: Ipv4Addr) -> Result<()> {
    if lab.ip_families.has(Family::V4) {
        run_line(&format!("ip address replace {address}/24 dev {interface}"))?;
    }

    if lab.ip_families.has(Family::V6) {
        // Duplicate address detection would delay every boot, and no node may become this machine's router.
        for name in ["accept_dad", "accept_ra", "disable_ipv6"] {
            let path = format!("/proc/sys/net/ipv6/conf/{interface}/{name}");
            fs::write(&path, "0").with_context(|| format!("cannot write {path}"))?;
        }
        run_line(&format!("ip address replace {}/64 dev {interface} nodad", to_ipv6(address)))?;
    }
    Ok(())
}

fn nft_family(family: Family) -> &'static str {
    match family {
        Family::V4 => "ip",
        Family::V6 => "ip6",
    }
}

fn table(lab: &Lab, family: Family) -> String {
    format!("{} windlass-{}", nft_family(family), lab.name)
}

/// The lab's nftables table for one family: masquerade to the outside or, in an isolated lab, reject at once.
fn rules(lab: &Lab, family: Family) -> String {
    let table = table(lab, family);
    let bridge = lab.bridge();
    let ip = nft_family(family);

    let chain = if lab.isolated {
        let nor_peered = if lab.peered { format!("oifgroup != {PEERED}") } else { String::new() };
        let error = if family == Family::V4 { "icmp net-unreachable" } else { "icmpv6 no-route" };
        format!(
            "chain forward {{ type filter hook forward priority filter; \
             iifname \"{bridge}\" oifname != \"{bridge}\" {nor_peered} reject with {error}; }}"
        )
    } else {
        let subnets = wladm_host::text::comma_separated(lab.subnets().map(|subnet| family.subnet(subnet)));
        format!(
            "chain postrouting {{ type nat hook postrouting priority srcnat; \
             {ip} saddr {{ {subnets} }} oifname != \"{bridge}\" masquerade; }}"
        )
    };
    // Linux accepts packets for the bridge's address on any interface, and the registry has no passwords.
    let input = lab.registry.map_or_else(String::new, |registry| {
        format!(
            "chain input {{ type filter hook input priority filter; \
             {ip} daddr {} tcp dport {} iifname != {{ \"lo\", \"{bridge}\" }} drop; }};",
            family.address(host(lab.subnet, 1)),
            registry.port()
        )
    });
    format!("add table {table}; delete table {table}; table {table} {{ {chain}; {input} }}")
}

/// The name of the outer end of a node's veth pair: at most 15 characters, unique on this machine.
fn veth_name(machine: &Machine) -> String {
    // A lab with IPv6 alone does not occupy the IPv4 subnet, which another lab may then have.
    let prefix = if machine.address.is_ipv4() { "wl" } else { "wl6" };
    format!("{prefix}{:08x}", to_ipv4(machine.address).to_bits())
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
    add_addresses(lab, "eth0", to_ipv4(machine.address))?;
    run_line("ip link set eth0 up")?;

    let subnet = lab.worker_subnet.filter(|_| !machine.control_plane).map_or(lab.subnet, |workers| workers.0);
    for family in lab.ip_families.all() {
        run_line(&format!("ip route add default via {}", family.address(host(subnet, 1))))?;
        fs::write(forwarding::sysctl(family), "1").context("cannot turn IP forwarding on in the node")?;
    }

    // Both subnets share the bridge, but their nodes must not learn that. In IPv6, forwarding sees to it.
    for interface in ["all", "eth0"] {
        fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/accept_redirects"), "0")?;
    }
    Ok(())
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
