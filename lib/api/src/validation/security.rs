//! Validation of the security contexts of pods and containers.

use std::collections::BTreeSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::dns_subdomain;
use super::profiles::{validate_app_armor, validate_seccomp};

const MAX_ID: i64 = i32::MAX as i64;
const SYSCTL: &str = r"^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";

pub(super) fn validate_pod(context: &FieldCursor, spec: &FieldCursor, errs: &mut ErrorList) {
    if !context.is_set() {
        return;
    }
    for field in ["fsGroup", "runAsUser", "runAsGroup"] {
        context.field(field).within(0, MAX_ID, errs);
    }
    context.field("supplementalGroups").items().for_each(|group| group.within(0, MAX_ID, errs));
    let shared = spec.field("shareProcessNamespace");
    if shared.is_true() && spec.field("hostPID").is_true() {
        context
            .field("shareProcessNamespace")
            .with_value(shared.value)
            .invalid(errs, "ShareProcessNamespace and HostPID cannot both be enabled");
    }
    validate_sysctls(&context.field("sysctls"), spec, errs);
    context.field("fsGroupChangePolicy").may_be_one_of(&["Always", "OnRootMismatch"], errs);
    validate_seccomp(&context.field("seccompProfile"), errs);
    validate_windows_options(&context.field("windowsOptions"), errs);
    validate_app_armor(&context.field("appArmorProfile"), errs);
    context.field("supplementalGroupsPolicy").may_be_one_of(&["Merge", "Strict"], errs);
    context.field("seLinuxChangePolicy").may_be_one_of(&["Recursive"], errs);
}

pub(super) fn validate_container(context: &FieldCursor, host_users: bool, errs: &mut ErrorList) {
    if !context.is_set() {
        return;
    }
    context.field("runAsUser").within(0, MAX_ID, errs);
    context.field("runAsGroup").within(0, MAX_ID, errs);
    let proc_mount = context.field("procMount");
    proc_mount.may_be_one_of(&["Default", "Unmasked"], errs);
    if host_users && proc_mount.str() == "Unmasked" {
        proc_mount.invalid(errs, "`hostUsers` must be false to use `Unmasked`");
    }
    validate_seccomp(&context.field("seccompProfile"), errs);
    if context.field("allowPrivilegeEscalation").value == &Value::Bool(false) {
        if context.field("privileged").is_true() {
            let msg = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            context.invalid(errs, msg);
        }
        if context.field("capabilities.add").strs().any(|capability| capability == "CAP_SYS_ADMIN") {
            let msg = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            context.invalid(errs, msg);
        }
    }
    validate_windows_options(&context.field("windowsOptions"), errs);
    validate_app_armor(&context.field("appArmorProfile"), errs);
}

fn validate_sysctls(sysctls: &FieldCursor, spec: &FieldCursor, errs: &mut ErrorList) {
    let mut names = BTreeSet::new();
    for sysctl in sysctls.items() {
        let name = sysctl.field("name");
        if !name.must_be_set(errs) {
            continue;
        }
        if !is_sysctl(name.str()) {
            name.invalid(errs, &format!("must have at most 253 characters and match regex {SYSCTL}"));
        } else if names.contains(&name.str()) {
            name.duplicate(errs);
        }
        let dotted = name.str().replace('/', ".");
        let is_ipc = ["kernel.shm", "kernel.msg", "fs.mqueue."].iter().any(|start| dotted.starts_with(start))
            || dotted == "kernel.sem";
        if spec.field("hostNetwork").is_true() && dotted.starts_with("net.") {
            name.invalid(errs, "may not be specified when 'hostNetwork' is true");
        } else if spec.field("hostIPC").is_true() && is_ipc {
            name.invalid(errs, "may not be specified when 'hostIPC' is true");
        }
        names.insert(name.str());
    }
}

fn is_sysctl(name: &str) -> bool {
    let edge =
        |byte: Option<&u8>| byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    let is_segment = |segment: &str| {
        let bytes = segment.as_bytes();
        let inner = bytes
            .iter()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_'));
        edge(bytes.first()) && edge(bytes.last()) && inner
    };
    name.len() <= 253 && name.split(['.', '/']).all(is_segment)
}

fn validate_windows_options(options: &FieldCursor, errs: &mut ErrorList) {
    const MAX_GMSA_SPEC_BYTES: usize = 64 * 1024;
    options.field("gmsaCredentialSpecName").may_be(dns_subdomain, errs);
    let spec = options.field("gmsaCredentialSpec");
    if spec.is_set() && spec.is_empty() {
        spec.invalid(errs, "gmsaCredentialSpec cannot be an empty string");
    } else if spec.len() > MAX_GMSA_SPEC_BYTES {
        spec.invalid(errs, "gmsaCredentialSpec size must be under 64 KiB");
    }
    let name = options.field("runAsUserName");
    if name.is_set() {
        windows_user_errors(name.str()).into_iter().for_each(|msg| name.invalid(errs, msg));
    }
}

/// The violations of a Windows user name, as `DOMAIN\user`.
fn windows_user_errors(name: &str) -> Vec<&'static str> {
    if name.is_empty() {
        return vec!["runAsUserName cannot be an empty string"];
    }
    if name.contains(|c: char| c.is_control()) {
        return vec!["runAsUserName cannot contain control characters"];
    }
    let (domain, user) = name.split_once('\\').map_or((None, name), |(domain, user)| (Some(domain), user));
    if user.contains('\\') {
        return vec!["runAsUserName cannot contain more than one backslash"];
    }
    let is_net_bios = |domain: &str| {
        (1..=15).contains(&domain.chars().count())
            && !domain.starts_with('.')
            && !domain.contains(|c| r#"\/:*?"<>|"#.contains(c))
    };
    let is_valid = |domain: &str| is_net_bios(domain) || dns_subdomain(&domain.to_lowercase()).is_empty();
    let rules = [
        (
            domain.is_some_and(|domain| domain.len() >= 256),
            "runAsUserName's Domain length must be under 256 characters",
        ),
        (
            domain.is_some_and(|domain| !is_valid(domain)),
            "runAsUserName's Domain doesn't match the NetBios nor the DNS format",
        ),
        (user.is_empty(), "runAsUserName's User cannot be empty"),
        (user.len() > 104, "runAsUserName's User length must not be longer than 104 characters"),
        (
            !user.is_empty() && user.chars().all(|c| matches!(c, '.' | ' ')),
            "runAsUserName's User cannot contain only periods or spaces",
        ),
        (
            user.contains(|c| r#""/\:;|=,+*?<>@[]"#.contains(c)),
            r#"runAsUserName's User cannot contain the following characters: "/\:;|=,+*?<>@[]"#,
        ),
    ];
    rules.into_iter().filter(|(violated, _)| *violated).map(|(_, msg)| msg).collect()
}
