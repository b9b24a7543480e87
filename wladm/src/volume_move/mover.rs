//! A move from start to end: chooses the target, runs the coordinator, and waits for the pods.

use std::fs::File;

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Key, Object};
use k8s_openapi::api::core::v1::{Node, Pod};

use super::coordinator::{self, Cluster};
use super::fit;
use super::inventory::{Inventory, is_transient, node_of, pods_on};
use super::journal::{Journal, Phase};
use super::live::Live;
use super::protocol::{Operation, Request, Usage, call};
use crate::backups::space;
use crate::backups::volumes::volume::Volume;
use crate::backups::volumes::{IDLE_TIMEOUT, Transfers};
use crate::cluster::{self, eviction};
use crate::node::Host;
use crate::progress::{Progress, Timeout};
use crate::text::comma_separated;

const LOCK: &str = "/run/windlass/volume-move.lock";
const MAX_REASONS: usize = 10;
const UNFINISHED: &str = "the move is unfinished, and the agent keeps trying. If a node is lost for good, run \
                          `wladm node remove NAME --force`";

/// This host's right to move volumes.
pub(crate) struct Mover {
    live: Live,
    _lock: File,
}

/// Fails while a command or the agent of this host moves volumes.
pub(super) fn lock() -> Result<File> {
    let file = File::create(LOCK).with_context(|| format!("cannot open {LOCK}"))?;
    file.try_lock().ok().context("this host is moving another volume: see `wladm volume list`")?;
    Ok(file)
}

/// Whether another control plane, which is up, is responsible for the move.
pub(super) async fn is_attended(host: &Host, client: &Client, journal: &Journal) -> Result<bool> {
    let node = client.api::<Node>().get(&Key::new("", &journal.coordinator)).await?;
    let is_control_plane = host.cluster.control_planes.iter().any(|one| one.name == journal.coordinator);
    Ok(journal.coordinator != host.machine.name
        && is_control_plane
        && node.as_ref().is_some_and(cluster::is_ready))
}

impl Mover {
    /// Waits for this host's other moves, and finishes or undoes an interrupted one.
    pub(crate) async fn open(host: &Host, client: &Client, timeout: Timeout) -> Result<Self> {
        let held = match lock() {
            Ok(held) => held,
            Err(_) => Progress::new(timeout).until("Waiting for another move", async || lock()).await?,
        };
        Self::with_lock(host, client, timeout, held).await
    }

    pub(super) async fn with_lock(
        host: &Host,
        client: &Client,
        timeout: Timeout,
        lock: File,
    ) -> Result<Self> {
        let transfers = Transfers::listen(host, client.clone(), IDLE_TIMEOUT).await?;
        let progress = Progress::new(timeout).into();
        let mover = Self {
            live: Live {
                client: client.clone(),
                transfers,
                progress,
                stopped: None.into(),
                is_sparse: false.into(),
            },
            _lock: lock,
        };
        if let Some(mut journal) = Journal::load(client).await? {
            let Journal { coordinator, source, target, .. } = &journal;
            ensure!(
                !is_attended(host, client, &journal).await?,
                "{coordinator} is moving a volume: wait for it"
            );
            mover.live.show(&format!("Ending an interrupted move from {source} to {target}")).await;
            journal.coordinator.clone_from(&host.machine.name);
            journal.save(client).await?;
            coordinator::publish(&mover.live, &mut journal).await.context(UNFINISHED)?;
            mover.clean_up(&journal).await?;
        }
        Ok(mover)
    }

    /// Moves a volume and those that share a pod with it, and prints the result.
    pub(crate) async fn run(&self, inventory: &Inventory, volume: &Volume, to: Option<&str>) -> Result<()> {
        let live = &self.live;
        let volumes = inventory.group(volume);
        let names = comma_separated(volumes.iter().map(Volume::label));
        let planned =
            self.plan(inventory, volumes, to).await.with_context(|| format!("cannot move {names}"))?;
        let Journal { id, source, target, volumes, .. } = planned.clone();
        let copied = coordinator::copy(live, planned).await;
        // Only the stored journal says whether a commit that failed has taken effect.
        let stored = Journal::load(&live.client).await.context(UNFINISHED)?;
        // A mark may have arrived after another control plane ended the move.
        for volume in volumes.iter().filter(|_| stored.is_none() && copied.is_err()) {
            live.mark(volume, None).await?;
        }
        let Some(mut journal) = stored.filter(|stored| stored.id == id) else {
            copied?;
            bail!("another control plane has taken the move over: see `wladm volume list`");
        };
        if let Err(error) = &copied {
            live.progress.lock().await.note(&format!("The copy failed: {error:#}"));
        }
        coordinator::publish(live, &mut journal).await.context(UNFINISHED)?;
        if journal.phase == Phase::Aborted {
            self.clean_up(&journal).await?;
            bail!("the move was undone, and {names} stays on {source}");
        }
        let started = self.wait_for_pods(inventory, &journal).await;
        let stopped = live.stopped.take().map(|since| since.elapsed().as_secs_f64());
        self.clean_up(&journal).await?;
        started.with_context(|| format!("{names} is on {target} now"))?;
        let pause =
            stopped.map(|seconds| format!(" The pods were stopped for {seconds:.1} s.")).unwrap_or_default();
        live.progress.lock().await.clear();
        println!("Moved {names} from {source} to {target}.{pause}");
        Ok(())
    }

    /// Checks the source, and finds a target. Changes nothing.
    async fn plan(&self, inventory: &Inventory, volumes: Vec<Volume>, to: Option<&str>) -> Result<Journal> {
        let Live { client, transfers, .. } = &self.live;
        let source =
            volumes[0].node().context("only local volumes of the built-in classes can move")?.to_owned();
        let candidates = match to {
            Some(name) => vec![inventory.node(name)?],
            None => fit::candidates(inventory, &volumes)?,
        };
        inventory.ensure_replaceable(client, &volumes).await?;
        inventory.ensure_can_stop_together(client, &volumes).await?;
        let has_pods = inventory.users(&volumes).next().is_some();
        let mut total = Usage::default();
        for volume in &volumes {
            ensure!(!volume.is_terminating(), "the PersistentVolume {} is being deleted", volume.name());
            ensure!(
                !is_transient(client, volume).await?,
                "{} is ephemeral or terminating: stopping its pod would delete it",
                volume.label()
            );
            let usage: Usage = call(transfers, &source, Request::new(volume, Operation::CheckSource)).await?;
            total.bytes = total.bytes.saturating_add(usage.bytes);
            total.apparent_bytes = total.apparent_bytes.saturating_add(usage.apparent_bytes);
            total.inodes = total.inodes.saturating_add(usage.inodes);
            total.largest_file = total.largest_file.max(if has_pods { usage.largest_file } else { 0 });
        }
        self.live.is_sparse.set(total.apparent_bytes / 2 > total.bytes);
        let directory = transfers.host.volume_directory();
        let mut reasons = Vec::new();
        for node in candidates {
            let target = node.name().to_owned();
            let check = async {
                fit::check(inventory, &volumes, node).context(target.clone())?;
                for volume in &volumes {
                    let path = directory.join(volume.name());
                    let request = Request { path, ..Request::new(volume, Operation::CheckTarget(total)) };
                    call::<()>(transfers, &target, request).await?;
                }
                anyhow::Ok(())
            };
            if let Err(error) = check.await {
                reasons.push(format!("\n  {error:#}"));
                continue;
            }
            let unchecked =
                if has_pods { "" } else { ". No pod uses it, so no pod's constraints were checked" };
            let size = space::display(total.bytes);
            self.live
                .progress
                .lock()
                .await
                .note(&format!("Moving {size} from {source} to {target}{unchecked}"));
            let coordinator = transfers.host.machine.name.clone();
            let id = rand::random();
            return Ok(Journal {
                id,
                coordinator,
                source,
                target,
                directory,
                volumes,
                phase: Phase::Copying,
                resource_version: None,
            });
        }
        reasons.truncate(MAX_REASONS);
        bail!("no other node fits{}", reasons.concat())
    }

    /// Waits until as many pods are ready on the target as were before the move.
    async fn wait_for_pods(&self, before: &Inventory, journal: &Journal) -> Result<()> {
        let Journal { source, target, volumes, .. } = journal;
        let client = &self.live.client;
        let wanted = before.users(volumes).filter(|pod| node_of(pod) == Some(source) && is_up(pod)).count();
        let check = async || {
            let (finished, stranded): (Vec<_>, Vec<_>) =
                pods_on(client, source, volumes).await?.into_iter().partition(eviction::is_finished);
            // A scheduler that does not know the mark may have put a replacement on the source.
            eviction::evict(client, &stranded).await?;
            let has_completed = |old: &&Pod| finished.iter().any(|pod| pod.uid() == old.uid());
            let completed = before.users(volumes).filter(has_completed).count();
            let ready = pods_on(client, target, volumes).await?.iter().filter(|pod| is_up(pod)).count();
            ensure!(ready + completed >= wanted, "{ready} of {wanted} pods are ready: see `wlctl why`");
            Ok(())
        };
        self.live.progress.lock().await.until(&format!("Starting the pods on {target}"), check).await
    }

    async fn clean_up(&self, journal: &Journal) -> Result<()> {
        self.live.show("Deleting the unused copy").await;
        let node = if journal.phase == Phase::Aborted { &journal.source } else { &journal.target };
        let cleaned = coordinator::clean_up(&self.live, journal).await;
        match cleaned.with_context(|| format!("the data is usable on {node}, but {UNFINISHED}"))? {
            Some(loss) => bail!(loss),
            None => Ok(()),
        }
    }
}

fn is_up(pod: &Pod) -> bool {
    let Some(status) = pod.status.as_ref().filter(|_| !pod.is_terminating()) else { return false };
    status.phase.as_deref() == Some("Succeeded")
        || status.conditions.iter().flatten().any(|one| one.type_ == "Ready" && one.status == "True")
}
