//! `wladm address allow`: moves a worker's claim to a new address.
//!
//! A worker cannot do that with its own credentials: it could collect certificates for all free addresses, and later
//! pass for the hosts that get them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Result, bail, ensure};
use clap::Args;
use wladm_host::cluster::claims::{self, Claim, NodeIdentity};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster::reserved;
use wladm_host::node::host::Host;
use wladm_host::suggestion::suggest;
use wladm_host::text::comma_separated;

/// Flags of `wladm address allow`.
#[derive(Args, Debug)]
pub struct AllowArgs {
    /// The worker's name.
    node: String,
    /// The worker's new address; in a dual-stack cluster one of each family that changes.
    #[arg(value_name = "IP[,IP]", value_delimiter = ',', required = true)]
    address: Vec<IpAddr>,
    /// Allow an address that is still recorded for another worker, as when two have swapped theirs.
    #[arg(long)]
    force: bool,
}

/// Replaces the addresses in the worker's claim.
pub(super) async fn run(AllowArgs { node: name, address, force }: &AllowArgs) -> Result<()> {
    let client = Host::open_control_plane()?.connect().await?;
    let wanted: BTreeSet<_> = address.iter().map(IpAddr::to_canonical).collect();
    check(&ClusterRecord::fetch(&client).await?, name, &wanted)?;
    let (claim, node) = claims::find(&client, name).await?;
    ensure!(claim.is_some() || node.is_some(), "the cluster has no node {name}: see `wladm status`");
    let (nodes, all) = (NodeIdentity::list(&client).await?, claims::list(&client, false).await?);
    let texts = wanted.iter().map(ToString::to_string).collect();
    if let Some((other, address)) = claims::holder(name, &texts, &nodes, &all).filter(|_| !force) {
        bail!(
            "{address} belongs to the node {other}. If that has moved too, allow its new address first, or add \
             --force if the two have swapped"
        );
    }
    let mut claim = claim.unwrap_or_else(|| Claim::new(name));
    claim.addresses.retain(|own| wanted.iter().all(|new| new.is_ipv4() != own.is_ipv4()));
    claim.addresses.extend(&wanted);
    claim.unproved.retain(|address| !wanted.contains(address));
    if node.is_none() {
        // The addresses of a host without a Node are released 15 minutes after this time.
        claim.requested = jiff::Timestamp::now();
    }
    claim.save(&client, node.as_ref()).await?;
    let addresses = comma_separated(wanted);
    println!("{name} may move to {addresses}. If its old address is gone, it does so within a minute.");
    suggest!("Otherwise run there: {}", command!("wladm address change --address {}", addresses));
    Ok(())
}

fn check(cluster: &ClusterRecord, name: &str, wanted: &BTreeSet<IpAddr>) -> Result<()> {
    ensure!(
        cluster.control_planes.iter().all(|one| one.name != name),
        "{name} is a control plane: run `wladm address change` on it"
    );
    let families = cluster.config.service_ranges.iter().map(|range| range.0.addr().is_ipv4());
    ensure!(
        families.filter(|ipv4| wanted.iter().any(|one| one.is_ipv4() == *ipv4)).count() == wanted.len(),
        "give at most one address for each IP family of the cluster's ranges"
    );
    wanted.iter().try_for_each(|address| reserved::check_address(cluster, *address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_allowed_one_unreserved_address_of_each_family() {
        let cluster = Host::example("/".as_ref()).cluster;
        let allow = |name, list: &str| {
            check(&cluster, name, &list.split(',').map(|one| one.parse().unwrap()).collect())
        };
        allow("w1", "192.0.2.77").unwrap();
        for (name, list, expected) in [
            ("cp1", "192.0.2.77", "is a control plane"),
            ("w1", "192.0.2.11", "belongs to the control plane"),
            ("w1", "10.96.0.1", "range of pods or Services"),
            ("w1", "192.0.2.77,192.0.2.78", "at most one"),
            ("w1", "fd00::1", "at most one"),
        ] {
            assert!(allow(name, list).unwrap_err().to_string().contains(expected), "{list}");
        }
    }
}
