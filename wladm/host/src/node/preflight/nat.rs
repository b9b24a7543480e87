//! What NAT means for a host that joins: no pod traffic without WireGuard, and none to a worker behind another NAT.

use std::net::IpAddr;

use anyhow::Result;
use client::kubeconfig::{KubeconfigArgs, ProtocolArg};
use client::{ListOptions, Object, Target};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Node;

use super::Findings;
use crate::cluster;
use crate::machine::ETC;
use crate::network::{own, probes};
use crate::node::host::Host;
use crate::node::nat::{self, Nat, Observation, PAGE};

/// The most workers that a join tries to reach.
const MAX_PROBED_WORKERS: usize = 32;

/// Reports NAT that the cluster cannot work through. A host that takes over its Node, and so `is_known`, is only
/// warned, since it may have the only copy of a volume.
pub async fn examine(host: &Host, is_known: bool) -> Findings {
    if !host.machine.control_plane && !nat::breaks_pod_network(&host.cluster.config) {
        return Findings::default();
    }
    Nat::find(&nat::observe(host).await).map(|nat| judge(&nat, host, is_known)).unwrap_or_default()
}

fn judge(nat: &Nat, host: &Host, is_known: bool) -> Findings {
    let evidence = nat.evidence();
    let text = if host.machine.control_plane {
        format!(
            "{evidence}, but control planes and witnesses must reach each other at their own addresses: connect them \
             with a VPN, and give this host's address in it with --address. See {PAGE}"
        )
    } else {
        format!("{evidence}, which pod traffic passes only with WireGuard: {}", nat::remedy())
    };

    let loses_pod_traffic = !host.settings.witness && nat::breaks_pod_network(&host.cluster.config);
    if matches!(nat, Nat::Observed(_)) && loses_pod_traffic && !is_known {
        vec![text].into()
    } else {
        Findings { warnings: vec![text], ..Findings::default() }
    }
}

/// Warns if this worker and others are behind different NATs. Call it once the node is Ready: only then may the host
/// list Nodes, and of two hosts that join at once, the later one sees the other.
pub async fn separated_workers(host: &Host) -> Result<Option<String>> {
    if host.machine.control_plane || !host.cluster.config.has_wireguard() {
        return Ok(None);
    }
    if !nat::observe(host).await.iter().any(Observation::is_behind_nat) {
        return Ok(None);
    }

    let kubeconfig = host.path(ETC).join("proxy.conf");
    let client = KubeconfigArgs { kubeconfig, api_protocol: ProtocolArg::Rest }.client("wladm")?;
    let page = client.list(&Target::of::<Node>(), &ListOptions::default()).await?;
    let nodes = Vec::from_iter(page.items.iter().filter_map(|json| client::decode::<Node>(json).ok()));

    let probe = async |(name, address): (&str, IpAddr)| {
        let connected = probes::connect(None, (address, defaults::port::KUBELET).into()).await;
        connected.is_err().then(|| name.to_owned())
    };
    let results = join_all(private_workers(&nodes, host).take(MAX_PROBED_WORKERS).map(probe)).await;
    let names = Vec::from_iter(results.into_iter().flatten()).join(", ");
    Ok((!names.is_empty()).then(|| {
        format!(
            "this host is behind NAT, and does not reach the private address of {names}. Pods behind two different \
             NATs cannot reach each other: see {PAGE}"
        )
    }))
}

/// The other workers that are up, and have no address at which WireGuard could reach them from the internet.
fn private_workers<'a>(nodes: &'a [Node], host: &Host) -> impl Iterator<Item = (&'a str, IpAddr)> {
    let is_other_worker = |node: &&Node| {
        let mut excluded = host.cluster.control_planes.iter().chain([&host.machine]);
        excluded.all(|machine| machine.name != node.name())
    };
    nodes.iter().filter(is_other_worker).filter(|node| cluster::is_ready(node)).filter_map(|node| {
        let address = cluster::addresses(node).find_map(|text| text.parse().ok())?;
        own::is_private(address).then(|| (node.name(), address))
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_new_node_that_is_seen_behind_nat_is_stopped() {
        let (observed, suspected) = (Nat::Observed(String::new()), Nat::Suspected(String::new()));
        for (nat, control_plane, config, is_known, expected) in [
            (&observed, false, "{}", false, "problem: `podNetwork: wireguard`"),
            (&observed, false, "{}", true, "warning: `podNetwork: wireguard`"),
            (&suspected, false, "{}", false, "warning: `podNetwork: wireguard`"),
            (&observed, true, "{}", false, "problem: VPN"),
            (&observed, true, "podNetwork: wireguard", false, "warning: VPN"),
        ] {
            let mut host = Host::example(Path::new("/"));
            host.machine.control_plane = control_plane;
            host.cluster.config = serde_yaml::from_str(config).unwrap();
            judge(nat, &host, is_known).assert(expected, &format!("{nat:?} {control_plane} {config}"));
        }
    }

    #[test]
    fn a_worker_that_is_down_or_public_is_not_taken_for_one_behind_nat() {
        let node = |(name, address, ready): (&str, &str, &str)| {
            let status = json!({
                "addresses": [{"type": "InternalIP", "address": address}],
                "conditions": [{"type": "Ready", "status": ready}],
            });
            api::decode::from_value(&json!({"metadata": {"name": name}, "status": status})).unwrap()
        };
        let nodes = [
            ("cp1", "10.0.0.1", "True"),
            ("home", "192.168.1.2", "True"),
            ("down", "192.168.1.3", "Unknown"),
            ("rented", "203.0.113.8", "True"),
        ]
        .map(node);

        let host = Host::example(Path::new("/"));
        assert_eq!(Vec::from_iter(private_workers(&nodes, &host).map(|(name, _)| name)), ["home"]);
    }
}
