//! Configures and creates a pod's sandbox. Upstream: `createPodSandbox`.

use std::collections::HashMap;

use client::{Key, Object};
use k8s_openapi::api::core::v1::{ContainerPort, Pod, PodSpec};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tonic::Code;

use super::error::SyncError;
use super::{Shared, user_namespace};
use crate::container::{dns, security};
use crate::cri::message::security_profile::ProfileType;
use crate::cri::message::{
    Int64Value, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceOption, PodSandboxConfig,
    PodSandboxMetadata, PortMapping, Protocol, RunPodSandboxRequest, UserNamespace,
};
use crate::cri::{CriResult, RuntimeError, labels, logs};
use crate::metrics;
use crate::spec::sysctls::normalize;
use crate::spec::{self, resources};
use crate::volumes::hosts;

/// The kernel's limit on a host name.
const HOST_NAME_MAX: usize = 64;

/// The configuration of the pod's sandbox. Fails if the pod cannot have its user namespace.
pub(super) fn config(shared: &Shared, pod: &Pod, attempt: u32) -> Result<PodSandboxConfig, SyncError> {
    let users = user_namespace::get_or_allocate(shared, pod).map_err(SyncError::UserNamespace)?;
    let settings = &shared.settings;
    let pod_spec = spec::of(pod);
    let (dns, warnings) = dns::config(pod, settings);
    for warning in warnings {
        shared.events.warning(pod, "DNSConfigForming", warning);
    }
    let hostname = if spec::on_host_network(pod_spec) {
        String::new()
    } else {
        let (hostname, domain) = hosts::names(pod, &settings.cluster_domain);
        let full = pod_spec.set_hostname_as_fqdn == Some(true);
        domain.filter(|_| full).map_or(hostname.clone(), |domain| format!("{hostname}.{domain}"))
    };
    Ok(PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: pod.name().to_owned(),
            namespace: pod.namespace().to_owned(),
            uid: pod.uid().to_owned(),
            attempt,
        }),
        hostname,
        log_directory: logs::pod_directory(&settings.pod_logs_dir, pod).to_string_lossy().into_owned(),
        dns_config: Some(dns),
        port_mappings: ports(pod),
        labels: labels::sandbox_labels(pod),
        annotations: pod.metadata.annotations.clone().into_iter().flatten().collect(),
        linux: Some(linux(shared, pod, users)),
        windows: None,
    })
}

/// The user namespace that a sandbox's containers must join.
pub(super) fn users(config: &PodSandboxConfig) -> Option<UserNamespace> {
    config.linux.as_ref()?.security_context.as_ref()?.namespace_options.as_ref()?.userns_options.clone()
}

fn linux(shared: &Shared, pod: &Pod, userns_options: Option<UserNamespace>) -> LinuxPodSandboxConfig {
    let pod_spec = spec::of(pod);
    let context = pod_spec.security_context.as_ref();
    let number = |value: Option<i64>| value.map(|value| Int64Value { value });
    let privileged = spec::all_containers(pod_spec).any(|(_, one)| {
        one.security_context.as_ref().is_some_and(|context| context.privileged == Some(true))
    });
    let security = LinuxSandboxSecurityContext {
        namespace_options: Some(NamespaceOption { userns_options, ..security::namespaces(pod) }),
        selinux_options: context.and_then(|context| context.se_linux_options.clone()).map(security::selinux),
        run_as_user: number(context.and_then(|context| context.run_as_user)),
        // CRI forbids a group without a user. Containers get theirs with the image's user.
        run_as_group: number(context.and_then(|context| context.run_as_user.and(context.run_as_group))),
        supplemental_groups: security::groups(context),
        supplemental_groups_policy: security::groups_policy(context),
        privileged,
        seccomp: Some(security::profile(ProfileType::RuntimeDefault, String::new())),
        ..LinuxSandboxSecurityContext::default()
    };
    let sysctls = context.and_then(|context| context.sysctls.clone()).unwrap_or_default();
    let sysctls: HashMap<_, _> =
        sysctls.into_iter().map(|sysctl| (normalize(&sysctl.name), sysctl.value)).collect();
    let period = shared.cgroups.cpu_period(pod);
    LinuxPodSandboxConfig {
        cgroup_parent: shared.cgroups.parent(pod),
        security_context: Some(security),
        sysctls,
        overhead: resources::overhead(pod_spec, period),
        resources: Some(resources::without_overhead(pod_spec, period)),
    }
}

/// The ports of the containers that run for the pod's whole life, sidecars included.
pub(super) fn container_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    spec::sidecars_and_main(spec::of(pod)).flat_map(|container| container.ports.iter().flatten())
}

fn ports(pod: &Pod) -> Vec<PortMapping> {
    let mapped = container_ports(pod).map(|port| PortMapping {
        protocol: match port.protocol.as_deref() {
            Some("UDP") => Protocol::Udp,
            Some("SCTP") => Protocol::Sctp,
            _ => Protocol::Tcp,
        } as i32,
        container_port: port.container_port,
        host_port: port.host_port.unwrap_or_default(),
        host_ip: port.host_ip.clone().unwrap_or_default(),
    });
    mapped.collect()
}

/// The runtime's name for the pod's runtime class; empty for its default.
pub(super) async fn handler(shared: &Shared, pod: &Pod) -> CriResult<String> {
    let Some(class) = spec::of(pod).runtime_class_name.as_deref().filter(|class| !class.is_empty()) else {
        return Ok(String::new());
    };
    let missing = |code, message| RuntimeError { code, message };
    let found = shared.cluster.get::<RuntimeClass>(&Key::new("", class)).await;
    found
        .map_err(|error| {
            missing(Code::Unavailable, format!("failed to lookup RuntimeClass {class}: {error}"))
        })?
        .map(|class| class.handler)
        .ok_or_else(|| missing(Code::NotFound, format!("runtimeclass.node.k8s.io {class:?} not found")))
}

/// Creates and starts a sandbox, and returns its ID.
pub(super) async fn create(
    shared: &Shared,
    pod: &Pod,
    config: PodSandboxConfig,
) -> Result<String, SyncError> {
    if config.hostname.len() > HOST_NAME_MAX {
        let message = format!(
            "setHostnameAsFQDN: FQDN {} is too long ({HOST_NAME_MAX} characters at most)",
            config.hostname
        );
        return Err(RuntimeError { code: Code::InvalidArgument, message }.into());
    }
    let runtime_handler = handler(shared, pod).await?;
    user_namespace::check_support(shared, pod, &runtime_handler)
        .map_err(|message| RuntimeError { code: Code::Unimplemented, message })?;
    std::fs::create_dir_all(&config.log_directory)
        .map_err(|error| SyncError::LogDirectory(config.log_directory.clone(), error))?;

    let request = RunPodSandboxRequest { config: Some(config), runtime_handler };
    metrics::STARTED_PODS.inc();
    let made = shared
        .runtime
        .run_pod_sandbox(request.clone())
        .await
        .inspect_err(|_| metrics::STARTED_PODS_ERRORS.inc());

    match &made {
        Ok(_) if !spec::on_host_network(spec::of(pod)) => shared.node.sandboxes.created(),
        Err(error) if is_plain(shared, pod, request) => {
            shared.node.sandboxes.plain_pod_failed(pod.uid(), &error.message);
        }
        Err(error) => shared.node.sandboxes.pod_failed(pod.uid(), &error.message),
        Ok(_) => {}
    }
    Ok(made?.pod_sandbox_id)
}

/// Whether the `request` for the pod is that of any other pod, so that nothing in its spec can have failed it.
fn is_plain(shared: &Shared, pod: &Pod, request: RunPodSandboxRequest) -> bool {
    let bare_spec = PodSpec { host_network: spec::of(pod).host_network, ..PodSpec::default() };
    let metadata = ObjectMeta { annotations: None, ..pod.metadata.clone() };
    let bare = Pod { metadata, spec: Some(bare_spec), status: pod.status.clone() };

    // What kubectl notes and the weight of a CPU request differ between most pods, and no runtime rejects them.
    let essential = |mut config: PodSandboxConfig| {
        config.annotations.retain(|key, _| !key.starts_with("kubectl.kubernetes.io/"));
        config.port_mappings.retain(|port| port.host_port != 0);
        config.metadata = None;
        if let Some(resources) = config.linux.as_mut().and_then(|linux| linux.resources.as_mut()) {
            resources.cpu_shares = 0;
        }
        config
    };
    request.runtime_handler.is_empty()
        && request.config.map(essential) == config(shared, &bare, 0).ok().map(essential)
}
