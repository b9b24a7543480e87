//! Accounts for every field of a pod's spec, and names those that this node does not honour.
//!
//! No pattern here has `..`: a field that a newer API adds fails to compile until it is implemented or
//! reported. Comments name the code that honours a field; docs/reference/pod-fields.md lists the exceptions.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use k8s_openapi::api::core::v1::{
    Affinity, Container, ContainerPort, EphemeralContainer, Lifecycle, LifecycleHandler, Pod, PodDNSConfig,
    PodSecurityContext, PodSpec, Probe, ResourceRequirements, SecurityContext,
};

use crate::pods::Shared;
use crate::spec::{self, Role};

const NO_SELINUX: &str = "SELinux is not enabled on this node or in its container runtime";
const NO_WINDOWS: &str = "has no effect on Linux";

/// The node's features that decide whether a field is supported.
#[derive(Default)]
pub(super) struct Support {
    selinux: bool,
    cluster_dns: bool,
    hugetlb: bool,
    /// Names of the node's resources, if known.
    pub(super) resources: Option<BTreeSet<String>>,
}

impl Support {
    /// Detects the features from the host and the flags.
    pub(super) fn detect(shared: &Shared) -> Self {
        Self {
            selinux: crate::host::selinux::is_enabled()
                && !shared.node.ignores_selinux.load(Ordering::Relaxed),
            cluster_dns: !shared.settings.cluster_dns.is_empty(),
            hugetlb: shared.cgroups.limits_huge_pages(),
            resources: None,
        }
    }
}

/// One message for each field that is set and not honoured, beginning with the field's path.
pub(super) fn unsupported(pod: &Pod, support: &Support) -> Vec<String> {
    let mut report = Report { support, path: "spec".to_owned(), messages: Vec::new() };
    pod_spec(spec::of(pod), &mut report);
    for (role, one) in spec::all_containers(spec::of(pod)) {
        report.path = role.field_path(&one.name);
        let is_reachable =
            role == Role::Main || spec::is_sidecar(&one) || spec::on_host_network(spec::of(pod));
        container(&one, is_reachable, &mut report);
    }
    report.messages
}

struct Report<'a> {
    support: &'a Support,
    path: String,
    messages: Vec<String>,
}

impl Report<'_> {
    fn add(&mut self, applies: bool, field: &str, why: &str) {
        if applies {
            self.messages.push(format!("{}.{field}: {why}", self.path));
        }
    }

    /// The options that the security contexts of pods and containers share.
    fn add_options(&mut self, has_selinux: bool, has_windows: bool) {
        self.add(has_selinux && !self.support.selinux, "securityContext.seLinuxOptions", NO_SELINUX);
        self.add(has_windows, "securityContext.windowsOptions", NO_WINDOWS);
    }
}

/// Whether a field has a non-default value: charts often render `{}` or `[]` for an unset one.
fn is_set<T: Default + PartialEq>(field: &Option<T>) -> bool {
    field.as_ref().is_some_and(|value| *value != T::default())
}

fn pod_spec(pod_spec: &PodSpec, report: &mut Report<'_>) {
    let PodSpec {
        dns_policy,
        resources,
        scheduling_group,
        security_context,
        // The API server's defaults and admission plugins.
        automount_service_account_token: _,
        priority_class_name: _,
        service_account: _,
        service_account_name: _,
        // The scheduler.
        affinity: None | Some(Affinity { node_affinity: _, pod_affinity: _, pod_anti_affinity: _ }),
        preemption_policy: _,
        priority: _,
        scheduler_name: _,
        scheduling_gates: _,
        topology_spread_constraints: _,
        // The scheduler and `admission::predicates`.
        node_name: _,
        node_selector: _,
        os: _,
        tolerations: _,
        // `devices`.
        resource_claims: _,
        // `pods::sandbox` and `pods::user_namespace`.
        host_ipc: _,
        host_network: _,
        host_pid: _,
        host_users: _,
        overhead: _,
        runtime_class_name: _,
        set_hostname_as_fqdn: _,
        share_process_namespace: _,
        // `volumes`.
        dns_config: None | Some(PodDNSConfig { nameservers: _, options: _, searches: _ }),
        host_aliases: _,
        hostname: _,
        hostname_override: _,
        subdomain: _,
        volumes: _,
        // `pods`, `status`, `images` and `container::environment`.
        active_deadline_seconds: _,
        containers: _,
        enable_service_links: _,
        ephemeral_containers,
        image_pull_secrets: _,
        init_containers: _,
        readiness_gates: _,
        restart_policy: _,
        termination_grace_period_seconds: _,
    } = pod_spec;
    let wants_cluster_dns = dns_policy.is_some() && crate::container::dns::wants_cluster_dns(pod_spec);
    let why = "the kubelet has no --cluster-dns, so the pod uses the node's resolver";
    report.add(wants_cluster_dns && !report.support.cluster_dns, "dnsPolicy", why);
    report.add(is_set(scheduling_group), "schedulingGroup", "gang scheduling is not implemented");
    let why = format!("those past the first {} are not started", spec::MAX_CONTAINERS);
    report.add(
        ephemeral_containers.iter().flatten().count() > spec::MAX_CONTAINERS,
        "ephemeralContainers",
        &why,
    );
    requirements(resources.as_ref(), report);
    pod_security(security_context.as_ref(), report);
}

fn pod_security(context: Option<&PodSecurityContext>, report: &mut Report<'_>) {
    let Some(context) = context else { return };
    let PodSecurityContext {
        se_linux_change_policy,
        se_linux_options,
        windows_options,
        // `container::security`.
        app_armor_profile: _,
        run_as_group: _,
        run_as_non_root: _,
        run_as_user: _,
        seccomp_profile: _,
        supplemental_groups: _,
        // `volumes`.
        fs_group: _,
        fs_group_change_policy: _,
        // Checked at admission, then passed to the runtime.
        supplemental_groups_policy: _,
        sysctls: _,
    } = context;
    let by_mount = se_linux_change_policy.as_deref() == Some("MountOption");
    report.add(by_mount, "securityContext.seLinuxChangePolicy", "volumes are not mounted with a context");
    report.add_options(is_set(se_linux_options), is_set(windows_options));
}

fn container(container: &Container, is_reachable: bool, report: &mut Report<'_>) {
    let Container {
        lifecycle,
        ports,
        resources,
        security_context,
        // `container::config`.
        args: _,
        command: _,
        name: _,
        stdin: _,
        stdin_once: _,
        tty: _,
        volume_devices: _,
        volume_mounts: _,
        working_dir: _,
        // `container::environment`, which destructures the sources.
        env: _,
        env_from: _,
        // `images`.
        image: _,
        image_pull_policy: _,
        // `probes`.
        liveness_probe: _,
        readiness_probe: _,
        startup_probe: _,
        // `pods::resize`.
        resize_policy: _,
        // `pods`.
        restart_policy: _,
        restart_policy_rules: _,
        termination_message_path: _,
        termination_message_policy: _,
    } = container;
    if let Some(Lifecycle { post_start, pre_stop, stop_signal: _ }) = lifecycle {
        for (name, hook) in [("postStart", post_start), ("preStop", pre_stop)] {
            let Some(LifecycleHandler { tcp_socket, exec: _, http_get: _, sleep: _ }) = hook else {
                continue;
            };
            let why = "a hook must be exec, httpGet or sleep";
            report.add(tcp_socket.is_some(), &format!("lifecycle.{name}.tcpSocket"), why);
        }
    }
    for ContainerPort { host_port, container_port: _, host_ip: _, name: _, protocol: _ } in
        ports.iter().flatten()
    {
        report.add(
            is_set(host_port) && !is_reachable,
            "ports.hostPort",
            "is reserved only for containers and sidecars",
        );
    }
    requirements(resources.as_ref(), report);
    container_security(security_context.as_ref(), report);
}

fn container_security(context: Option<&SecurityContext>, report: &mut Report<'_>) {
    let Some(context) = context else { return };
    let SecurityContext {
        se_linux_options,
        windows_options,
        // `container::security`.
        allow_privilege_escalation: _,
        app_armor_profile: _,
        capabilities: _,
        privileged: _,
        proc_mount: _,
        read_only_root_filesystem: _,
        run_as_group: _,
        run_as_non_root: _,
        run_as_user: _,
        seccomp_profile: _,
    } = context;
    report.add_options(is_set(se_linux_options), is_set(windows_options));
}

fn requirements(resources: Option<&ResourceRequirements>, report: &mut Report<'_>) {
    // `pods::allocation_manager` counts every request, and `devices` prepares claims. Huge pages and extended
    // resources always have a limit, too.
    let Some(ResourceRequirements { claims: _, limits, requests: _ }) = resources else { return };
    for (name, limit) in api::pod::parsed(limits.as_ref()) {
        let why = match name.as_str() {
            "cpu" | "memory" | "ephemeral-storage" => continue,
            name if name.starts_with("hugepages-") && report.support.hugetlb => continue,
            name if name.starts_with("hugepages-") => {
                "reserved, but not enforced: the node has no hugetlb cgroup controller"
            }
            name if report.support.resources.as_ref().is_none_or(|known| known.contains(name)) => continue,
            _ => "this node has no such resource",
        };
        report.add(!limit.is_zero(), &format!("resources.limits[{name}]"), why);
    }
}

// Types with nothing to report.
const _: fn(&Probe, &EphemeralContainer) = |probe, ephemeral| {
    let Probe {
        // `probes`, and `pods::stop` for the grace period.
        exec: _,
        failure_threshold: _,
        grpc: _,
        http_get: _,
        initial_delay_seconds: _,
        period_seconds: _,
        success_threshold: _,
        tcp_socket: _,
        termination_grace_period_seconds: _,
        timeout_seconds: _,
    } = probe;
    let EphemeralContainer {
        // `container::with_target`.
        target_container_name: _,
        // `spec::ephemeral_container` makes a `Container` of these.
        args: _,
        command: _,
        env: _,
        env_from: _,
        image: _,
        image_pull_policy: _,
        lifecycle: _,
        liveness_probe: _,
        name: _,
        ports: _,
        readiness_probe: _,
        resize_policy: _,
        resources: _,
        restart_policy: _,
        restart_policy_rules: _,
        security_context: _,
        startup_probe: _,
        stdin: _,
        stdin_once: _,
        termination_message_path: _,
        termination_message_policy: _,
        tty: _,
        volume_devices: _,
        volume_mounts: _,
        working_dir: _,
    } = ephemeral;
};

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn paths(pod: Value) -> Vec<String> {
        let support =
            Support { resources: Some(["example.com/seat".to_owned()].into()), ..Support::default() };
        let messages = unsupported(&serde_json::from_value(pod).unwrap(), &support);
        messages.iter().map(|message| message.split_once(": ").unwrap().0.to_owned()).collect()
    }

    #[test]
    fn honoured_and_empty_fields_are_not_reported() {
        let limits = json!({"cpu": "1", "memory": "1Gi", "example.com/seat": "1", "hugepages-2Mi": "0"});
        let pod = json!({"metadata": {}, "spec": {
            "securityContext": {"seLinuxOptions": {}}, "resourceClaims": [], "dnsPolicy": "Default",
            "initContainers": [{"name": "s", "restartPolicy": "Always", "ports": [{"hostPort": 1}]}],
            "containers": [{"name": "c", "resources": {"limits": limits}}]}});
        assert_eq!(paths(pod), [""; 0]);
    }

    #[test]
    fn each_unsupported_field_is_reported_by_its_path() {
        let limits = json!({"ephemeral-storage": "1Gi", "example.com/gpu": "1", "hugepages-2Mi": "2Mi"});
        let pod = json!({"metadata": {"annotations": {"kubernetes.io/egress-bandwidth": "1M"}}, "spec": {
            "dnsPolicy": "ClusterFirst", "resourceClaims": [{"name": "gpu"}],
            "securityContext": {"seLinuxOptions": {"level": "s0"}},
            "initContainers": [{"name": "i", "ports": [{"hostPort": 1}]}],
            "containers": [{"name": "c", "lifecycle": {"preStop": {"tcpSocket": {"port": 1}}},
                "resources": {"limits": limits, "claims": [{"name": "gpu"}]}}],
            "ephemeralContainers": [{"name": "e", "volumeDevices": [{"name": "v", "devicePath": "/d"}],
                "securityContext": {"windowsOptions": {"runAsUserName": "u"}}}]}});
        let expected = [
            "spec.dnsPolicy",
            "spec.securityContext.seLinuxOptions",
            "spec.initContainers{i}.ports.hostPort",
            "spec.containers{c}.lifecycle.preStop.tcpSocket",
            "spec.containers{c}.resources.limits[example.com/gpu]",
            "spec.containers{c}.resources.limits[hugepages-2Mi]",
            "spec.ephemeralContainers{e}.securityContext.windowsOptions",
        ];
        assert_eq!(paths(pod), expected);
    }
}
