//! IP forwarding on this machine, for a lab that reaches the outside or that needs a router.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::family::Family;
use crate::state::Lab;

const IPV6_INTERFACES: &str = "/proc/sys/net/ipv6/conf";

/// The sysctl that makes a network namespace forward between all its interfaces.
pub(crate) fn sysctl(family: Family) -> &'static str {
    match family {
        Family::V4 => "/proc/sys/net/ipv4/ip_forward",
        Family::V6 => "/proc/sys/net/ipv6/conf/all/forwarding",
    }
}

pub(crate) fn is_on(family: Family) -> bool {
    fs::read_to_string(sysctl(family)).is_ok_and(|text| text.trim() == "1")
}

/// Turns on as much forwarding as the lab needs. Its bridge must exist.
pub(crate) fn enable(lab: &Lab) -> Result<()> {
    for family in lab.ip_families.all() {
        if needs_all_interfaces(lab, family) && !is_on(family) {
            if family == Family::V6 {
                keep_router_advertisements(Path::new(IPV6_INTERFACES))?;
            }
            fs::write(sysctl(family), "1").context("cannot turn IP forwarding on")?;
        }

        if let Some(path) = interface_sysctl(family, &lab.bridge()).filter(|_| needs_router(lab)) {
            fs::write(path, "1").context("cannot route the lab's subnets")?;
        }
    }
    Ok(())
}

/// Turns off what [`enable`] has turned on for the whole machine. Delete the lab's bridge first.
pub(crate) fn restore(lab: &Lab) -> Result<()> {
    // Any other bridge may rely on forwarding by now: another lab's, a container engine's, a hypervisor's.
    if fs::read_dir("/sys/class/net")?.flatten().any(|one| one.path().join("bridge").exists()) {
        return Ok(());
    }

    for (family, was_on) in [(Family::V4, lab.forwarded_before), (Family::V6, lab.forwarded_ipv6_before)] {
        if lab.ip_families.has(family) && needs_all_interfaces(lab, family) && !was_on {
            fs::write(sysctl(family), "0")?;
        }
    }
    Ok(())
}

/// Whether this machine passes packets from the lab's bridge back to it, or to another lab's.
fn needs_router(lab: &Lab) -> bool {
    lab.worker_subnet.is_some() || lab.peered || lab.autoscaling.is_some()
}

fn needs_all_interfaces(lab: &Lab, family: Family) -> bool {
    !lab.isolated || needs_router(lab) && interface_sysctl(family, "lo").is_none()
}

/// The sysctl that forwards what one interface receives. IPv6 has one since Linux 6.17.
fn interface_sysctl(family: Family, interface: &str) -> Option<String> {
    let path = match family {
        Family::V4 => format!("/proc/sys/net/ipv4/conf/{interface}/forwarding"),
        Family::V6 => format!("{IPV6_INTERFACES}/{interface}/force_forwarding"),
    };
    Path::new(&path).exists().then_some(path)
}

/// An interface with `accept_ra=1` ignores routers once it forwards, and this machine would lose its default route.
fn keep_router_advertisements(interfaces: &Path) -> Result<()> {
    for interface in fs::read_dir(interfaces)? {
        let directory = interface?.path();
        let is =
            |name, value| fs::read_to_string(directory.join(name)).is_ok_and(|text| text.trim() == value);
        if is("accept_ra", "1") && is("forwarding", "0") {
            let path = directory.join("accept_ra");
            fs::write(&path, "2").with_context(|| format!("cannot write {}", path.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_interfaces_that_accept_router_advertisements_keep_doing_so() {
        let interfaces = tempfile::tempdir().unwrap();
        let cases = [("slaac", "1", "0", "2"), ("static", "0", "0", "0"), ("router", "1", "1", "1")];
        for (name, accept_ra, forwarding, _) in cases {
            let directory = interfaces.path().join(name);
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join("accept_ra"), accept_ra).unwrap();
            fs::write(directory.join("forwarding"), forwarding).unwrap();
        }

        keep_router_advertisements(interfaces.path()).unwrap();

        for (name, _, _, expected) in cases {
            assert_eq!(fs::read_to_string(interfaces.path().join(name).join("accept_ra")).unwrap(), expected);
        }
    }
}
