//! The part of an address change that only a control plane has: its store member, its API server and its entry in the
//! cluster record.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::timeout;
use wladm_host::cluster::claims::{self, NodeIdentity};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::config::Component;
use wladm_host::machine::{Machine, STORE_PEER_PORT};
use wladm_host::node::address::Journal;
use wladm_host::node::host::Host;
use wladm_host::node::members::{self, Store};
use wladm_host::node::{hardened, help_lacks, leaves, services};
use wladm_host::progress::Progress;
use wladm_host::setup;

/// Timeout for reading the record from the other control planes before the change. It is checked again during it.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);
/// The store's flag that lets members find each other before their URLs are updated.
const MOVED_FLAG: &str = "--moved-peer-urls";
const NO_QUORUM: &str = "the store has no quorum. If other control planes have moved too, run this command there \
    as well, with `--peer NAME=IP` for this one. If they are lost, run `wladm restore --from-local-data`";

/// The new address of another control plane.
#[derive(Clone, Debug)]
pub(super) struct MovedPeer(Machine);

impl FromStr for MovedPeer {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, address) = text.split_once('=').context("expected NAME=IP")?;
        Ok(Self(Machine { name: name.to_owned(), address: address.parse()?, control_plane: true }))
    }
}

/// Applies `--peer` to the host's copy of the record, and returns each peer URL as `OLD=NEW`.
pub(super) fn move_peers(host: &mut Host, peers: &[MovedPeer]) -> Result<Vec<String>> {
    let mut urls = Vec::new();
    for MovedPeer(new) in peers {
        ensure!(host.machine.control_plane, "--peer is for control planes: see `wladm address reconnect`");
        let old = host.cluster.control_planes.iter().find(|one| one.name == new.name);
        let old = old.filter(|one| one.name != host.machine.name);
        let old = old.with_context(|| format!("--peer: no other control plane is named {}", new.name))?;
        urls.push(moved_url(old.address, new));
        set_address(&mut host.cluster, new);
    }
    Ok(urls)
}

/// Gives the control plane with the name of `machine` its address.
pub(super) fn set_address(cluster: &mut ClusterRecord, machine: &Machine) {
    for one in cluster.control_planes.iter_mut().filter(|one| one.name == machine.name) {
        one.address = machine.address;
    }
}

/// Fails if another control plane responds and no longer lists this one.
pub(super) async fn ensure_member(host: &Host, journal: &Journal, progress: &mut Progress) -> Result<()> {
    progress.show("Checking the other control planes");
    let mut others = host.clone();
    others.cluster.control_planes.retain(|one| one.name != host.machine.name);
    // They may have no quorum without this one, also while an API server is still ready.
    match timeout(RECORD_TIMEOUT, async { ClusterRecord::fetch(&others.connect().await?).await }).await {
        Ok(Ok(cluster)) => ensure_listed(&cluster, &host.machine, journal),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

/// Finds another node that has one of the addresses that `host` gains over `before`: its serving certificate would pass
/// for the API server's. Returns that node and the address. The API is reached as `via`.
pub(super) async fn holder(via: &Host, before: &[IpAddr], host: &Host) -> Result<Option<(String, String)>> {
    let wanted = host.addresses().filter(|one| !before.contains(one)).map(|one| one.to_string()).collect();
    let find = async {
        let client = via.connect().await?;
        let (nodes, all) = (NodeIdentity::list(&client).await?, claims::list(&client, false).await?);
        let found = claims::holder(&host.machine.name, &wanted, &nodes, &all);
        Ok(found.map(|(node, address)| (node.to_owned(), address)))
    };
    timeout(RECORD_TIMEOUT, find).await.context("the API server does not respond")?
}

/// Moves the control plane, and leaves the stored record in `host`. `moved_urls` are those of [`move_peers`].
pub(super) async fn run(
    host: &mut Host,
    journal: &Journal,
    mut moved_urls: Vec<String>,
    progress: &mut Progress,
) -> Result<()> {
    progress.show("Creating certificates");
    leaves::issue_all(host, &host.keys()?)?;
    hardened::write_files(host)?;

    progress.show("Starting the store");
    let mut store = services::component(host, Component::Store);
    if host.cluster.store_members().count() > 1 && !help_lacks(&store.binary, &["--help"], MOVED_FLAG) {
        moved_urls.extend(journal.former.iter().map(|old| moved_url(*old, &host.machine)));
        store.arguments.push(format!("{MOVED_FLAG}={}", moved_urls.join(",")));
    }
    host.supervisor.start_in_background(vec![store]).await?;
    // By ID, not by name: a host that was replaced must not take its successor's place.
    let own =
        progress.until("Waiting for the store", async || members::status(host, &host.machine).await).await?;
    let id = own.header.context("the store's status has no header")?.member_id;
    let update =
        async || Store::connect(host, None).await.context(NO_QUORUM)?.set_url(id, &host.machine).await;
    progress.until("Updating the store member's URL", update).await?;

    host.supervisor.start_in_background(vec![services::component(host, Component::Apiserver)]).await?;
    let client = setup::own_api_server(host, progress).await?;
    let change = |cluster: &mut ClusterRecord| {
        ensure_listed(cluster, &host.machine, journal)?;
        set_address(cluster, &host.machine);
        Ok(())
    };
    let update = async || ClusterRecord::update(&client, change).await;
    host.cluster = progress.until("Updating the cluster's record", update).await?;
    host.save_cluster()?;
    host.supervisor.restart(services::AGENT)
}

fn moved_url(old: IpAddr, new: &Machine) -> String {
    format!("{}={}", Machine { address: old, ..new.clone() }.url(STORE_PEER_PORT), new.url(STORE_PEER_PORT))
}

fn ensure_listed(cluster: &ClusterRecord, own: &Machine, journal: &Journal) -> Result<()> {
    let is_own = |one: &Machine| one == own || one.name == own.name && journal.former.contains(&one.address);
    ensure!(cluster.control_planes.iter().any(is_own), setup::NO_LONGER_MEMBER);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(text: &str) -> Machine {
        text.parse::<MovedPeer>().unwrap().0
    }

    #[test]
    fn a_replaced_control_plane_does_not_take_its_successors_entry() {
        let journal = Journal { former: vec![[192, 0, 2, 1].into()] };
        let is_listed = |entry| {
            let cluster = ClusterRecord { control_planes: vec![machine(entry)], ..ClusterRecord::default() };
            ensure_listed(&cluster, &machine("a=192.0.2.2"), &journal).is_ok()
        };
        let entries = ["a=192.0.2.1", "a=192.0.2.2", "a=192.0.2.3", "b=192.0.2.1"];
        assert_eq!(entries.map(is_listed), [true, true, false, false]);
    }

    #[test]
    fn only_another_control_plane_is_a_peer() {
        let mut host = Host::example("/".as_ref());
        host.cluster.control_planes.push(machine("cp2=192.0.2.12"));
        let mut moved = |text| move_peers(&mut host, &[MovedPeer(machine(text))]);
        assert!(moved("cp1=192.0.2.9").is_err() && moved("cp3=192.0.2.9").is_err());
        assert_eq!(moved("cp2=192.0.2.9").unwrap(), ["https://192.0.2.12:2380=https://192.0.2.9:2380"]);
        assert_eq!(host.cluster.control_planes[1], machine("cp2=192.0.2.9"));
    }
}
