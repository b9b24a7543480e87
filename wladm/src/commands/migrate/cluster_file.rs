//! The new cluster's configuration and hosts.

use anyhow::Result;
use api::json::JsonExt;
use process::terminal::words;
use serde_json::{Map, Value, json};

use super::inventory::{Inventory, Metadata};
use super::network;
use super::report::Report;
use super::settings::Settings;

/// k3s's flags that the cluster file carries over, or that mean nothing to it.
pub(super) const CARRIED_FLAGS: [&str; 21] = [
    "cluster-cidr",
    "service-cidr",
    "cluster-domain",
    "service-node-port-range",
    "tls-san",
    "disable",
    "flannel-backend",
    "disable-kube-proxy",
    "node-label",
    "node-taint",
    "node-name",
    "cluster-init",
    "server",
    "token",
    "token-file",
    "agent-token",
    "write-kubeconfig",
    "write-kubeconfig-mode",
    "secrets-encryption",
    "disable-helm-controller",
    "debug",
];
/// The starts of the labels and taints that a kubelet, k3s or a controller sets by itself.
const AUTOMATIC: [&str; 12] = [
    "kubernetes.io/",
    "beta.kubernetes.io/",
    "node.kubernetes.io/instance-type",
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
    "node.kubernetes.io/unschedulable",
    "node.cloudprovider.kubernetes.io/",
    "feature.node.kubernetes.io/",
    "plan.upgrade.cattle.io/",
    "egress.k3s.io/",
    "p2p.k3s.cattle.io/",
    "svccontroller.k3s.cattle.io/",
];
const UNPRIVILEGED_PORTS: &str = "[plugins.\"io.containerd.cri.v1.runtime\"]\nenable_unprivileged_ports = true\nenable_unprivileged_icmp = true\n";
const POD_NETWORKS: [&str; 6] =
    ["cilium", "calico-node", "kube-flannel", "weave-net", "kube-router", "antrea-agent"];
const LOAD_BALANCER_LABEL: &str = "windlass.node-restriction.kubernetes.io/load-balancer";

pub(super) fn config(inventory: &Inventory, settings: &Settings, report: &mut Report) -> Value {
    let mut config = json!({});
    let mut notes = Vec::new();

    let service_cidr =
        inventory.get("ServiceCIDR", "", "kubernetes").map(|object| object["spec"]["cidrs"].items());
    let service_ranges = match service_cidr {
        Some(ranges) => ranges.iter().map(Value::str).collect(),
        None => settings.network("service-cidr", "serviceSubnet", "10.43.0.0/16"),
    };
    let pod_ranges = settings.network("cluster-cidr", "podSubnet", "10.42.0.0/16");
    let domain = settings.network("cluster-domain", "dnsDomain", "cluster.local");
    for (field, values) in
        [("podRanges", pod_ranges), ("serviceRanges", service_ranges), ("clusterDomain", domain)]
    {
        let Some(first) = values.first() else {
            notes.push(format!(
                "The old cluster's `{field}` is unknown. Set it yourself, since it cannot change later."
            ));
            continue;
        };
        config[field] = if field == "clusterDomain" { json!(first) } else { json!(values) };
        notes.push(format!("`{field}` stays {}.", values.join(", ")));
    }

    let mut names = settings.list("tls-san");
    names.extend(settings.kubeadm["apiServer"]["certSANs"].items().iter().map(Value::str));
    if !names.is_empty() {
        notes.push(format!(
            "The API's certificate also names {}. Move those names or addresses last.",
            names.join(", ")
        ));
        config["extraSANs"] = json!(names);
    }
    if let Some(range) = settings.list("service-node-port-range").first() {
        config["extraFlags"]["apiserver"] = json!([format!("--service-node-port-range={range}")]);
    }
    if settings.list("flannel-backend").iter().any(|backend| backend.starts_with("wireguard")) {
        config["podNetwork"] = "wireguard".into();
    }

    if settings.is_k3s {
        config["containerd"]["settings"] = UNPRIVILEGED_PORTS.into();
        notes.push("As in k3s, any user in a pod may ping, and listen on a port below 1024.".to_owned());
    }

    let (is_on, why) = network::node_load_balancer(inventory, settings);
    config["nodeLoadBalancer"] = is_on.into();
    notes.push(why);

    let kept = kept_add_ons(inventory, settings);
    config["disable"] = kept.iter().map(|(feature, _)| *feature).collect();
    notes.extend(
        kept.into_iter().map(|(feature, why)| format!("The built-in `{feature}` is off, since {why}.")),
    );
    if inventory.custom().any(|(kind, _)| kind.ends_with(".cert-manager.io")) {
        notes.push("The built-in ACME client stays off, since you keep cert-manager.".to_owned());
    }

    report.section(
        "Configuration",
        "`cluster.yaml` is for `wladm apply`. `config.yaml` has the same settings, for `wladm init`.",
        notes,
    );
    config
}

/// The built-in features whose counterparts the user keeps, each with the evidence.
fn kept_add_ons(inventory: &Inventory, settings: &Settings) -> Vec<(&'static str, String)> {
    let named = |words: &[&str]| {
        inventory.running(words).first().map(|workload| format!("you keep {}", workload.title()))
    };
    let flag = |is_set: bool, flag: &str| is_set.then(|| format!("k3s ran with {flag}"));
    let pod_network = inventory
        .all("DaemonSet")
        .iter()
        .find(|set| POD_NETWORKS.iter().any(|name| set.name().starts_with(name)));

    // Another address or other annotations could publish a private site, so no class is ever given to the built-in one.
    let has_routes = ["Ingress", "IngressClass", "GatewayClass.gateway.networking.k8s.io"]
        .iter()
        .any(|kind| !inventory.all(kind).is_empty())
        || inventory.custom().any(|(kind, _)| kind.contains(".traefik."))
        || inventory.unread.iter().any(|line| line.starts_with("ingress"));
    let reasons = [
        ("ingress", has_routes.then(|| "each route keeps its own controller and address".to_owned())),
        ("metrics", named(&["metrics-server"])),
        ("dns", flag(settings.disables("coredns"), "--disable coredns")),
        ("proxy", flag(settings.is_set("disable-kube-proxy"), "--disable-kube-proxy")),
        (
            "pod-network",
            pod_network
                .map(|set| format!("you keep {}", set.title()))
                .or(flag(settings.list("flannel-backend") == ["none"], "--flannel-backend none")),
        ),
    ];
    reasons.into_iter().filter_map(|(feature, why)| Some((feature, why?))).collect()
}

pub(super) fn hosts(inventory: &Inventory, report: &mut Report) -> Vec<Value> {
    let is_own =
        |key: &str| !AUTOMATIC.iter().any(|start| key.starts_with(start)) && !key.ends_with("-pressure");
    let mut hosts = Vec::new();
    let mut lines = Vec::new();
    let mut commands = Vec::new();

    for node in inventory.all("Node") {
        let all = &node["metadata"]["labels"];
        let mut labels = Map::from_iter(
            all.members().filter(|(key, _)| is_own(key)).map(|(key, value)| (key.clone(), value.clone())),
        );
        for (k3s, own) in [("enablelb", ""), ("lbpool", "-pool")] {
            labels.extend(
                all.get(format!("svccontroller.k3s.cattle.io/{k3s}"))
                    .map(|value| (format!("{LOAD_BALANCER_LABEL}{own}"), value.clone())),
            );
        }

        let taint = |taint: &Value| {
            let value = taint["value"].as_str().map(|value| format!("={value}")).unwrap_or_default();
            format!("{}{value}:{}", taint["key"].str(), taint["effect"].str())
        };
        let taints = Vec::from_iter(
            node["spec"]["taints"].items().iter().filter(|taint| is_own(taint["key"].str())).map(taint),
        );
        let is_control_plane = ["control-plane", "master", "etcd"]
            .iter()
            .any(|role| all.get(format!("node-role.kubernetes.io/{role}")).is_some());

        let pairs = Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={}", value.str())));
        for (verb, items) in
            [("label", &pairs), ("taint", &taints)].into_iter().filter(|(_, items)| !items.is_empty())
        {
            commands.push(command!("kubectl {} --overwrite node {} {}", verb, node.name(), words(items)));
        }

        let hostname = Some(node.label("kubernetes.io/hostname"))
            .filter(|label| !label.is_empty() && *label != node.name());
        let hostname = hostname
            .map(|label| format!(". Its label kubernetes.io/hostname was {label}, and will be its name"))
            .unwrap_or_default();
        lines.push(format!(
            "{} was at {}, on {}{hostname}.",
            node.name(),
            address(node),
            node.label("kubernetes.io/arch")
        ));

        let mut host =
            json!({"name": node.name(), "role": if is_control_plane { "control-plane" } else { "worker" }});
        for (field, value, is_empty) in
            [("labels", json!(labels), labels.is_empty()), ("taints", json!(taints), taints.is_empty())]
        {
            if !is_empty {
                host[field] = value;
            }
        }
        hosts.push(host);
    }

    let text = "The nodes keep their names, labels and taints, since manifests select by them. Give each host its `ssh` in `cluster.yaml`.";
    report.section("Hosts", text, lines);
    report.commands(
        "Labels and taints",
        "Run these if you install with `wladm init` and `wladm join`.",
        commands,
    );
    hosts
}

/// The address at which the other nodes reach it, or else its name.
pub(super) fn address(node: &Value) -> &str {
    let internal = node["status"]["addresses"].items().iter().find(|address| address["type"] == "InternalIP");
    // A node writes its own status, and Kubernetes accepts any text there, such as an option of ssh.
    let address = internal.map(|address| address["address"].str());
    address.filter(|text| text.parse::<std::net::IpAddr>().is_ok()).unwrap_or(node.name())
}

pub(super) fn render(config: &Value, hosts: &[Value]) -> Result<String> {
    let body = serde_yaml::to_string(&json!({"config": config, "hosts": hosts}))?;
    Ok(format!("apiVersion: wladm/v1\nkind: Cluster\n{body}"))
}

pub(super) fn render_config(config: &Value) -> Result<String> {
    Ok(format!("apiVersion: wladm/v1\nkind: ClusterConfig\n{}", serde_yaml::to_string(config)?))
}
