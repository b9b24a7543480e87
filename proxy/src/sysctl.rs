//! Kernel settings that pod traffic needs. One that is rejected is a warning, for the administrator may
//! know why.

use std::path::Path;

use tracing::warn;

use crate::pods::attachments::LINK_PREFIX;

pub(crate) const NET: &str = "/proc/sys/net";

/// Enables IPv4 forwarding, and host ports on the loopback address.
pub fn set() {
    forward_ipv4();
    route_localnet(true);
}

/// Enables IPv4 forwarding.
pub fn forward_ipv4() {
    write("ipv4/ip_forward", "1");
}

/// Without the pods table's guard, this opens the loopback address to the node's neighbours.
pub(crate) fn route_localnet(enabled: bool) {
    write("ipv4/conf/all/route_localnet", if enabled { "1" } else { "0" });
}

/// Enables IPv6 forwarding. That drops the default routes an interface has learned from router
/// advertisements, unless its `accept_ra` is 2.
pub(crate) fn forward_ipv6() {
    if is("ipv6/conf/all/forwarding", "1") {
        return;
    }
    for link in std::fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten() {
        let link = link.file_name().to_string_lossy().into_owned();
        let setting = format!("ipv6/conf/{link}/accept_ra");
        // A pod must not become the node's router.
        if !matches!(link.as_str(), "all" | "default") && !link.starts_with(LINK_PREFIX) && is(&setting, "1")
        {
            write(&setting, "2");
        }
    }
    write("ipv6/conf/all/forwarding", "1");
}

fn is(setting: &str, value: &str) -> bool {
    holds(&Path::new(NET).join(setting), value)
}

fn holds(file: &Path, value: &str) -> bool {
    std::fs::read_to_string(file).is_ok_and(|text| text.trim() == value)
}

fn write(setting: &str, value: &str) {
    write_in(Path::new(NET), setting, value);
}

/// `root` is [`NET`], except in tests.
pub(crate) fn write_in(root: &Path, setting: &str, value: &str) {
    let file = root.join(setting);
    if !holds(&file, value)
        && let Err(error) = std::fs::write(file, value)
    {
        warn!(setting, wanted = value, %error, "cannot change a kernel setting");
    }
}
