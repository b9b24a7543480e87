//! Cluster DNS: CoreDNS for a cluster that cannot use the built-in one, and what differs in one that does.

use std::net::IpAddr;

use anyhow::Result;
use api::json::JsonExt;
use ipnet::IpNet;
use serde_json::{Value, json};
use wladm_host::config::{BuiltIn, ClusterConfig};

use super::inventory::Inventory;
use super::settings::Settings;

const PORT: i64 = 53;

/// CoreDNS with its old Corefile and image, unless the built-in DNS or the user's own serves.
pub(crate) fn objects(
    inventory: &Inventory,
    settings: &Settings,
    config: &ClusterConfig,
) -> Result<Vec<Value>> {
    if config.has(BuiltIn::Dns) || settings.disables("coredns") {
        return Ok(Vec::new());
    }
    let old = |kind| inventory.get(kind, "kube-system", "coredns").cloned().unwrap_or_default();

    let mut objects = api::yaml::documents(include_str!("coredns.yaml"))?;
    for object in &mut objects {
        match object["kind"].as_str() {
            Some("ConfigMap") => object["data"] = files(&old("ConfigMap")["data"], &config.cluster_domain),
            Some("Service") => object["spec"]["clusterIP"] = config.dns_address().to_string().into(),
            Some("Deployment") => {
                let old = &old("Deployment")["spec"];
                object["spec"]["replicas"] = old["replicas"].as_i64().unwrap_or(1).max(1).into();
                if let Some(image) = old["template"]["spec"]["containers"][0]["image"].as_str() {
                    object["spec"]["template"]["spec"]["containers"][0]["image"] = image.into();
                }
            }
            _ => {}
        }
    }
    Ok(objects)
}

pub(crate) fn differences(inventory: &Inventory, settings: &Settings, config: &ClusterConfig) -> Vec<String> {
    let has = |name| inventory.get("ConfigMap", "kube-system", name).is_some();
    let is_built_in = config.has(BuiltIn::Dns);
    let is_users = settings.disables("coredns");
    let address = config.dns_address().to_string();
    let old_address = settings.list("cluster-dns").first().map_or(address.clone(), |old| (*old).to_owned());

    let lines = [
        (is_built_in && has("coredns-custom")).then(|| {
            "The built-in DNS reads kube-system/coredns-custom too. An event DNSConfigIgnored names any line that it lacks.".to_owned()
        }),
        (is_built_in && has("coredns")).then(|| {
            "The built-in DNS does not read kube-system/coredns. Put any changes of yours into kube-system/coredns-custom.".to_owned()
        }),
        (!is_built_in && !is_users && settings.is_k3s).then(|| {
            "CoreDNS no longer learns the nodes' names. Add those that pods use to NodeHosts in kube-system/coredns.".to_owned()
        }),
        is_users.then(|| format!("Your own DNS Service must have the address {old_address}.")),
        (!is_users && old_address != address).then(|| format!("Cluster DNS moves from {old_address} to {address}.")),
    ];
    lines.into_iter().flatten().collect()
}

/// Whether a NetworkPolicy reached DNS pods through an `ipBlock`, and has no rule that reaches the built-in DNS.
pub(crate) fn is_newly_blocked(policy: &Value, config: &ClusterConfig) -> bool {
    let has_port = |port: &Value| match port["port"].as_i64() {
        Some(first) => (first..=port["endPort"].as_i64().unwrap_or(first)).contains(&PORT),
        None => port["port"].is_null() || port["port"].str().starts_with("dns"),
    };
    let rules = policy["spec"]["egress"].items().iter();
    let rules = Vec::from_iter(
        rules.filter(|rule| rule["ports"].items().is_empty() || rule["ports"].items().iter().any(has_port)),
    );
    let peers = || rules.iter().flat_map(|rule| rule["to"].items());

    let dns_labels = json!({"k8s-app": "kube-dns", "kubernetes.io/metadata.name": "kube-system"});
    let selects =
        |selector: &Value| selector["matchLabels"].members().all(|(key, value)| dns_labels[key] == *value);
    let reaches_built_in = |peer: &Value| {
        admits(peer, config.dns_address())
            || peer["namespaceSelector"].is_object()
                && selects(&peer["namespaceSelector"])
                && selects(&peer["podSelector"])
    };
    let reaches_pods = |peer: &Value| config.pod_ranges.iter().any(|pods| admits(peer, pods.0.network()));

    config.has(BuiltIn::Dns)
        && peers().any(reaches_pods)
        && !peers().any(reaches_built_in)
        && rules.iter().all(|rule| !rule["to"].items().is_empty())
}

fn admits(peer: &Value, address: IpAddr) -> bool {
    let contains = |range: &Value| range.str().parse::<IpNet>().is_ok_and(|range| range.contains(&address));
    contains(&peer["ipBlock"]["cidr"]) && !peer["ipBlock"]["except"].items().iter().any(contains)
}

/// The files of CoreDNS's ConfigMap. k3s's `NodeHosts` has the old addresses.
fn files(old: &Value, domain: &str) -> Value {
    let mut files =
        if old["Corefile"].is_string() { old.clone() } else { json!({"Corefile": corefile(domain)}) };
    files["NodeHosts"] = "".into();
    files
}

fn corefile(domain: &str) -> String {
    format!(
        ".:53 {{
    errors
    kubernetes {domain} in-addr.arpa ip6.arpa {{
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
    }}
    hosts /etc/coredns/NodeHosts {{
        fallthrough
    }}
    import /etc/coredns/custom/*.override
    forward . /etc/resolv.conf
    prometheus :9153
    cache 30
    reload
}}
import /etc/coredns/custom/*.server
"
    )
}
