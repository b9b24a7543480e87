//! A container's effective security context, as CRI takes it. Upstream: `determineEffectiveSecurityContext`.

use std::path::Path;

use k8s_openapi::api::core::v1::{
    AppArmorProfile, Container, Pod, PodSecurityContext, SELinuxOptions, SeccompProfile,
};

use crate::cri::labels::format_pod;
use crate::cri::message::security_profile::ProfileType;
use crate::cri::message::{
    Capability, Int64Value, LinuxContainerSecurityContext, NamespaceMode, NamespaceOption, SeLinuxOption,
    SecurityProfile, SupplementalGroupsPolicy,
};
use crate::images::ImageUser;
use crate::spec::{self, effective_security_context};

/// Parts of /proc and /sys that show or change the machine, not the container.
const MASKED: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The namespaces that a pod's containers share with each other or with the node.
pub(crate) fn namespaces(pod: &Pod) -> NamespaceOption {
    let pod_spec = spec::of(pod);
    let mode = |on_host: Option<bool>, else_mode| if on_host == Some(true) { NamespaceMode::Node } else { else_mode } as i32;
    let shared = pod_spec.share_process_namespace == Some(true);
    let own_processes = if shared { NamespaceMode::Pod } else { NamespaceMode::Container };
    NamespaceOption {
        network: mode(pod_spec.host_network, NamespaceMode::Pod),
        ipc: mode(pod_spec.host_ipc, NamespaceMode::Pod),
        pid: mode(pod_spec.host_pid, own_processes),
        ..NamespaceOption::default()
    }
}

/// The pod's supplemental groups, including `fsGroup`.
pub(crate) fn groups(context: Option<&PodSecurityContext>) -> Vec<i64> {
    let Some(context) = context else { return Vec::new() };
    context.fs_group.into_iter().chain(context.supplemental_groups.iter().flatten().copied()).collect()
}

/// The pod's `supplementalGroupsPolicy` as a CRI value.
pub(crate) fn groups_policy(context: Option<&PodSecurityContext>) -> i32 {
    let strict =
        context.is_some_and(|context| context.supplemental_groups_policy.as_deref() == Some("Strict"));
    if strict { SupplementalGroupsPolicy::Strict as i32 } else { SupplementalGroupsPolicy::Merge as i32 }
}

/// Enforces `runAsNonRoot`, with upstream's messages.
pub(crate) fn check_non_root(pod: &Pod, container: &Container, image: &ImageUser) -> Result<(), String> {
    let context = effective_security_context(pod, container);
    if context.run_as_non_root != Some(true) {
        return Ok(());
    }
    let location = format!("(pod: {:?}, container: {})", format_pod(pod), container.name);
    match (context.run_as_user, image.uid) {
        (Some(0), _) => Err(format!("container's runAsUser breaks non-root policy {location}")),
        (Some(_), _) => Ok(()),
        (None, Some(0)) => Err(format!("container has runAsNonRoot and image will run as root {location}")),
        // A runtime truncates the ID to 32 bits, which can make it 0.
        (None, Some(uid)) if !(1..=i64::from(i32::MAX)).contains(&uid) => {
            Err(format!("container has runAsNonRoot and image has an invalid user id ({uid}) {location}"))
        }
        (None, None) if !image.name.is_empty() => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({}), cannot verify user is non-root {location}",
            image.name
        )),
        _ => Ok(()),
    }
}

/// Builds the CRI security context. `profiles` is the directory of seccomp profiles. With `seccomp_default`, a
/// container that names no profile gets the runtime's.
pub(crate) fn linux_context(
    pod: &Pod,
    container: &Container,
    image: &ImageUser,
    profiles: &Path,
    seccomp_default: bool,
) -> Result<LinuxContainerSecurityContext, String> {
    let context = effective_security_context(pod, container);
    let of_pod = spec::of(pod).security_context.as_ref();
    let unmasked = context.proc_mount.as_deref() == Some("Unmasked");
    let (masked_paths, readonly_paths) = if unmasked {
        (Vec::new(), Vec::new())
    } else {
        (masked_paths(Path::new("/sys/devices/system/cpu")), READ_ONLY.map(str::to_owned).into())
    };
    let capabilities = context.capabilities.map(|capabilities| Capability {
        add_capabilities: capabilities.add.unwrap_or_default(),
        drop_capabilities: capabilities.drop.unwrap_or_default(),
        ..Capability::default()
    });
    let user = context.run_as_user.or(image.uid);
    Ok(LinuxContainerSecurityContext {
        capabilities,
        privileged: context.privileged == Some(true),
        namespace_options: Some(namespaces(pod)),
        selinux_options: context.se_linux_options.map(selinux),
        run_as_user: user.map(|value| Int64Value { value }),
        run_as_group: context.run_as_group.map(|value| Int64Value { value }),
        run_as_username: if context.run_as_user.is_none() { image.name.clone() } else { String::new() },
        readonly_rootfs: context.read_only_root_filesystem == Some(true),
        supplemental_groups: groups(of_pod),
        supplemental_groups_policy: groups_policy(of_pod),
        no_new_privs: context.allow_privilege_escalation == Some(false),
        masked_paths,
        readonly_paths,
        seccomp: Some(seccomp(context.seccomp_profile.as_ref(), profiles, seccomp_default)?),
        apparmor: context.app_armor_profile.as_ref().map(apparmor),
        apparmor_profile: context.app_armor_profile.as_ref().map(apparmor_name).unwrap_or_default(),
        ..LinuxContainerSecurityContext::default()
    })
}

/// [`MASKED`], and each CPU's throttling counters: they are a side channel between containers.
fn masked_paths(cpus: &Path) -> Vec<String> {
    let cpus = std::fs::read_dir(cpus).into_iter().flatten().flatten();
    let counters = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
    MASKED.into_iter().map(str::to_owned).chain(counters.map(|path| path.display().to_string())).collect()
}

pub(crate) fn profile(kind: ProfileType, localhost_ref: String) -> SecurityProfile {
    SecurityProfile { profile_type: kind as i32, localhost_ref }
}

fn seccomp(
    wanted: Option<&SeccompProfile>,
    directory: &Path,
    is_default: bool,
) -> Result<SecurityProfile, String> {
    match wanted.map(|wanted| (wanted.type_.as_str(), wanted.localhost_profile.as_deref())) {
        Some(("RuntimeDefault", _)) => Ok(profile(ProfileType::RuntimeDefault, String::new())),
        Some(("Localhost", Some(file))) if !file.is_empty() => {
            Ok(profile(ProfileType::Localhost, directory.join(file).to_string_lossy().into_owned()))
        }
        Some(("Localhost", _)) => {
            Err("localhostProfile must be set if seccompProfile type is Localhost.".to_owned())
        }
        None if is_default => Ok(profile(ProfileType::RuntimeDefault, String::new())),
        _ => Ok(profile(ProfileType::Unconfined, String::new())),
    }
}

fn apparmor(wanted: &AppArmorProfile) -> SecurityProfile {
    match wanted.type_.as_str() {
        "RuntimeDefault" => profile(ProfileType::RuntimeDefault, String::new()),
        "Localhost" => profile(ProfileType::Localhost, wanted.localhost_profile.clone().unwrap_or_default()),
        _ => profile(ProfileType::Unconfined, String::new()),
    }
}

/// An AppArmor profile in the deprecated string form, which runtimes read before CRI 1.30.
fn apparmor_name(wanted: &AppArmorProfile) -> String {
    match wanted.type_.as_str() {
        "RuntimeDefault" => "runtime/default".to_owned(),
        "Localhost" => format!("localhost/{}", wanted.localhost_profile.as_deref().unwrap_or_default()),
        _ => "unconfined".to_owned(),
    }
}

/// SELinux labels as the runtime takes them.
pub(crate) fn selinux(options: SELinuxOptions) -> SeLinuxOption {
    SeLinuxOption {
        user: options.user.unwrap_or_default(),
        role: options.role.unwrap_or_default(),
        r#type: options.type_.unwrap_or_default(),
        level: options.level.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(context: serde_json::Value, container: serde_json::Value) -> (Pod, Container) {
        let container = json!({"name": "c", "securityContext": container});
        let spec = json!({"securityContext": context, "containers": [container]});
        let pod: Pod = serde_json::from_value(
            json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec}),
        )
        .unwrap();
        let container = spec::of(&pod).containers[0].clone();
        (pod, container)
    }

    #[test]
    fn run_as_non_root_rejects_root() {
        let (pod, container) = pod(json!({"runAsNonRoot": true}), json!({}));
        let check =
            |uid, name: &str| check_non_root(&pod, &container, &ImageUser { uid, name: name.to_owned() });
        assert_eq!(
            check(Some(0), "").unwrap_err(),
            "container has runAsNonRoot and image will run as root (pod: \"p_n(u)\", container: c)"
        );
        assert!(check(None, "web").unwrap_err().contains("non-numeric user (web)"));
        for uid in [-1, 1 << 32] {
            assert!(check(Some(uid), "").unwrap_err().contains("invalid user id"));
        }
        assert!(check(Some(7), "").is_ok());
    }

    #[test]
    fn the_containers_context_overrides_the_pods() {
        let (pod, container) = pod(
            json!({"runAsUser": 1, "runAsGroup": 2, "fsGroup": 3}),
            json!({"runAsUser": 4, "allowPrivilegeEscalation": false}),
        );
        let linux =
            linux_context(&pod, &container, &ImageUser::default(), Path::new("/seccomp"), false).unwrap();
        assert_eq!(linux.run_as_user.unwrap().value, 4);
        assert_eq!(linux.run_as_group.unwrap().value, 2);
        assert_eq!(linux.supplemental_groups, [3]);
        assert!(linux.no_new_privs && !linux.privileged);
    }

    #[test]
    fn throttling_counters_are_masked_where_they_exist() {
        let cpus = tempfile::tempdir().unwrap();
        let counters = cpus.path().join("cpu0/thermal_throttle");
        std::fs::create_dir_all(&counters).unwrap();
        std::fs::create_dir(cpus.path().join("cpu1")).unwrap();
        assert_eq!(masked_paths(cpus.path())[MASKED.len()..], [counters.display().to_string()]);
    }

    #[test]
    fn the_seccomp_default_applies_only_where_no_profile_is_named() {
        let unconfined = SeccompProfile { type_: "Unconfined".to_owned(), localhost_profile: None };
        for (wanted, is_default, expected) in [
            (None, true, ProfileType::RuntimeDefault),
            (None, false, ProfileType::Unconfined),
            (Some(&unconfined), true, ProfileType::Unconfined),
        ] {
            assert_eq!(seccomp(wanted, Path::new("/"), is_default).unwrap().profile_type, expected as i32);
        }
    }
}
