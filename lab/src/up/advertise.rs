//! Records in the cluster what a lab serves on this machine, for the ingress and for tools.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Result;
use client::{Client, PatchKind, Target, WriteOptions};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::IngressClass;
use serde_json::{Value, json};

use crate::port::Port;
use crate::state::Lab;

/// Maps ports of the nodes to ports of localhost, for the console's links and the ingress's redirects.
pub(super) async fn ports(client: &Client, lab: &Lab) -> Result<()> {
    let local =
        lab.ports.iter().filter(|port| port.listen.ip().is_loopback() || port.listen.ip().is_unspecified());
    let to_nodes = local.filter(|port| port.target_address.is_none() && port.protocol.is_tcp());
    let data = to_nodes.map(|port| (port.target_port.to_string(), port.listen.port().to_string()));
    apply(client, "windlass-lab-ports", data.collect()).await?;

    let patch =
        json!({"metadata": {"annotations": {defaults::key::PUBLISHED_PORTS: for_ingress(&lab.ports)}}});
    let class = Target::of::<IngressClass>().named("windlass");
    match client.patch(&class, PatchKind::Merge, patch.to_string().into(), &WriteOptions::default()).await {
        // The ingress is disabled.
        Err(error) if error.is_not_found() => Ok(()),
        patched => Ok(patched.map(drop)?),
    }
}

/// Names the registry for tools such as Tilt (KEP-1755).
pub(super) async fn registry(client: &Client, lab: &Lab, port: u16) -> Result<()> {
    let on_gateway = SocketAddr::new(lab.gateway(), port);
    let hosting = format!("host: \"localhost:{port}\"\nhostFromClusterNetwork: \"{on_gateway}\"\n");
    apply(client, "local-registry-hosting", json!({"localRegistryHosting.v1": hosting})).await
}

/// The TCP ports, in a group for each address that they lead to.
fn for_ingress(ports: &[Port]) -> Option<String> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for port in ports.iter().filter(|port| port.protocol.is_tcp()) {
        groups.entry(port.target_address).or_default().push(format!(
            "{}:{}",
            port.listen.port(),
            port.target_port
        ));
    }
    (!groups.is_empty()).then(|| Vec::from_iter(groups.values().map(|group| group.join(","))).join(";"))
}

async fn apply(client: &Client, name: &str, data: Value) -> Result<()> {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data});
    let target = Target::of::<ConfigMap>().in_namespace("kube-public").named(name);
    let options = WriteOptions { field_manager: "wladm", force: true, ..WriteOptions::default() };
    client.patch(&target, PatchKind::Apply, object.to_string().into(), &options).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ingress_learns_the_tcp_ports_of_each_target() {
        let ports = ["9443:443/udp", "8080:80", "9080:192.0.2.200:80", "192.0.2.1:8443:443"]
            .map(|text| Port::parse(text).unwrap());
        assert_eq!(for_ingress(&ports).as_deref(), Some("8080:80,8443:443;9080:80"));
        assert_eq!(for_ingress(&ports[..1]), None);
    }
}
