//! Validation of a pod's `os`, and of the fields that Windows or Linux does not support.

use super::field::{ErrorList, FieldCursor};
use super::pods::container_lists;

/// The pod fields that Windows does not support, in upstream's order.
const WINDOWS_POD: &[&str] = &[
    "securityContext.appArmorProfile",
    "securityContext.seLinuxOptions",
    "hostUsers",
    "hostPID",
    "hostIPC",
    "securityContext.seccompProfile",
    "securityContext.fsGroup",
    "securityContext.fsGroupChangePolicy",
    "securityContext.sysctls",
    "shareProcessNamespace",
    "securityContext.runAsUser",
    "securityContext.runAsGroup",
    "securityContext.supplementalGroups",
    "securityContext.supplementalGroupsPolicy",
    "securityContext.seLinuxChangePolicy",
];
/// The fields of a container's security context that Windows does not support.
const WINDOWS_CONTAINER: &[&str] = &[
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];

pub(super) fn validate_os(spec: &FieldCursor, errs: &mut ErrorList) {
    let system = spec.field("os");
    if !system.is_set() || !system.field("name").must_be_set(errs) {
        return;
    }
    let forbid = |fields: &[&str], parent: &FieldCursor, msg: &str, errs: &mut ErrorList| {
        let set = fields.iter().map(|field| parent.field(field)).filter(FieldCursor::is_set);
        set.for_each(|cursor| cursor.forbidden(errs, msg));
    };
    let (pod, container, msg): (&[&str], &[&str], _) = match system.field("name").str() {
        "linux" => (
            &["securityContext.windowsOptions"],
            &["windowsOptions"],
            "windows options cannot be set for a linux pod",
        ),
        "windows" => (WINDOWS_POD, WINDOWS_CONTAINER, "cannot be set for a windows pod"),
        _ => {
            system.with_value(system.field("name").value).not_supported(errs, &["linux", "windows"]);
            return;
        }
    };
    forbid(pod, spec, msg, errs);
    for container_at in container_lists(spec).iter().flat_map(FieldCursor::items) {
        forbid(container, &container_at.field("securityContext"), msg, errs);
    }
}

/// Windows HostProcess containers need the host network, and cannot be mixed with others in a pod.
pub(super) fn validate_host_processes(spec: &FieldCursor, errs: &mut ErrorList) {
    let pod_value = spec.field("securityContext.windowsOptions.hostProcess").value.as_bool();
    let (mut count, mut on_host) = (0, 0);
    for container in container_lists(spec).iter().flat_map(FieldCursor::items) {
        let host_process = container.field("securityContext.windowsOptions.hostProcess");
        if let (Some(pod_value), Some(container_value)) = (pod_value, host_process.value.as_bool())
            && pod_value != container_value
        {
            let msg =
                format!("pod hostProcess value must be identical if both are specified, was {pod_value}");
            host_process.invalid(errs, &msg);
        }
        count += 1;
        on_host += usize::from(host_process.value.as_bool().or(pod_value) == Some(true));
    }
    if on_host == 0 {
        return;
    }
    if on_host != count {
        let msg =
            "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        spec.invalid_as(errs, "\"\"", msg);
    }
    if !spec.field("hostNetwork").is_true() {
        let msg = "hostNetwork must be true if pod contains any hostProcess containers";
        spec.field("hostNetwork").invalid(errs, msg);
    }
}
