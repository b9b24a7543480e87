//! What else would act twice, or mean something else, in the new cluster.

use std::collections::{BTreeMap, BTreeSet};

use api::json::JsonExt;
use serde_json::Value;
use wladm_host::config::{BuiltIn, ClusterConfig};

use super::inventory::{Inventory, containers};
use super::metadata::Metadata;
use super::report::{Report, list};
use super::settings::Settings;
use super::{dns, flags, mentions, ports};

/// Custom resources that act outside their namespace's pods, with what they would do.
const ACTORS: [(&str, &str); 17] = [
    ("FluxInstance.fluxcd.controlplane.io", "undo the suspension of their Kustomization"),
    ("ResourceSet.fluxcd.controlplane.io", "undo the suspension of their objects"),
    ("Bundle.fleet.cattle.io", "restart the workloads that you stop, and start the new ones at once"),
    ("ScaledObject.keda.sh", "restart the workloads that you stop"),
    ("Cluster.postgresql.cnpg.io", "archive their WAL to the same place from both clusters"),
    ("Schedule.k8up.io", "write to the same repository from both clusters"),
    ("ImageUpdateAutomation.image.toolkit.fluxcd.io", "push to the same repository from both clusters"),
    ("ApplicationSet.argoproj.io", "undo the suspension of their Applications"),
    (
        "Kustomization.kustomize.toolkit.fluxcd.io",
        "restart the workloads that you stop, and start the new ones at once",
    ),
    (
        "HelmRelease.helm.toolkit.fluxcd.io",
        "restart the workloads that you stop, and start the new ones at once",
    ),
    ("Application.argoproj.io", "restart the workloads that you stop, and start the new ones at once"),
    ("Schedule.velero.io", "write to the same bucket from both clusters"),
    ("ScheduledBackup.postgresql.cnpg.io", "write to the same bucket from both clusters"),
    ("RecurringJob.longhorn.io", "write to the same backup target from both clusters"),
    ("ReplicationSource.volsync.backube", "write to the same repository from both clusters"),
    ("Connector.tailscale.com", "advertise the same routes from both clusters"),
    (
        "Plan.upgrade.cattle.io",
        "replace the k3s binary on the nodes: keep them out of the new cluster, and use `wladm upgrade`",
    ),
];
/// Software that takes traffic or changes DNS records as soon as it starts.
const PUBLISHERS: [&str; 8] =
    ["external-dns", "cloudflared", "tailscale", "ddns", "twingate", "netbird", "fosrl/newt", "frpc"];
const DHCP_PORT: u16 = 67;
/// The labels of pods that the new cluster does not have, since built-in services take their place.
const ABSENT_PODS: [(&str, BuiltIn); 3] =
    [("kube-dns", BuiltIn::Dns), ("kube-proxy", BuiltIn::Proxy), ("metrics-server", BuiltIn::Metrics)];
/// The labels `component` of kubeadm's static pods.
const CONTROL_PLANE: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

pub(crate) fn describe(
    inventory: &Inventory,
    settings: &Settings,
    config: &ClusterConfig,
    report: &mut Report,
) {
    let text = "Suspend these in the old cluster before you stop its pods. Start them in the new one only when its data is there.";
    report.section("What would act in both clusters", text, actors(inventory));
    report.section(
        "What depends on a host",
        "A new host needs the same directories, devices and free ports.",
        host_needs(inventory),
    );
    report.section(
        "What depends on the old cluster's parts",
        "Check each of these.",
        old_parts(inventory, settings, config),
    );
    report.section(
        "NetworkPolicies",
        "Each controller that they admit must keep its namespace and labels.",
        policies(inventory, settings, config),
    );

    let text = "Your manifests and charts must install their CRDs and controllers before them.";
    report.section("Custom resources", text, custom_resources(inventory));
    let text =
        "Until their pods run, these make some requests fail. Apply the rejected objects again afterwards.";
    report.section("Webhooks and aggregated APIs", text, extensions(inventory));

    flags::describe(settings, report);
    report.section(
        "Users",
        "The new cluster has another CA and other keys. Old kubeconfigs and tokens are not valid there, and whatever checks \
         its tokens from outside, such as Vault, needs the new ones.",
        users(inventory).into_iter().chain(anonymous_access(inventory, settings)),
    );

    let on_hosts = "Files on the hosts, such as k3s's registries.yaml, its images and manifests directories and containerd's templates.".to_owned();
    report.section(
        "What could not be read",
        "The plan says nothing of these.",
        inventory.unread.iter().cloned().chain([on_hosts]),
    );
}

fn actors(inventory: &Inventory) -> Vec<String> {
    let custom = ACTORS.iter().map(|(kind, effect)| (*kind, Vec::from_iter(inventory.all(kind)), *effect));
    let dhcp_servers = inventory.workloads().filter(|(_, spec)| ports::host_ports(spec).contains(&DHCP_PORT));
    let built_in = [
        (
            "Workload",
            dhcp_servers.map(|(workload, _)| workload).collect(),
            "hand out addresses by DHCP from both clusters",
        ),
        ("CronJob", inventory.own(&["CronJob"]).collect(), "run in both clusters"),
        ("Job", inventory.own(&["Job"]).collect(), "run again when their manifests are applied"),
        (
            "Workload",
            inventory.running(&PUBLISHERS),
            "take traffic or change DNS records as soon as they start",
        ),
    ];

    let present = custom.chain(built_in).filter(|(_, objects, _)| !objects.is_empty());
    present
        .map(|(kind, objects, effect)| {
            format!("{kind} {}: they {effect}.", list(objects.iter().map(|object| object.key())))
        })
        .collect()
}

fn host_needs(inventory: &Inventory) -> Vec<String> {
    let line = |(workload, spec): (&Value, &Value)| {
        let paths = spec["volumes"].items().iter().filter_map(|volume| volume["hostPath"]["path"].as_str());
        let exports = spec["volumes"].items().iter().filter_map(|volume| volume["nfs"]["server"].as_str());
        let ports = containers(spec)
            .flat_map(|container| container["ports"].items())
            .filter_map(|port| port["hostPort"].as_i64());
        let limits = containers(spec)
            .flat_map(|container| container["resources"]["limits"].members())
            .map(|(name, _)| name);

        let mut needs = BTreeSet::from_iter(paths.map(str::to_owned));
        needs.extend(exports.map(|server| format!("an NFS client for {server}")));
        needs.extend(ports.map(|port| format!("port {port}")));
        needs.extend(limits.filter(|name| name.contains('/')).map(|name| format!("the device {name}")));
        needs.extend((spec["hostNetwork"] == true).then(|| "the host's network".to_owned()));
        let sysctls = spec["securityContext"]["sysctls"].items().iter();
        needs.extend(sysctls.map(|sysctl| format!("the sysctl {}", sysctl["name"].str())));
        needs.extend(spec["runtimeClassName"].as_str().map(|name| format!("the RuntimeClass {name}")));
        (!needs.is_empty())
            .then(|| format!("{} needs {}.", workload.title(), Vec::from_iter(needs).join(", ")))
    };
    inventory.workloads().filter_map(line).collect()
}

fn old_parts(inventory: &Inventory, settings: &Settings, config: &ClusterConfig) -> Vec<String> {
    let mut lines = Vec::new();
    let is_of_k3s = |kind: &str| kind.ends_with(".k3s.cattle.io");
    let custom = inventory.custom().filter(|(kind, _)| !is_of_k3s(kind)).flat_map(|(_, objects)| objects);
    for object in inventory
        .own(&["ConfigMap", "Deployment", "StatefulSet", "DaemonSet", "CronJob", "Job", "Pod", "Service"])
        .chain(custom.filter(|object| !object.is_bundled()))
    {
        let found = mentions::k3s_words(object);
        lines.extend(
            (!found.is_empty())
                .then(|| format!("{} names {}, which the new cluster lacks.", object.title(), list(&found))),
        );

        let selector = &object["spec"]["selector"];
        let selected = selector["k8s-app"].as_str().or(selector["matchLabels"]["k8s-app"].as_str());
        let is_absent = |name: &&str| {
            ABSENT_PODS.iter().any(|(absent, built_in)| absent == name && config.has(*built_in))
        };
        if let Some(name) = selected.filter(is_absent).filter(|_| object["spec"]["template"].is_null()) {
            lines.push(format!(
                "{} selects the pods or the Service of {name}. The built-in one has no pods.",
                object.title()
            ));
        }
    }

    let is_written = |slice: &&Value| {
        !slice.label("endpointslice.kubernetes.io/managed-by").ends_with("-controller.k8s.io")
            && slice.name() != "kubernetes"
    };
    let slices = inventory.own(&["EndpointSlice"]).filter(is_written);
    lines.extend(slices.map(|slice| {
        format!("{} is written by hand, so check that its addresses and ports still serve.", slice.title())
    }));

    let has_no_selector = |endpoints: &&Value| {
        let service = inventory.get("Service", endpoints.namespace(), endpoints.name());
        service.is_some_and(|service| service["spec"]["selector"].is_null())
            && endpoints.name() != "kubernetes"
    };
    lines.extend(inventory.own(&["Endpoints"]).filter(has_no_selector).map(|endpoints| {
        let addresses = list(mentions::ranges(endpoints).map(|range| range.addr()));
        format!(
            "{} is written by hand, so check that {addresses} and its ports still serve.",
            endpoints.title()
        )
    }));

    let is_static =
        |pod: &&Value| pod.owner() == Some("Node") && !CONTROL_PLANE.contains(&pod.label("component"));
    lines.extend(inventory.all("Pod").iter().filter(is_static).map(|pod| {
        format!("{} is a static pod. Copy its file, and give the kubelet --pod-manifest-path.", pod.title())
    }));

    lines.extend(dns::differences(inventory, settings, config));
    lines
}

fn policies(inventory: &Inventory, settings: &Settings, config: &ClusterConfig) -> Vec<String> {
    let all = inventory.all("NetworkPolicy");
    let change = match settings.is_set("disable-network-policy") {
        _ if all.is_empty() => return Vec::new(),
        _ if !config.has_pod_network() => "Only your network plugin can enforce them",
        true => "k3s ignored them, and the new cluster enforces them",
        false => "The built-in pod network enforces them",
    };

    let mut lines = vec![format!("There are {} NetworkPolicies. {change}.", all.len())];
    lines.extend(all.iter().filter(|policy| dns::is_newly_blocked(policy, config)).map(|policy| {
        format!(
            "{} admits DNS by the pods' addresses, and the built-in DNS has no pods. Add the ipBlock {}, or its pods resolve no name.",
            policy.title(),
            ipnet::IpNet::from(config.dns_address())
        )
    }));
    lines
}

fn custom_resources(inventory: &Inventory) -> Vec<String> {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (kind, objects) in inventory
        .custom()
        .filter(|(kind, _)| !kind.ends_with(".k3s.cattle.io") && !kind.ends_with(".helm.cattle.io"))
    {
        let (kind, group) = kind.split_once('.').unwrap_or_default();
        groups.entry(group).or_default().push(format!("{} {kind}", objects.len()));
    }
    groups.into_iter().map(|(group, counts)| format!("{group}: {}", counts.join(", "))).collect()
}

fn extensions(inventory: &Inventory) -> Vec<String> {
    let is_blocking = |configuration: &&Value| {
        configuration["webhooks"].items().iter().any(|webhook| webhook["failurePolicy"] != "Ignore")
    };
    let webhooks = inventory
        .own(&["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"])
        .filter(is_blocking);
    let services = inventory.own(&["APIService"]).filter(|service| service["spec"]["service"].is_object());
    webhooks.chain(services).map(Metadata::title).collect()
}

fn users(inventory: &Inventory) -> Vec<String> {
    let is_person = |subject: &&Value| {
        subject["kind"] != "ServiceAccount"
            && !["system:", "kubeadm:", "k3s-", "kube-apiserver"]
                .iter()
                .any(|start| subject["name"].str().starts_with(start))
    };
    let subjects = bindings(inventory).flat_map(|binding| binding["subjects"].items()).filter(is_person);
    let people = BTreeSet::from_iter(
        subjects
            .map(|subject| format!("The {} {} has a role.", subject["kind"].str(), subject["name"].str())),
    );
    people
        .into_iter()
        .chain(["Issue new ones with `wladm kubeconfig USER`, or configure the same identity provider."
            .to_owned()])
        .collect()
}

/// k3s admits no anonymous client, so a binding for one had no effect there.
fn anonymous_access(inventory: &Inventory, settings: &Settings) -> Vec<String> {
    let was_on = settings.list("kube-apiserver-arg").iter().any(|flag| flag.ends_with("anonymous-auth=true"));
    if !settings.is_k3s || was_on {
        return Vec::new();
    }

    let is_anonymous =
        |subject: &Value| matches!(subject["name"].str(), "system:anonymous" | "system:unauthenticated");
    let opened = bindings(inventory).filter(|binding| {
        binding.name() != "system:public-info-viewer" && binding["subjects"].items().iter().any(is_anonymous)
    });

    let mut lines = vec![
        "Unlike k3s, the new API server shows anonymous clients its health, its version and kube-public/cluster-info. To forbid \
         that, add --anonymous-auth=false to `extraFlags.apiserver`."
            .to_owned(),
    ];
    lines.extend(
        opened
            .map(|binding| format!("{} will give its role to ANYONE without credentials.", binding.title())),
    );
    lines
}

fn bindings(inventory: &Inventory) -> impl Iterator<Item = &Value> {
    inventory.all("ClusterRoleBinding").iter().chain(inventory.all("RoleBinding"))
}
