//! Ingress controllers, load balancers, and the addresses that objects spell out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use annotations::{Annotated, Effect, class, traefik};
use api::json::JsonExt;
use cloud::annotations::FixedAddresses;
use k8s_openapi::api::core::v1::Service;
use process::terminal::{built, word};
use serde_json::Value;
use wladm_host::config::ClusterConfig;

use super::inventory::Inventory;
use super::metadata::Metadata;
use super::report::{Report, list};
use super::settings::Settings;
use super::{Old, mentions};

const POOL: &str = "svccontroller.k3s.cattle.io/lbpool";
/// The fields with a chart's values, in the order of k3s's Helm controller, each with the end of its file's name.
const VALUES: [(&str, &str); 2] = [("valuesContent", ""), ("values", "-values")];
/// The annotations for fixed addresses that only another load balancer reads.
const FOREIGN_ADDRESSES: [&str; 3] = ["lbipam.cilium.io/ips", "io.cilium/lb-ipam-ips", "purelb.io/addresses"];

/// Whether Services get the nodes' addresses, and why. If in doubt they do not, since that could publish a private one.
pub(crate) fn node_load_balancer(inventory: &Inventory, settings: &Settings) -> (bool, String) {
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
    } else if inventory.lacks("services") {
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

pub(crate) fn describe(inventory: &Inventory, config: &ClusterConfig, old: &Old, report: &mut Report) {
    let text = "k3s installed Traefik for you. Install its chart under the same name, with the same values. The chart has Traefik's CRDs. \
                The files may hold credentials, so only you can read them.";
    report.commands("Traefik", text, install_traefik(inventory, &old.kubectl));

    let text = "Each class keeps its own controller, whose Service must get an address in the same network as before. \
                All classes of the built-in ingress share one address, so never give it a private class.";
    report.section("Ingress classes", text, ingress_classes(inventory));
    let text = "These matter only if you later give the Ingresses to the built-in ingress.";
    report.section("Annotations that need their own controller", text, controller_annotations(inventory));

    let text = "A fixed address can be in only one cluster at a time, so release it in the old one first. Other addresses change: \
                update the DNS records, port forwards and firewalls that name them.";
    report.section("Addresses outside the cluster", text, outside_addresses(inventory));
    if config.node_load_balancer == Some(true) {
        let text = "The built-in load balancer treats these differently.";
        report.section("Requests for a load balancer", text, unmet_requests(inventory));
    }

    let text =
        "These objects spell out an address that may change. The plan cannot see such addresses in Secrets.";
    report.section("Addresses in objects", text, literal_addresses(inventory));
}

fn install_traefik(inventory: &Inventory, old: &str) -> Vec<String> {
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
        let Some(object) = inventory.get(&format!("{kind}.helm.cattle.io"), "kube-system", "traefik") else {
            continue;
        };
        let kind = kind.to_lowercase();
        for (field, suffix) in VALUES
            .into_iter()
            .filter(|(field, suffix)| suffix.is_empty() || !object["spec"][*field].is_null())
        {
            let file = format!("traefik-{kind}{suffix}.yaml");
            let output = format!("jsonpath={{.spec.{field}}}");
            let get = command!("{} -n kube-system get {} traefik -o {}", built(old), kind, output);

            commands.push(format!("install -m 600 /dev/null {0} && {get} > {0}", word(&file)));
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
        let class =
            ingress["spec"]["ingressClassName"].as_str().unwrap_or(ingress.annotation(class::LEGACY_NAME));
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

        let is_default = class.is_some_and(|object| class::is_default(&annotated(object)));
        line + if is_default {
            ". It is the default: install it before the Ingresses that name no class."
        } else {
            "."
        }
    };
    let mut lines = Vec::from_iter(by_class.into_iter().map(line));

    let is_guarded = |ingress: &&Value| traefik::Router::of(&annotated(ingress), false).has_middlewares;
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

fn controller_annotations(inventory: &Inventory) -> Vec<String> {
    let mut lines = Vec::new();
    for ingress in inventory.all("Ingress") {
        let metadata = annotated(ingress);
        let mut paths =
            ingress["spec"]["rules"].items().iter().flat_map(|rule| rule["http"]["paths"].items());
        let router =
            traefik::Router::of(&metadata, paths.any(|path| path["pathType"] == "ImplementationSpecific"));

        // The messages may quote values, so only the names are shown.
        let findings = annotations::review(ingress.namespace(), &metadata);
        let reviewed = findings.iter().map(|finding| match finding.effect {
            Effect::Ignored => format!("{} would be ignored", finding.key),
            _ => format!("{} would close it", finding.key),
        });
        let all = Vec::from_iter(reviewed.chain(router.notes.iter().map(ToString::to_string)));
        lines.extend((!all.is_empty()).then(|| format!("{}: {}.", ingress.title(), all.join("; "))));
    }
    lines
}

fn annotated(object: &Value) -> Annotated {
    serde_json::from_value(object["metadata"].clone()).unwrap_or_default()
}

fn typed(service: &Value) -> Service {
    api::decode::from_value(service).unwrap_or_default()
}

/// What Services ask for, and the load balancer on the nodes' addresses does not give them.
fn unmet_requests(inventory: &Inventory) -> Vec<String> {
    let mut lines = Vec::new();
    for object in inventory.all("Service").iter().filter(|service| service["spec"]["type"] == "LoadBalancer")
    {
        let service = typed(object);
        let mut problems = cloud::annotations::ignored(&service);
        if !cloud::load_balancers::is_our_class(&service) {
            problems = vec!["its loadBalancerClass needs a controller of your own".to_owned()];
        } else if !object["spec"]["loadBalancerIP"].str().is_empty() || FixedAddresses::of(&service).is_some()
        {
            problems.push("the address that it asks for must be that of a new node".to_owned());
        }
        lines.extend(problems.into_iter().map(|problem| format!("{}: {problem}.", object.title())));
    }
    lines
}

fn outside_addresses(inventory: &Inventory) -> Vec<String> {
    let mut lines = Vec::new();
    for service in inventory.all("Service") {
        let spec = &service["spec"];
        if spec["type"] == "LoadBalancer" {
            let is_fixed = !spec["loadBalancerIP"].str().is_empty()
                || FixedAddresses::of(&typed(service)).is_some()
                || FOREIGN_ADDRESSES.iter().any(|key| !service.annotation(key).is_empty());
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
    let cilium = inventory.all("CiliumLoadBalancerIPPool.cilium.io").iter();
    lines.extend(cilium.map(|pool| {
        format!(
            "{} hands out {}. Both clusters would announce these.",
            pool.title(),
            list(mentions::ranges(pool))
        )
    }));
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
        "Job",
        "Ingress",
        "NetworkPolicy",
        "EndpointSlice",
    ];
    let custom = inventory
        .custom()
        .flat_map(|(_, objects)| objects)
        .filter(|object| !object.is_bundled() && object.owner().is_none());
    let nodes = Vec::from_iter(
        inventory.all("Node").iter().filter_map(|node| crate::metadata::address(node).parse::<IpAddr>().ok()),
    );

    let describe = |range: ipnet::IpNet| match holders.get(range.addr().to_string().as_str()) {
        Some(holder) => Some(format!("{}, of {holder}", range.addr())),
        None if range.prefix_len() > 0 && nodes.iter().any(|node| range.contains(node)) => {
            Some(format!("{range}, which has old nodes"))
        }
        None => None,
    };
    let line = |object: &Value| {
        let named = Vec::from_iter(mentions::ranges(object).filter_map(describe));
        (!named.is_empty()).then(|| format!("{} names {}.", object.title(), named.join("; ")))
    };
    let objects = inventory.own(&built_in).chain(custom);
    objects.filter(|object| object.title() != "EndpointSlice default/kubernetes").filter_map(line).collect()
}
