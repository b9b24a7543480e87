//! Kernel settings that pod traffic needs. One that is rejected is a warning, for the administrator may
//! know why.

use tracing::warn;

use crate::pods::attachments::LINK_PREFIX;

/// Enables IPv4 forwarding, and host ports on the loopback address.
pub fn set() {
    write("ipv4/ip_forward", "1");
    write("ipv4/conf/all/route_localnet", "1");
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

/// Keeps translated connections alive. These settings exist only once a rule has loaded conntrack.
pub(crate) fn tune_conntrack() {
    // The kernel forgets a half-closed connection after a minute; kube-proxy allows an hour.
    write("netfilter/nf_conntrack_tcp_timeout_close_wait", "3600");
    // Otherwise a segment outside the window may pass untranslated, and its receiver resets the connection.
    write("netfilter/nf_conntrack_tcp_be_liberal", "1");
}

fn is(setting: &str, value: &str) -> bool {
    std::fs::read_to_string(format!("/proc/sys/net/{setting}")).is_ok_and(|text| text.trim() == value)
}

fn write(setting: &str, value: &str) {
    if !is(setting, value)
        && let Err(error) = std::fs::write(format!("/proc/sys/net/{setting}"), value)
    {
        warn!(setting, wanted = value, %error, "cannot change a kernel setting");
    }
}
