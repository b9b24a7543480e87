//! The checks of the `baseline` level.

use std::collections::BTreeSet;

use api::json::JsonExt;
use serde_json::Value;

use super::Violation;
use super::standards::{bad_containers, named, plural, quoted, setters};
use crate::auth::references::containers;

const CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// Safe sysctls, in the order in which Kubernetes versions added them.
const SYSCTLS: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/";

pub(super) fn violation(reason: &str, detail: String) -> Option<Violation> {
    Some((reason.to_owned(), detail))
}

/// Whether a seccomp or AppArmor profile has a forbidden type, which is then added to `bad`.
pub(super) fn is_bad_profile<'a>(context: &'a Value, field: &str, bad: &mut BTreeSet<&'a str>) -> bool {
    let Some(profile) = context.get(field) else { return false };
    let kind = profile["type"].str();
    let is_bad = !matches!(kind, "RuntimeDefault" | "Localhost");
    if is_bad {
        bad.insert(kind);
    }
    is_bad
}

pub(super) fn app_armor(pod: &Value) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let by_pod = is_bad_profile(&pod["spec"]["securityContext"], "appArmorProfile", &mut types);
    let by = bad_containers(pod, |c| is_bad_profile(&c["securityContext"], "appArmorProfile", &mut types));
    let annotations = pod["metadata"]["annotations"].members();
    let allowed =
        |value: &str| value.is_empty() || value == "runtime/default" || value.starts_with("localhost/");
    let forbidden: Vec<_> = annotations
        .filter(|(key, value)| key.starts_with(APP_ARMOR) && !allowed(value.as_str().unwrap_or_default()))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let annotation =
        (!forbidden.is_empty()).then(|| plural("annotation", "annotations", forbidden.len()).to_owned());
    let who: Vec<_> = setters(by_pod, &by).into_iter().chain(annotation).collect();
    if who.is_empty() {
        return None;
    }
    let values: Vec<_> = types.into_iter().map(str::to_owned).chain(forbidden).collect();
    let reason = plural("forbidden AppArmor profile", "forbidden AppArmor profiles", values.len());
    violation(
        reason,
        format!("{} must not set AppArmor profile type to {}", who.join(" and "), quoted(values)),
    )
}

pub(super) fn capabilities(pod: &Value) -> Option<Violation> {
    let mut added: BTreeSet<&str> = BTreeSet::new();
    let bad = bad_containers(pod, |container| {
        let list =
            container["securityContext"]["capabilities"]["add"].items().iter().filter_map(Value::as_str);
        let forbidden: Vec<_> = list.filter(|name| !CAPABILITIES.contains(name)).collect();
        added.extend(&forbidden);
        !forbidden.is_empty()
    });
    let detail =
        || format!("{} must not include {} in securityContext.capabilities.add", named(&bad), quoted(&added));
    (!bad.is_empty()).then(detail).and_then(|detail| violation("non-default capabilities", detail))
}

pub(super) fn host_namespaces(pod: &Value) -> Option<Violation> {
    let used = ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|field| pod["spec"][*field] == true);
    let used: Vec<_> = used.map(|field| format!("{field}=true")).collect();
    if used.is_empty() { None } else { violation("host namespaces", used.join(", ")) }
}

pub(super) fn host_paths(pod: &Value) -> Option<Violation> {
    let volumes = pod["spec"]["volumes"].items().iter().filter(|volume| volume.get("hostPath").is_some());
    let names: Vec<_> = volumes.map(|volume| volume["name"].str()).collect();
    let detail = || format!("{} {}", plural("volume", "volumes", names.len()), quoted(&names));
    if names.is_empty() { None } else { violation("hostPath volumes", detail()) }
}

pub(super) fn host_ports(pod: &Value) -> Option<Violation> {
    let mut ports = BTreeSet::new();
    let bad = bad_containers(pod, |container| {
        let used = container["ports"]
            .items()
            .iter()
            .filter_map(|port| port["hostPort"].as_i64())
            .filter(|port| *port != 0);
        let used: Vec<_> = used.map(|port| port.to_string()).collect();
        ports.extend(used.iter().cloned());
        !used.is_empty()
    });
    if bad.is_empty() {
        return None;
    }
    let (uses, what) = (plural("uses", "use", bad.len()), plural("hostPort", "hostPorts", ports.len()));
    let ports: Vec<_> = ports.into_iter().collect();
    violation("hostPort", format!("{} {uses} {what} {}", named(&bad), ports.join(", ")))
}

pub(super) fn probe_hosts(pod: &Value) -> Option<Violation> {
    let (mut bad, mut hosts) = (BTreeSet::new(), BTreeSet::new());
    for container in containers(pod) {
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|field| &container[field]);
        let hooks = ["postStart", "preStop"].map(|field| &container["lifecycle"][field]);
        for handler in probes.into_iter().chain(hooks) {
            for action in ["httpGet", "tcpSocket"] {
                let host = handler[action]["host"].str();
                if !host.is_empty() {
                    bad.insert(container["name"].str());
                    hosts.insert(host);
                }
            }
        }
    }
    if bad.is_empty() {
        return None;
    }
    let bad: Vec<_> = bad.into_iter().collect();
    let what = plural("probe or lifecycle host", "probe or lifecycle hosts", hosts.len());
    let detail = format!("{} {} {what} {}", named(&bad), plural("uses", "use", bad.len()), quoted(hosts));
    violation("probe or lifecycle host", detail)
}

pub(super) fn privileged(pod: &Value) -> Option<Violation> {
    let bad = bad_containers(pod, |container| container["securityContext"]["privileged"] == true);
    let detail = || format!("{} must not set securityContext.privileged=true", named(&bad));
    if bad.is_empty() { None } else { violation("privileged", detail()) }
}

pub(super) fn proc_mount(pod: &Value) -> Option<Violation> {
    let mut kinds = BTreeSet::new();
    let bad = bad_containers(pod, |container| {
        let kind = container["securityContext"]["procMount"].as_str().filter(|kind| *kind != "Default");
        kinds.extend(kind);
        kind.is_some()
    });
    let detail = || format!("{} must not set securityContext.procMount to {}", named(&bad), quoted(&kinds));
    if bad.is_empty() { None } else { violation("procMount", detail()) }
}

pub(super) fn se_linux(pod: &Value) -> Option<Violation> {
    se_linux_types(pod, &["", "container_t", "container_init_t", "container_kvm_t"])
}

pub(super) fn se_linux_with_engine(pod: &Value) -> Option<Violation> {
    se_linux_types(pod, &["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"])
}

fn se_linux_types(pod: &Value, allowed: &[&str]) -> Option<Violation> {
    let (mut types, mut user, mut role) = (BTreeSet::new(), false, false);
    let mut is_bad = |context: &Value| {
        let Some(options) = context.get("seLinuxOptions") else { return false };
        let kind = options["type"].str();
        let (sets_user, sets_role) = (!options["user"].str().is_empty(), !options["role"].str().is_empty());
        let bad_type = !allowed.contains(&kind);
        if bad_type {
            types.insert(kind.to_owned());
        }
        user |= sets_user;
        role |= sets_role;
        bad_type || sets_user || sets_role
    };
    let by_pod = is_bad(&pod["spec"]["securityContext"]);
    let by = bad_containers(pod, |container| is_bad(&container["securityContext"]));
    let who = setters(by_pod, &by)?;
    let mut what = Vec::new();
    if !types.is_empty() {
        what.push(format!("{} {}", plural("type", "types", types.len()), quoted(types)));
    }
    what.extend(user.then(|| "user may not be set".to_owned()));
    what.extend(role.then(|| "role may not be set".to_owned()));
    violation(
        "seLinuxOptions",
        format!("{who} set forbidden securityContext.seLinuxOptions: {}", what.join("; ")),
    )
}

/// The seccomp check before 1.19, when profiles were set by annotations.
pub(super) fn seccomp_annotations(pod: &Value) -> Option<Violation> {
    let annotations = &pod["metadata"]["annotations"];
    let own = containers(pod).map(|container| format!("container.{SECCOMP}{}", container["name"].str()));
    let keys = std::iter::once(format!("{SECCOMP}pod")).chain(own);
    let allowed = |value: &str| {
        matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/")
    };
    let forbidden: BTreeSet<_> = keys
        .filter_map(|key| {
            let value = annotations.get(&key)?.as_str()?;
            (!allowed(value)).then(|| format!("{key}={value:?}"))
        })
        .collect();
    if forbidden.is_empty() {
        return None;
    }
    let what = plural("annotation", "annotations", forbidden.len());
    let forbidden: Vec<_> = forbidden.into_iter().collect();
    violation("seccompProfile", format!("forbidden {what} {}", forbidden.join(", ")))
}

pub(super) fn seccomp(pod: &Value) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let by_pod = is_bad_profile(&pod["spec"]["securityContext"], "seccompProfile", &mut types);
    let by = bad_containers(pod, |c| is_bad_profile(&c["securityContext"], "seccompProfile", &mut types));
    let who = setters(by_pod, &by)?;
    violation(
        "seccompProfile",
        format!("{who} must not set securityContext.seccompProfile.type to {}", quoted(types)),
    )
}

pub(super) fn sysctls(pod: &Value, allowed: usize) -> Option<Violation> {
    let names = pod["spec"]["securityContext"]["sysctls"].items().iter().map(|sysctl| sysctl["name"].str());
    let forbidden: Vec<_> = names.filter(|name| !SYSCTLS[..allowed].contains(name)).collect();
    if forbidden.is_empty() { None } else { violation("forbidden sysctls", forbidden.join(", ")) }
}

pub(super) fn windows_host_process(pod: &Value) -> Option<Violation> {
    let is_bad = |context: &Value| context["windowsOptions"]["hostProcess"] == true;
    let by = bad_containers(pod, |container| is_bad(&container["securityContext"]));
    let who = setters(is_bad(&pod["spec"]["securityContext"]), &by)?;
    violation("hostProcess", format!("{who} must not set securityContext.windowsOptions.hostProcess=true"))
}
