//! Which sysctls a pod may set: the safe set, and what `--allowed-unsafe-sysctls` adds.

use std::str::FromStr;

use api::Release;
use k8s_openapi::api::core::v1::PodSpec;

use super::rejection::Rejection;

/// Sysctls that cannot affect other pods or the node. All are namespaced since Linux 4.15.
const SAFE: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];
/// Safe from Kubernetes 1.37.
const SAFE_SINCE_1_37: [&str; 2] = ["net.ipv4.tcp_notsent_lowat", "net.ipv4.tcp_slow_start_after_idle"];
const NETWORK: &str = "net.";
const NAMESPACED: [&str; 5] = ["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue.", NETWORK];

/// The name of a namespaced sysctl, or a prefix of such names followed by `*`. The empty one matches nothing.
#[derive(Clone, Debug)]
pub(crate) struct Pattern(String);

impl Pattern {
    fn matches(&self, name: &str) -> bool {
        self.0.strip_suffix('*').map_or(self.0 == name, |prefix| name.starts_with(prefix))
    }
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let pattern = normalize(text);
        let stem = pattern.strip_suffix('*').unwrap_or(&pattern);
        let is_valid = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'/' | b'_' | b'-');
        if !stem.bytes().all(is_valid) || pattern.ends_with('.') {
            return Err("give a sysctl's name, or a prefix followed by *".to_owned());
        }
        if !text.is_empty() && !NAMESPACED.iter().any(|group| stem.starts_with(group)) {
            return Err(format!("only namespaced sysctls can be allowed: {}*", NAMESPACED.join("*, ")));
        }
        Ok(Self(pattern))
    }
}

/// The name with dots as separators. By sysctl.d(5) the first separator decides, and the other character
/// stands for a dot inside a component, as in the interface `eth0.100`.
pub(crate) fn normalize(name: &str) -> String {
    if name.chars().find(|character| matches!(character, '.' | '/')) != Some('/') {
        return name.to_owned();
    }
    name.split('/').map(|component| component.replace('.', "/")).collect::<Vec<_>>().join(".")
}

/// Rejects a sysctl that is not allowed, or that would be set in a namespace of the node.
pub(crate) fn check(pod_spec: &PodSpec, allowed: &[Pattern], release: Release) -> Result<(), Rejection> {
    for sysctl in pod_spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten()) {
        let name = normalize(&sysctl.name);
        let forbid =
            |why: &str| Err(Rejection::new("SysctlForbidden", format!("forbidden sysctl: {name:?} {why}")));
        let is_safe = SAFE.contains(&name.as_str())
            || (release >= Release::V1_37 && SAFE_SINCE_1_37.contains(&name.as_str()));
        if !is_safe && !allowed.iter().any(|pattern| pattern.matches(&name)) {
            return forbid("not allowlisted");
        }
        let (namespace, on_host) = if name.starts_with(NETWORK) {
            ("Net", pod_spec.host_network)
        } else {
            ("IPC", pod_spec.host_ipc)
        };
        if on_host == Some(true) {
            return forbid(&format!("not allowed with host {namespace} enabled"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_safe_and_allowed_sysctls_in_the_pods_own_namespaces_pass() {
        for (name, allowed, host, passes) in [
            ("kernel.shm_rmid_forced", "", "hostNetwork", true),
            ("kernel/shm_rmid_forced", "", "hostPID", true),
            ("kernel.shm_rmid_forced", "", "hostIPC", false),
            ("net.ipv4.tcp_syncookies", "", "hostNetwork", false),
            ("kernel.msgmax", "", "hostPID", false),
            ("kernel.msgmax", "kernel.msg", "hostPID", false),
            ("kernel.msgmax", "kernel.msg*", "hostPID", true),
            ("net.core.somaxconn", "net/core/somaxconn", "hostIPC", true),
            ("net.core.somaxconn", "net.*", "hostNetwork", false),
        ] {
            let context = json!({"sysctls": [{"name": name, "value": "1"}]});
            let spec =
                serde_json::from_value(json!({"containers": [], host: true, "securityContext": context}));
            let verdict = check(&spec.unwrap(), &[allowed.parse().unwrap()], Release::V1_36);
            assert_eq!(verdict.is_ok(), passes, "{name} {allowed} {host}");
        }
    }

    #[test]
    fn a_pattern_cannot_reach_sysctls_of_the_node() {
        for wrong in ["*", "kernel.*", "vm.swappiness", "net*", "net.", "net.*.forwarding", "net.A"] {
            assert!(wrong.parse::<Pattern>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_dot_in_an_interface_name_survives() {
        for name in ["net/ipv4/conf/eth0.100/rp_filter", "net.ipv4.conf.eth0/100.rp_filter"] {
            assert_eq!(normalize(name), "net.ipv4.conf.eth0/100.rp_filter");
        }
    }

    #[test]
    fn two_tcp_sysctls_are_safe_from_1_37() {
        for name in ["net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"] {
            let spec =
                json!({"containers": [], "securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
            let spec = serde_json::from_value(spec).unwrap();
            let passes = [Release::V1_36, Release::V1_37].map(|release| check(&spec, &[], release).is_ok());
            assert_eq!(passes, [false, true], "{name}");
        }
    }
}
