//! Ingress controllers, load balancers, and the addresses that objects spell out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use api::json::JsonExt;
use process::terminal::{built, word};
use regex::Regex;
use serde_json::Value;

use super::inventory::{Inventory, Metadata};
use super::report::Report;
use super::settings::Settings;

const POOL: &str = "svccontroller.k3s.cattle.io/lbpool";
const VALUES: &str = "jsonpath={.spec.valuesContent}";
static IPV4_OR_IPV6: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(\d{1,3}(?:\.\d{1,3}){3}|[0-9a-f]{1,4}(?::[0-9a-f]{0,4}){2,7})(?:/\d{1,3})?")
        .expect("the pattern is valid")
});

/// Whether Services get the nodes' addresses, and why. If in doubt they do not, since that could publish a private one.
pub(super) fn node_load_balancer(inventory: &Inventory, settings: &Settings) -> (bool, String) {
    let pooled = Vec::from_iter(
        inventory
            .all("Service")
            .iter()
            .filter(|service| !service.label(POOL).is_empty())
            .map(Metadata::title),
    );
    let off = |why: String| (false, format!("The built-in load balancer is off, since {why}."));

    if !settings.is_k3s || settings.disables("servicelb") || settings.is_set("disable-cloud-controller") {
        let own = inventory.running(&["metallb", "kube-vip", "purelb"]);
        off(own.first().map_or("the old cluster has no ServiceLB".to_owned(), |workload| {
            format!("you keep {}", workload.title())
        }))
    } else if inventory.unread.iter().any(|line| line.starts_with("services:")) {
        off("the Services could not be read".to_owned())
    } else if !pooled.is_empty() {
        off(format!(
            "only some nodes may serve {}. Give each the label windlass.node-restriction.kubernetes.io/load-balancer-pool with the value of \
             its {POOL}, and then set `nodeLoadBalancer: true`",
            pooled.join(", ")
        ))
    } else {
        (
            true,
            "The built-in load balancer replaces ServiceLB, and serves on the new nodes' addresses."
                .to_owned(),
        )
    }
}

pub(super) fn describe(inventory: &Inventory, old: &str, report: &mut Report) {
    let text = "k3s installed Traefik for you. Install its chart under the same name, with the same values. The chart has Traefik's CRDs.";
    report.commands("Traefik", text, traefik(inventory, old));

    let text = "Each class keeps its own controller, whose Service must get an address in the same network as before. \
                All classes of the built-in ingress share one address, so never give it a private class.";
    report.section("Ingress classes", text, ingress_classes(inventory));

    let text = "A fixed address can be in only one cluster at a time, so release it in the old one first. Other addresses change: \
                update the DNS records, port forwards and firewalls that name them.";
    report.section("Addresses outside the cluster", text, outside_addresses(inventory));

    let text =
        "These objects spell out an address that may change. The plan cannot see such addresses in Secrets.";
    report.section("Addresses in objects", text, literal_addresses(inventory));
}

fn traefik(inventory: &Inventory, old: &str) -> Vec<String> {
    let Some(chart) = inventory
        .get("HelmChart.helm.cattle.io", "kube-system", "traefik")
        .filter(|chart| chart.is_bundled())
    else {
        return Vec::new();
    };

    // The values may have credentials, so they stay out of the plan.
    let mut commands = Vec::new();
    let mut install =
        "helm install traefik traefik --repo https://traefik.github.io/charts -n kube-system".to_owned();
    let archive = chart["spec"]["chart"].str().trim_end_matches(".tgz");
    if let Some((_, version)) = archive.rsplit_once("+up") {
        install = command!("{} --version {}", built(&install), version);
    }

    for kind in ["HelmChart", "HelmChartConfig"] {
        if inventory.get(&format!("{kind}.helm.cattle.io"), "kube-system", "traefik").is_some() {
            let kind = kind.to_lowercase();
            let file = format!("traefik-{kind}.yaml");
            let get = command!("{} -n kube-system get {} traefik -o {}", built(old), kind, VALUES);

            commands.push(format!("{get} > {}", word(&file)));
            install = command!("{} -f {}", built(&install), file);
        }
    }
    commands.push(install);
    commands
}

fn ingress_classes(inventory: &Inventory) -> Vec<String> {
    let mut by_class: BTreeMap<&str, Vec<&Value>> =
        inventory.all("IngressClass").iter().map(|class| (class.name(), Vec::new())).collect();
    for ingress in inventory.all("Ingress") {
        let class = ingress["spec"]["ingressClassName"]
            .as_str()
            .unwrap_or(ingress.annotation("kubernetes.io/ingress.class"));
        by_class.entry(class).or_default().push(ingress);
    }

    let line = |(name, ingresses): (&str, Vec<&Value>)| {
        let class = inventory.get("IngressClass", "", name);
        let mut line = match class {
            Some(class) => {
                format!("{name}, of {}, has {} Ingresses", class["spec"]["controller"].str(), ingresses.len())
            }
            None => format!("The class {name:?} has no IngressClass, and {} Ingresses", ingresses.len()),
        };
        let addresses =
            Vec::from_iter(BTreeSet::from_iter(ingresses.iter().flat_map(|ingress| published(ingress))));
        line.extend((!addresses.is_empty()).then(|| format!(" at {}", addresses.join(", "))));

        let is_default = class
            .is_some_and(|class| class.annotation("ingressclass.kubernetes.io/is-default-class") == "true");
        line + if is_default {
            ". It is the default: install it before the Ingresses that name no class."
        } else {
            "."
        }
    };
    let mut lines = Vec::from_iter(by_class.into_iter().map(line));

    let is_guarded =
        |ingress: &&Value| !ingress.annotation("traefik.ingress.kubernetes.io/router.middlewares").is_empty();
    let guarded = inventory.all("Ingress").iter().filter(is_guarded);
    lines.extend(guarded.map(|ingress| {
        format!("{} needs Traefik's middlewares, which may be its only authentication.", ingress.title())
    }));

    let is_route = |kind: &str| kind.contains(".traefik.") || kind.ends_with(".gateway.networking.k8s.io");
    let routes = Vec::from_iter(
        inventory
            .custom()
            .filter(|(kind, _)| is_route(kind))
            .map(|(kind, objects)| format!("{} {kind}", objects.len())),
    );
    lines.extend((!routes.is_empty()).then(|| {
        format!(
            "Your own controller also serves {}, with its entry points and middlewares.",
            routes.join(", ")
        )
    }));
    lines
}

fn outside_addresses(inventory: &Inventory) -> Vec<String> {
    let mut lines = Vec::new();
    for service in inventory.all("Service") {
        let spec = &service["spec"];
        if spec["type"] == "LoadBalancer" {
            let is_fixed = spec["loadBalancerIP"].is_string()
                || service["metadata"]["annotations"]
                    .members()
                    .any(|(key, _)| key.ends_with("/loadBalancerIPs"));
            let addresses = Some(published(service).join(", "))
                .filter(|text| !text.is_empty())
                .unwrap_or("no address".to_owned());
            let local = if spec["externalTrafficPolicy"] == "Local" {
                ", and sees its clients' addresses"
            } else {
                ""
            };
            lines.push(format!(
                "{} has {addresses}{}{local}.",
                service.title(),
                if is_fixed { ", which is fixed" } else { "" }
            ));
        }
        if spec["type"] == "NodePort" {
            let ports = Vec::from_iter(spec["ports"].items().iter().map(|port| port["nodePort"].to_string()))
                .join(", ");
            lines.push(format!(
                "{} has the node ports {ports}, which change unless its manifest sets them.",
                service.title()
            ));
        }
        let external = Vec::from_iter(spec["externalIPs"].items().iter().map(Value::str)).join(", ");
        lines.extend((!external.is_empty()).then(|| {
            format!("{} has the externalIPs {external}, which must reach a new node.", service.title())
        }));
    }

    for pool in inventory.all("IPAddressPool.metallb.io") {
        let ranges = Vec::from_iter(pool["spec"]["addresses"].items().iter().map(Value::str)).join(", ");
        lines.push(format!("{} hands out {ranges}. Both clusters would announce these.", pool.title()));
    }
    for advertisement in inventory.all("L2Advertisement.metallb.io") {
        let names =
            Vec::from_iter(advertisement["spec"]["interfaces"].items().iter().map(Value::str)).join(", ");
        lines
            .extend((!names.is_empty()).then(|| {
                format!("{} needs the interfaces {names} on the new hosts.", advertisement.title())
            }));
    }
    let holders = inventory.running(&["kube-vip"]).into_iter();
    lines.extend(holders.map(|workload| {
        format!(
            "{} would claim its address in both clusters. For the API, `virtualIP` can replace it.",
            workload.title()
        )
    }));
    lines
}

fn published(object: &Value) -> Vec<&str> {
    let entries = object["status"]["loadBalancer"]["ingress"].items().iter();
    entries.filter_map(|entry| entry["ip"].as_str().or(entry["hostname"].as_str())).collect()
}

fn literal_addresses(inventory: &Inventory) -> Vec<String> {
    let mut holders: BTreeMap<&str, String> = BTreeMap::new();
    let is_same = |service: &&Value| {
        matches!(
            (service.namespace(), service.name()),
            ("default", "kubernetes") | ("kube-system", "kube-dns")
        )
    };
    for service in inventory.all("Service").iter().filter(|service| !is_same(service)) {
        let addresses =
            service["spec"]["clusterIPs"].items().iter().map(Value::str).chain(published(service));
        holders.extend(addresses.map(|address| (address, service.title())));
    }
    for node in inventory.all("Node") {
        holders.extend(
            node["status"]["addresses"]
                .items()
                .iter()
                .map(|address| (address["address"].str(), node.title())),
        );
    }

    let built_in = [
        "ConfigMap",
        "Deployment",
        "StatefulSet",
        "DaemonSet",
        "CronJob",
        "Ingress",
        "NetworkPolicy",
        "EndpointSlice",
    ];
    let custom = inventory
        .custom()
        .flat_map(|(_, objects)| objects)
        .filter(|object| !object.is_bundled() && object.owner().is_none());
    let mut lines = Vec::new();
    for object in inventory
        .own(&built_in)
        .chain(custom)
        .filter(|object| object.title() != "EndpointSlice default/kubernetes")
    {
        let text = ["spec", "data", "endpoints"].map(|field| object[field].to_string()).concat()
            + &object["metadata"]["annotations"].to_string();
        let found = BTreeSet::from_iter(
            IPV4_OR_IPV6.captures_iter(&text).filter_map(|parts| Some(parts.get(1)?.as_str())),
        );
        let mut named = Vec::from_iter(
            found.into_iter().filter_map(|address| Some(format!("{address}, of {}", holders.get(address)?))),
        );
        named.extend(
            node_blocks(inventory, &text).into_iter().map(|block| format!("{block}, which has old nodes")),
        );
        lines.extend((!named.is_empty()).then(|| format!("{} names {}.", object.title(), named.join("; "))));
    }
    lines
}

/// The ranges in a text that include an old node, but not every address.
fn node_blocks<'a>(inventory: &Inventory, text: &'a str) -> BTreeSet<&'a str> {
    let blocks = IPV4_OR_IPV6.find_iter(text).map(|block| block.as_str());
    let has_node = |block: &&str| {
        let Some(range) = block.parse::<ipnet::IpNet>().ok().filter(|range| range.prefix_len() > 0) else {
            return false;
        };
        inventory
            .all("Node")
            .iter()
            .filter_map(|node| super::cluster_file::address(node).parse::<std::net::IpAddr>().ok())
            .any(|address| range.contains(&address))
    };
    blocks.filter(has_node).collect()
}
