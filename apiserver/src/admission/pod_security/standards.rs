//! The Pod Security Standards: which checks each level and version has.

use std::collections::BTreeSet;

use api::Release;
use api::json::JsonExt;
use serde_json::Value;

use super::levels::{Level, Rule};
use super::{Violation, baseline, restricted};
use crate::auth::references::containers;

/// Checks a pod or pod template; `None` if it passes.
pub(super) type Check = fn(&Value) -> Option<Violation>;

struct Standard {
    id: &'static str,
    /// The versions that changed the check, oldest first.
    versions: &'static [(u32, Check)],
    /// The ID of the baseline check that this one overrides.
    replaces: &'static str,
}

const fn standard(id: &'static str, versions: &'static [(u32, Check)]) -> Standard {
    Standard { id, versions, replaces: "" }
}

const fn replacing(id: &'static str, versions: &'static [(u32, Check)], replaces: &'static str) -> Standard {
    Standard { id, versions, replaces }
}

/// The baseline checks, in the order in which violations are listed.
static BASELINE: &[Standard] = &[
    standard("appArmorProfile", &[(0, baseline::app_armor)]),
    standard("capabilities_baseline", &[(0, baseline::capabilities)]),
    standard("hostNamespaces", &[(0, baseline::host_namespaces)]),
    standard("hostPathVolumes", &[(0, baseline::host_paths)]),
    standard("hostPorts", &[(0, baseline::host_ports)]),
    standard("hostProbesAndHostLifecycle", &[(34, baseline::probe_hosts)]),
    standard("privileged", &[(0, baseline::privileged)]),
    standard(
        "procMount",
        &[(0, baseline::proc_mount), (35, |pod| with_host_users(pod, baseline::proc_mount))],
    ),
    standard("seLinuxOptions", &[(0, baseline::se_linux), (31, baseline::se_linux_with_engine)]),
    standard("seccompProfile_baseline", &[(0, baseline::seccomp_annotations), (19, baseline::seccomp)]),
    standard(
        "sysctls",
        &[
            (0, |pod| baseline::sysctls(pod, 5)),
            (27, |pod| baseline::sysctls(pod, 6)),
            (29, |pod| baseline::sysctls(pod, 10)),
            (32, |pod| baseline::sysctls(pod, 12)),
            (37, |pod| baseline::sysctls(pod, 14)),
        ],
    ),
    standard("windowsHostProcess", &[(0, baseline::windows_host_process)]),
];

static RESTRICTED: &[Standard] = &[
    standard(
        "allowPrivilegeEscalation",
        &[
            (8, restricted::privilege_escalation),
            (25, |pod| not_on_windows(pod, restricted::privilege_escalation)),
        ],
    ),
    replacing(
        "capabilities_restricted",
        &[(22, restricted::capabilities), (25, |pod| not_on_windows(pod, restricted::capabilities))],
        "capabilities_baseline",
    ),
    replacing("procMount_restricted", &[(35, baseline::proc_mount)], "procMount"),
    replacing("restrictedVolumes", &[(0, restricted::volumes)], "hostPathVolumes"),
    standard(
        "runAsNonRoot",
        &[(0, restricted::run_as_non_root), (35, |pod| with_host_users(pod, restricted::run_as_non_root))],
    ),
    standard(
        "runAsUser",
        &[(23, restricted::run_as_user), (35, |pod| with_host_users(pod, restricted::run_as_user))],
    ),
    replacing(
        "seccompProfile_restricted",
        &[(19, restricted::seccomp), (25, |pod| not_on_windows(pod, restricted::seccomp))],
        "seccompProfile_baseline",
    ),
];

fn not_on_windows(pod: &Value, check: Check) -> Option<Violation> {
    if pod["spec"]["os"]["name"] == "windows" { None } else { check(pod) }
}

/// Skips the check for a pod with its own user namespace, whose root is not the node's root.
fn with_host_users(pod: &Value, check: Check) -> Option<Violation> {
    if pod["spec"]["hostUsers"] == false { None } else { check(pod) }
}

/// The pod's violations of a level.
pub(super) fn evaluate(rule: &Rule, pod: &Value) -> Vec<Violation> {
    if rule.level == Level::Privileged {
        return Vec::new();
    }
    let latest: u32 = Release::served().numbers()[1].parse().expect("a minor version is a number");
    let version = rule.version.unwrap_or(latest).min(latest);
    let current = |standard: &Standard| {
        standard.versions.iter().rev().find(|(since, _)| *since <= version).map(|(_, check)| *check)
    };
    let stricter: Vec<_> = RESTRICTED.iter().filter(|_| rule.level == Level::Restricted).collect();
    let replaced: BTreeSet<_> = stricter
        .iter()
        .filter(|standard| current(standard).is_some())
        .map(|standard| standard.replaces)
        .collect();
    let kept = BASELINE.iter().filter(|standard| !replaced.contains(standard.id));
    kept.chain(stricter).filter_map(current).filter_map(|check| check(pod)).collect()
}

/// The names of the containers that fail a check.
pub(super) fn bad_containers<'a>(pod: &'a Value, mut is_bad: impl FnMut(&'a Value) -> bool) -> Vec<&'a str> {
    containers(pod).filter(|container| is_bad(container)).map(|container| container["name"].str()).collect()
}

pub(super) fn plural<'a>(one: &'a str, many: &'a str, count: usize) -> &'a str {
    if count == 1 { one } else { many }
}

/// Formats names as `"a", "b"`.
pub(super) fn quoted<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    names.into_iter().map(|name| format!("\"{}\"", name.as_ref())).collect::<Vec<_>>().join(", ")
}

/// Formats names as `container "a"` or `containers "a", "b"`.
pub(super) fn named(names: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", names.len()), quoted(names))
}

/// Formats who set a field, as `pod and container "a"`; `None` if nobody did.
pub(super) fn setters(by_pod: bool, containers: &[&str]) -> Option<String> {
    match (by_pod, containers.is_empty()) {
        (false, true) => None,
        (true, true) => Some("pod".to_owned()),
        (true, false) => Some(format!("pod and {}", named(containers))),
        (false, false) => Some(named(containers)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn violations(level: Level, version: Option<u32>, spec: Value) -> String {
        super::super::detailed(&evaluate(&Rule { level, version }, &json!({"metadata": {}, "spec": spec})))
    }

    /// From the recordings admission/podsecurity.
    #[test]
    fn violations_are_described_as_upstream_does() {
        let container = |context: Value| json!({"containers": [{"name": "c", "securityContext": context}]});
        for (spec, expected) in [
            (
                json!({"hostNetwork": true, "hostPID": true}),
                "host namespaces (hostNetwork=true, hostPID=true)",
            ),
            (
                container(json!({"privileged": true, "capabilities": {"add": ["NET_ADMIN"]}})),
                "non-default capabilities (container \"c\" must not include \"NET_ADMIN\" in securityContext.capabilities.add), privileged (container \"c\" must not set securityContext.privileged=true)",
            ),
            (
                json!({"volumes": [{"name": "h", "hostPath": {}}], "containers": [{"name": "c", "ports": [{"hostPort": 80}]}]}),
                "hostPath volumes (volume \"h\"), hostPort (container \"c\" uses hostPort 80)",
            ),
            (
                json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}, "seLinuxOptions": {"type": "custom_t", "user": "u"}}}),
                "seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type \"custom_t\"; user may not be set), seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
            ),
            (
                json!({"securityContext": {"appArmorProfile": {"type": "Unconfined"}}}),
                "forbidden AppArmor profile (pod must not set AppArmor profile type to \"Unconfined\")",
            ),
            (
                json!({"containers": [{"name": "c", "livenessProbe": {"httpGet": {"host": "example.com"}}}]}),
                "probe or lifecycle host (container \"c\" uses probe or lifecycle host \"example.com\")",
            ),
            (json!({"hostUsers": false, "containers": [{"securityContext": {"procMount": "Unmasked"}}]}), ""),
        ] {
            assert_eq!(violations(Level::Baseline, None, spec), expected);
        }
    }

    #[test]
    fn restricted_replaces_and_adds_checks() {
        let expected = "allowPrivilegeEscalation != false (container \"c\" must set securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container \"c\" must set securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != true (pod or container \"c\" must set securityContext.runAsNonRoot=true), seccompProfile (pod or container \"c\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")";
        assert_eq!(violations(Level::Restricted, None, json!({"containers": [{"name": "c"}]})), expected);
        let context = json!({"runAsNonRoot": true, "allowPrivilegeEscalation": false, "runAsUser": 0});
        let spec = json!({"containers": [{"name": "c", "securityContext": context}]});
        assert_eq!(violations(Level::Restricted, Some(18), spec), "");
    }
}
