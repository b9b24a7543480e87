//! Keeps the control plane and load balancers off the names and addresses that workers have certificates for. The
//! approver covers the other order, in which the reservation comes first.

use std::collections::HashMap;
use std::net::IpAddr;

use anyhow::{Result, bail};
use client::Client;
use wladm_host::cluster::claims::{self, Claim, NodeIdentity};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::{NAMESPACE, reserved};

use super::Record;

/// Fails if the change from `before` to `after` reserves a name or address for which a worker has a serving certificate.
pub async fn check_reservable(client: &Client, before: &ClusterRecord, after: &ClusterRecord) -> Result<()> {
    let (claims, nodes) = (claims::list(client, false).await?, NodeIdentity::list(client).await?);
    check(before, after, &effective_claims(before, claims, &nodes), &super::list(client, before).await?)
}

/// The claims in force. A worker of 0.2.0, or a readmitted one, claims no address until it renews its serving
/// certificate, so those that it reports stand in.
fn effective_claims(cluster: &ClusterRecord, mut claims: Vec<Claim>, nodes: &[NodeIdentity]) -> Vec<Claim> {
    let mut unclaimed: HashMap<_, _> = nodes.iter().map(|node| (node.metadata.name.clone(), node)).collect();
    claims.retain(|claim| !claim.has_ended(unclaimed.get(&claim.node).copied()));
    let claimed = claims.iter().filter(|claim| !claim.addresses.is_empty()).map(|claim| &claim.node);
    for name in claimed.chain(cluster.control_planes.iter().map(|one| &one.name)) {
        unclaimed.remove(name);
    }
    for (name, node) in unclaimed {
        let mut claim = Claim::new(&name);
        claim.addresses = node.addresses().filter_map(|address| address.parse().ok()).collect();
        claims.push(claim);
    }
    claims
}

fn check(before: &ClusterRecord, after: &ClusterRecord, claims: &[Claim], records: &[Record]) -> Result<()> {
    let is_taken = |address: IpAddr| {
        reserved::check_address(after, address).is_err() && reserved::check_address(before, address).is_ok()
    };
    for Claim { node, addresses, .. } in claims {
        let is_name_taken = reserved::check_node_name(after, node).is_err()
            && reserved::check_node_name(before, node).is_ok();
        let address = addresses.iter().find(|address| is_taken(**address)).map(ToString::to_string);
        if let Some(taken) = address.or_else(|| is_name_taken.then(|| node.clone())) {
            bail!(
                "the worker {node} has a serving certificate for {taken}: choose another, or run `{remove}` on a control plane and, unless that host is reset, `wladm certs rotate-ca`",
                remove = command!("wladm node remove {}", node)
            );
        }
    }
    for Record { node, unproved, .. } in records {
        if let Some(entry) = unproved.iter().find(|entry| is_taken(entry.value)) {
            bail!(
                "the worker {node} got a serving certificate for {} without proof of that address, and could \
                 impersonate its next owner until {:.0}: choose another, or finish `wladm certs rotate-ca`. If that \
                 worker's key is destroyed, run `{delete}` instead",
                entry.value,
                entry.expires,
                delete = command!("wlctl -n {} delete configmap {}", NAMESPACE, super::key(node).name)
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use wladm_host::machine::Machine;
    use wladm_host::node::host::Host;

    use super::*;

    #[test]
    fn a_reported_address_counts_only_for_a_worker_that_claims_none() {
        let nodes = ["cp1", "claimed", "readmitted"].map(|name| {
            let status = serde_json::json!({"addresses": [{"address": "192.0.2.99"}]});
            serde_json::from_value(serde_json::json!({"metadata": {"name": name}, "status": status})).unwrap()
        });
        let mut claims = vec![Claim::new("claimed"), Claim::new("readmitted")];
        claims[0].addresses.insert([192, 0, 2, 21].into());
        let mut claims = effective_claims(&Host::example("/".as_ref()).cluster, claims, &nodes);
        claims.retain(|claim| claim.addresses.contains(&IpAddr::from([192, 0, 2, 99])));
        assert_eq!(Vec::from_iter(claims.iter().map(|claim| &claim.node)), ["readmitted"]);
    }

    #[test]
    fn what_a_worker_has_a_certificate_for_is_not_reserved_afterwards() {
        let before = Host::example("/".as_ref()).cluster;
        let mut claims = [Claim::new("w1.example.com")];
        claims[0].addresses.insert([192, 0, 2, 21].into());
        let unproved = vec![crate::certs::issued::approved([192, 0, 2, 22].into(), &before).unwrap()];
        let records = [Record { node: "gone".to_owned(), unproved, ..Record::default() }];
        for (last, remedy) in [(21, Some("node remove w1")), (22, Some("rotate-ca")), (23, None)] {
            let (address, mut changes) = (IpAddr::from([192, 0, 2, last]), [(); 4].map(|()| before.clone()));
            changes[0].control_planes.push(Machine { address, ..before.control_planes[0].clone() });
            changes[1].config.virtual_ip = Some([192, 0, 2, last].into());
            changes[2].config.extra_sans.push(address.to_string());
            changes[3].config.load_balancer_range = Some(format!("{address}-{address}"));
            for after in &changes {
                let result = check(&before, after, &claims, &records);
                match remedy {
                    Some(remedy) => assert!(result.unwrap_err().to_string().contains(remedy)),
                    None => result.unwrap(),
                }
                // An overlap that exists already blocks no other change.
                check(after, after, &claims, &records).unwrap();
            }
        }
        let mut after = before.clone();
        after.config.extra_sans.push("w1.example.com".to_owned());
        check(&before, &after, &claims, &[]).unwrap_err();
    }
}
