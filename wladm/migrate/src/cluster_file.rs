//! The new cluster's configuration and hosts.

use api::json::JsonExt;
use process::terminal::words;
use serde_json::{Map, Value, json};

use super::inventory::Inventory;
use super::metadata::Metadata;
use super::report::{Report, list};
use super::settings::{Settings, is_control_plane};
use super::{kubelet, network, ports};
use crate::metadata::address;

/// The starts of the labels and taints that a kubelet, k3s or a controller sets by itself.
const AUTOMATIC: [&str; 16] = [
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "beta.kubernetes.io/",
    "node.kubernetes.io/instance-type",
    "node.cilium.io/agent-not-ready",
    "node.kubernetes.io/network-unavailable",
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
/// The ends of the domains of the annotations that a node's own software writes.
const AUTOMATIC_ANNOTATIONS: [&str; 6] =
    ["k3s.io", "k3s.cattle.io", "kubernetes.io", "coreos.com", "network.cilium.io", "windlass.dev"];
const UNPRIVILEGED_PORTS: &str = "[plugins.\"io.containerd.cri.v1.runtime\"]\nenable_unprivileged_ports = true\nenable_unprivileged_icmp = true\n";
const POD_NETWORKS: [&str; 8] = [
    "cilium",
    "calico-node",
    "canal",
    "kube-flannel",
    "kube-ovn-cni",
    "weave-net",
    "kube-router",
    "antrea-agent",
];
const LOAD_BALANCER_LABEL: &str = "windlass.node-restriction.kubernetes.io/load-balancer";

pub(crate) fn config(inventory: &Inventory, settings: &Settings, report: &mut Report) -> Value {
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
    if settings
        .list("flannel-backend")
        .iter()
        .any(|backend| backend.starts_with("wireguard") || *backend == "ipsec")
    {
        config["podNetwork"] = "wireguard".into();
    }
    if let Some(runtime) = settings.list("default-runtime").first() {
        notes.push(format!(
            "{runtime} was the default runtime. Set `defaultRuntime` for the hosts that have it."
        ));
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

    let mut flags = kubelet::flags(inventory, settings, report);
    let own_dns = settings.list("cluster-dns");
    if settings.disables("coredns") && !own_dns.is_empty() {
        flags.push(format!("--cluster-dns={}", own_dns.join(",")));
    }
    if !flags.is_empty() {
        config["extraFlags"]["kubelet"] = json!(flags);
    }
    config
}

/// The built-in features whose counterparts the user keeps, each with the evidence.
fn kept_add_ons(inventory: &Inventory, settings: &Settings) -> Vec<(&'static str, String)> {
    let named = |words: &[&str]| {
        inventory.running(words).first().map(|workload| format!("you keep {}", workload.title()))
    };
    let flag = |is_set: bool, flag: &str| is_set.then(|| format!("k3s ran with {flag}"));
    let plugin = inventory
        .all("DaemonSet")
        .iter()
        .find(|set| POD_NETWORKS.iter().any(|name| set.name().starts_with(name)));
    let pod_network = plugin
        .map(|set| format!("you keep {}", set.title()))
        .or(flag(settings.list("flannel-backend") == ["none"], "--flannel-backend none"));

    let lacks_proxy = settings.kubeadm.is_object()
        && plugin.is_some()
        && inventory.get("DaemonSet", "kube-system", "kube-proxy").is_none();
    let proxy = flag(settings.is_set("disable-kube-proxy"), "--disable-kube-proxy")
        .or(lacks_proxy.then(|| "the old cluster has no kube-proxy".to_owned()));

    // The built-in DNS is a part of the proxy, and has no pods that another plugin's policies could select.
    let needs_pods = proxy.is_some() || pod_network.is_some();
    let dns = flag(settings.disables("coredns"), "--disable coredns")
        .or(needs_pods.then(|| "your network plugin needs DNS in pods".to_owned()));

    // Another address or other annotations could publish a private site, so no class is ever given to the built-in one.
    let has_routes = ["Ingress", "IngressClass", "GatewayClass.gateway.networking.k8s.io"]
        .iter()
        .any(|kind| !inventory.all(kind).is_empty())
        || inventory.custom().any(|(kind, _)| kind.contains(".traefik."))
        || inventory.lacks("ingresses")
        || inventory.lacks("ingressclasses");
    let ingress = has_routes
        .then(|| "each route keeps its own controller and address".to_owned())
        .or_else(|| ports::ingress_rival(inventory).map(|title| format!("{title} needs its ports")));

    let reasons = [
        ("ingress", ingress),
        ("metrics", named(&["metrics-server"])),
        ("dns", dns),
        ("proxy", proxy),
        ("pod-network", pod_network),
    ];
    reasons.into_iter().filter_map(|(feature, why)| Some((feature, why?))).collect()
}

pub(crate) fn hosts(inventory: &Inventory, report: &mut Report) -> Vec<Value> {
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
            "{} was at {}, on {}{hostname}.{}",
            node.name(),
            address(node),
            node.label("kubernetes.io/arch"),
            left_behind(node)
        ));

        let mut host = json!({"name": node.name(), "role": if is_control_plane(node) { "control-plane" } else { "worker" }});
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

/// Sentences about what a node has, and its successor does not get.
fn left_behind(node: &Value) -> String {
    let is_own = |key: &&String| {
        let domain = key.split('/').next().unwrap_or_default();
        !AUTOMATIC_ANNOTATIONS.iter().any(|end| domain.ends_with(end))
    };
    let annotations = list(node["metadata"]["annotations"].members().map(|(key, _)| key).filter(is_own));
    let external =
        node["status"]["addresses"].items().iter().filter(|address| address["type"] == "ExternalIP");
    let external = list(external.map(|address| address["address"].str()));

    let sentences = [
        (!annotations.is_empty())
            .then(|| format!(" Set its annotations again if you made them: {annotations}.")),
        (!external.is_empty()).then(|| format!(" Its external address was {external}: see `publicAddress`.")),
        (node["spec"]["unschedulable"] == true).then(|| " It was cordoned.".to_owned()),
    ];
    sentences.into_iter().flatten().collect()
}

pub(crate) fn render(config: &Value, hosts: &[Value]) -> String {
    let body = api::yaml::print(&json!({"config": config, "hosts": hosts}));
    format!("apiVersion: wladm/v1\nkind: Cluster\n{body}")
}

pub(crate) fn render_config(config: &Value) -> String {
    format!("apiVersion: wladm/v1\nkind: ClusterConfig\n{}", api::yaml::print(config))
}
