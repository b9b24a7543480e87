//! The changes of a restore, in an order that allows a kill or a reboot between any two.

use anyhow::{Result, ensure};
use client::{Client, Key, ListOptions, Object};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use wladm_host::cluster::record::{self, ClusterRecord};
use wladm_host::cluster::{self, shared_keys};
use wladm_host::config::Component;
use wladm_host::machine::{Machine, PKI};
use wladm_host::node::data_directory::{DataDirectory, aside_name};
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::node::{hardened, leaves, services};
use wladm_host::orders::order::{self, Order};
use wladm_host::progress::Progress;
use wladm_host::setup;
use wladm_host::store::history::{LocalHistory, exchange};

use super::journal::{Journal, Stage};
use crate::backups::archive::Archive;
use crate::backups::recover::restored;
use crate::backups::store_binary::StoreBinary;

/// The bump of a snapshot whose revision is ahead of the clock.
const FALLBACK_BUMP: i64 = 1_000_000_000;

/// A restore that has passed its checks.
pub(super) struct RestorePlan {
    /// The host state after the restore.
    pub host: Host,
    pub archive: Archive,
    pub binary: StoreBinary,
    /// The revision of the archive's snapshot.
    pub revision: i64,
    pub journal: Journal,
}

impl RestorePlan {
    /// Runs the steps that the journal does not list as done.
    pub(super) async fn execute(&mut self, progress: &mut Progress) -> Result<()> {
        if self.journal.stage != Stage::Loaded {
            self.replace_data(progress).await?;
        }
        let host = &mut self.host;
        setup::start_runtime(host, progress)?;
        progress.show("Starting the store and the API server");
        host.supervisor.start(&[services::component(host, Component::Store)])?;
        progress.until("Recording the restore in the store", async || exchange::publish(host).await).await?;
        restored::start_api_server(host, progress).await?;
        let client = setup::own_api_server(host, progress).await?;
        ensure_own_name(&client, host, &self.journal.former).await?;
        let heartbeat = heartbeat(&client, host).await?;
        progress
            .until("Releasing the old leaders' Leases", async || release(&client, self.revision).await)
            .await?;
        host.cluster =
            progress.until("Updating the cluster's record", async || adopt(&client, host).await).await?;
        host.save_cluster()?;
        // The stored configuration may be newer than the copy in the manifest.
        if host.cluster.config != self.archive.manifest.cluster.config {
            leaves::issue_all(host, &host.keys()?)?;
            setup::start_runtime(host, progress)?;
        }

        // The archive may be older than this host's Node, and a kubelet registers only when it starts.
        if client.api::<Node>().get(&Key::new("", &host.machine.name)).await?.is_none() {
            host.supervisor.retain(|name| name != Component::Kubelet.name())?;
        }
        setup::finish(host, progress).await?;

        // The restored Node may be Ready before its kubelet has reported.
        let has_reported = async || {
            ensure!(
                self::heartbeat(&client, host).await? != heartbeat,
                "the kubelet has not renewed its Lease"
            );
            Ok(())
        };
        progress.until("Waiting for the kubelet", has_reported).await?;
        wladm_host::node::address::Journal::close(host)?;
        Journal::close(host)
    }

    async fn replace_data(&mut self, progress: &mut Progress) -> Result<()> {
        let Self { host, journal, archive, .. } = self;
        let data = DataDirectory::of(host);
        journal.record_stage(journal.stage, host)?;
        // Uninstalled, not only stopped: a reboot must not start it on half of the data.
        progress.show("Stopping the control plane");
        let stopped =
            [Component::Store, Component::Apiserver, Component::Scheduler, Component::ControllerManager];
        host.supervisor
            .retain(|name| name != services::AGENT && stopped.iter().all(|one| one.name() != name))?;
        host.save()?;

        // The old data and keys are the proof that this host was a member.
        if journal.stage == Stage::Started {
            let mut local = LocalHistory::of(host);
            let now = Timestamp::now();
            local.begin_restore(host, &journal.former, now);
            if local.lineage.fresh_start == Some(now) {
                local.lineage.ancestors = archive.ancestry().continued(archive.manifest.created, now);
            }
            local.save(host)?;
        }

        // After `Emptied` there can only be what an interrupted load has left.
        let name = if journal.stage == Stage::Started { journal.aside.clone() } else { aside_name() };
        progress.until("Setting the old data aside", async || data.set_aside(&name)).await?;
        if journal.stage == Stage::Started {
            let aside = data.path.join(&name);
            if let Some(keys) = host.keys().ok().filter(|_| aside.exists()) {
                // The old Secrets cannot be read without them.
                keys.write(&aside.join("pki"))?;
            }
            journal.record_stage(Stage::Emptied, host)?;
        }

        Fence::close(host)?;
        progress.show("Loading the archive");
        let keys = &self.archive.manifest.keys;
        keys.write(&host.path(PKI))?;
        leaves::issue_all(host, keys)?;
        hardened::write_files(host)?;
        self.binary.restore(host, &self.archive, bump(self.revision, Timestamp::now()))?;
        journal.record_stage(Stage::Loaded, host)
    }
}

/// Computes the bump that lifts a revision to the microseconds since 1970. No store takes a million writes a second, so
/// that is above all that clients have seen, also after earlier restores, which a fixed amount is not.
fn bump(revision: i64, now: Timestamp) -> i64 {
    Some(now.as_microsecond() - revision).filter(|bump| *bump > 0).unwrap_or(FALLBACK_BUMP)
}

/// Makes `host` the only control plane in the stored record. The others' Nodes are deleted first, while the record
/// still names them.
async fn adopt(client: &Client, host: &Host) -> Result<ClusterRecord> {
    // A lab of the first release has neither the record nor the shared keys.
    host.cluster.publish(client).await?;
    shared_keys::publish(client, &host.keys()?).await?;
    let stored = ClusterRecord::fetch(client).await?;
    cluster::apply_builtins(client, &stored.config).await?;
    let nodes = client.api::<Node>();
    for lost in stored.control_planes.iter().filter(|one| one.name != host.machine.name) {
        if let Some(node) = nodes.get(&Key::new("", &lost.name)).await? {
            nodes.delete(&node.key(), node.uid()).await?;
        }
        // The pod garbage collector would leave them Running, and so unreplaced, for 40 s.
        let on_node =
            ListOptions { fields: format!("spec.nodeName={}", lost.name), ..ListOptions::default() };
        for pod in client.api::<Pod>().list("", &on_node).await? {
            let preconditions = Some(Preconditions { uid: pod.metadata.uid.clone(), resource_version: None });
            let at_once =
                DeleteOptions { grace_period_seconds: Some(0), preconditions, ..Default::default() };
            match client.api::<Pod>().delete_with(&pod.key(), at_once).await {
                // A webhook that ran on a lost node must not fail the restore.
                Err(error) if !error.is_conflict() => {
                    eprintln!("Warning: cannot delete the pods of {}: {error}", lost.name);
                    break;
                }
                _ => {}
            }
        }
    }
    let alone = |cluster: &mut ClusterRecord| {
        cluster.control_planes = vec![host.machine.clone()];
        cluster.witnesses.clear();
        Ok(())
    };
    ClusterRecord::update(client, alone).await
}

/// Fails if the host would take over the Node, and so the pods, of a worker elsewhere.
async fn ensure_own_name(client: &Client, host: &Host, former: &[Machine]) -> Result<()> {
    let Machine { name, address, .. } = &host.machine;
    let Some(node) = client.api::<Node>().get(&Key::new("", name)).await? else { return Ok(()) };
    ensure!(
        former.iter().any(|one| one.name == *name)
            || cluster::addresses(&node).any(|one| one == address.to_string()),
        "{name} is the name of a worker at another address: undo this restore with `wladm reset`, which keeps \
         the archive, and restore with another --name"
    );
    Ok(())
}

/// Releases the leader-election Leases that nobody has renewed since `revision`, so that no component waits for them to
/// expire. Withdraws the order of a rollout that was running at the time of the archive.
async fn release(client: &Client, revision: i64) -> Result<()> {
    if Order::find(&record::read_secret(client, record::NAME).await?, Timestamp::now())?.is_some() {
        order::publish(client, None).await?;
    }

    let leases = client.api::<Lease>();
    for name in ["kube-scheduler", "kube-controller-manager", wladm_host::operation::LEASE] {
        let Some(mut lease) = leases.get(&Key::new(cluster::NAMESPACE, name)).await? else { continue };
        if lease.metadata.resource_version.as_deref().unwrap_or_default().parse::<i64>()? <= revision {
            lease.spec.get_or_insert_default().holder_identity = None;
            leases.update(&lease).await?;
        }
    }
    Ok(())
}

/// Returns the resourceVersion of the node's Lease.
async fn heartbeat(client: &Client, host: &Host) -> Result<Option<String>> {
    let lease = client.api::<Lease>().get(&Key::new("kube-node-lease", &host.machine.name)).await?;
    Ok(lease.and_then(|lease| lease.metadata.resource_version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_restore_lands_above_all_that_came_before() {
        let at = |second: i64| Timestamp::from_second(1_800_000_000 + second).unwrap();
        let restored = |revision: i64, second| revision + bump(revision, at(second));
        let first = restored(5_000, 0);
        // A minute at 100,000 writes a second; then the same archive again, or one made meanwhile.
        let seen = first + 6_000_000;
        assert!(first > 5_000 + FALLBACK_BUMP);
        assert!(restored(5_000, 60) > seen && restored(first + 10, 60) > seen);
        // With a clock that is behind.
        assert!(restored(first + 10, -60) > seen);
        // JSON tools keep such numbers exact.
        assert!(restored(seen, 60) < 1 << 53);
    }
}
