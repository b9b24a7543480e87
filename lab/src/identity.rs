//! A node's own `hosts`, `hostname`, `machine-id`, `resolv.conf` and CNI configuration.

use std::fmt::Write;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;
use nix::sys::stat::{Mode, SFlag, mknod};
use wladm_host::files::write_public;
use wladm_host::machine::Machine;
use wladm_host::node::runtime::cni;

use super::family::{Family, IpFamilies};
use super::state::Lab;

/// Where systemd-resolved keeps the real resolvers, behind the local one.
const BEHIND_RESOLVED: &str = "/run/systemd/resolve/resolv.conf";

/// Writes the files into the node's own layer of `/etc`.
pub(crate) fn write(etc: &Path, lab: &Lab, machine: &Machine) -> Result<()> {
    let mut hosts = "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n".to_owned();
    for one in &lab.machines {
        for address in lab.addresses(one) {
            writeln!(hosts, "{address} {}", one.name)?;
        }
    }
    write_public(&etc.join("hosts"), &hosts)?;
    write_public(&etc.join("hostname"), format!("{}\n", machine.name))?;
    write_public(&etc.join("machine-id"), format!("{:032x}\n", rand::random::<u128>()))?;
    // This machine's networks, such as Podman's, would keep the node from the directories that CNI add-ons use.
    hide_entries(Path::new(cni::SHARED), &etc.join(Path::new(cni::SHARED).strip_prefix("/etc")?))?;

    // A node's preflight would take this machine's disks, k3s or kubelet for the node's.
    write_public(&etc.join("fstab"), "")?;
    for directory in ["systemd/system", "kubernetes"] {
        hide_entries(&Path::new("/etc").join(directory), &etc.join(directory))?;
    }

    write_resolvers(etc, lab)
}

/// Creates an overlay whiteout in `upper` for each entry of `lower`.
fn hide_entries(lower: &Path, upper: &Path) -> Result<()> {
    for entry in fs::read_dir(lower).into_iter().flatten() {
        let whiteout = upper.join(entry?.file_name());
        if !whiteout.exists() {
            fs::create_dir_all(upper)?;
            mknod(&whiteout, SFlag::S_IFCHR, Mode::empty(), 0)?;
        }
    }
    Ok(())
}

pub(crate) fn write_resolvers(etc: &Path, lab: &Lab) -> Result<()> {
    write_public(&etc.join("resolv.conf"), resolvers(lab)).map(drop)
}

/// This machine's resolvers as far as a node can reach them: not those on loopback, nor those of an IP family that it
/// lacks.
pub(crate) fn resolvers(lab: &Lab) -> String {
    if lab.isolated {
        return "# This lab is isolated, and has no resolvers.\n".to_owned();
    }
    let own = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let text = match reachable(&own, lab.ip_families) {
        text if text.contains("nameserver") => text,
        _ => reachable(&fs::read_to_string(BEHIND_RESOLVED).unwrap_or_default(), lab.ip_families),
    };
    if text.is_empty() { "# This machine has no resolvers that a node can reach.\n".to_owned() } else { text }
}

fn reachable(configuration: &str, families: IpFamilies) -> String {
    let is_unreachable = |line: &str| {
        let address = line.strip_prefix("nameserver").and_then(|rest| rest.split_whitespace().next());
        let address = address.and_then(|address| address.parse::<IpAddr>().ok());
        address.is_some_and(|address| address.is_loopback() || !families.has(Family::of(address)))
    };
    configuration
        .lines()
        .filter(|line| !is_unreachable(line))
        .fold(String::new(), |text, line| text + line + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_get_no_resolver_on_loopback_or_of_another_family() {
        let text =
            "search example.org\nnameserver 127.0.0.53\nnameserver 192.0.2.1\nnameserver 2001:db8::1\n";
        assert_eq!(reachable(text, IpFamilies::Ipv4), "search example.org\nnameserver 192.0.2.1\n");
        assert_eq!(reachable(text, IpFamilies::Ipv6), "search example.org\nnameserver 2001:db8::1\n");
    }
}
