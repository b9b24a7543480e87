//! The sysctls that pod traffic needs. A rejected write is only a warning, as the administrator may have locked it.

use std::collections::BTreeSet;
use std::path::Path;

use parking_lot::Mutex;
use tracing::{info, warn};

use crate::pods::attachments::LINK_PREFIX;

pub(crate) const NET: &str = "/proc/sys/net";

/// The settings that could not be written. They are retried at every check, and logged once.
static REJECTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Enables IPv4 forwarding, and host ports on the loopback address.
pub fn set() {
    forward_ipv4();
    route_localnet(true);
}

/// Enables IPv4 forwarding.
pub(crate) fn forward_ipv4() {
    write("ipv4/ip_forward", "1");
}

/// Sets `route_localnet`. Without the pods table's guard, it opens the loopback address to the node's neighbours.
pub(crate) fn route_localnet(enabled: bool) {
    write("ipv4/conf/all/route_localnet", if enabled { "1" } else { "0" });
}

/// Sets loose reverse-path filtering on a link, which overrides a strict setting for all.
pub(crate) fn loosen_reverse_path_filter(link: &str) {
    write(&format!("ipv4/conf/{link}/rp_filter"), "2");
}

/// Enables IPv6 forwarding. That drops the default routes an interface has learned from router
/// advertisements, unless its `accept_ra` is 2.
pub(crate) fn forward_ipv6() {
    if has_value("ipv6/conf/all/forwarding", "1") {
        return;
    }
    for link in std::fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten() {
        let link = link.file_name().to_string_lossy().into_owned();
        let setting = format!("ipv6/conf/{link}/accept_ra");
        // A pod must not become the node's router.
        if !matches!(link.as_str(), "all" | "default")
            && !link.starts_with(LINK_PREFIX)
            && has_value(&setting, "1")
        {
            write(&setting, "2");
        }
    }
    write("ipv6/conf/all/forwarding", "1");
}

fn has_value(setting: &str, value: &str) -> bool {
    file_has_value(&Path::new(NET).join(setting), value)
}

fn file_has_value(file: &Path, value: &str) -> bool {
    std::fs::read_to_string(file).is_ok_and(|text| text.trim() == value)
}

fn write(setting: &str, value: &str) {
    write_in(Path::new(NET), setting, value);
}

/// Writes a sysctl unless it has the value already. `root` is [`NET`], except in tests.
pub(crate) fn write_in(root: &Path, setting: &str, value: &str) {
    let file = root.join(setting);
    if file_has_value(&file, value) {
        return;
    }
    match std::fs::write(file, value) {
        Ok(()) => info!(setting, value, "set a sysctl"),
        Err(error) if REJECTED.lock().insert(setting.to_owned()) => {
            warn!(setting, desired = value, %error, "cannot write a sysctl");
        }
        Err(_) => {}
    }
}
