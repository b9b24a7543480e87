//! A move from start to end: chooses the target, runs the coordinator, and waits for the pods.

use std::collections::BTreeMap;
use std::fs::File;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Key, ListOptions, Object};
use k8s_openapi::api::core::v1::{Node, Pod};
use wladm_host::cluster::{self, eviction};
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::text::comma_separated;

use super::coordinator::{self, Cluster};
use super::live::Live;
use super::protocol::{Operation, Request, Usage, call};
use crate::space;
use crate::volumes::inventory::{Inventory, is_transient, pods_on, uses_any};
use crate::volumes::journal::{Journal, Phase};
use crate::volumes::model::Volume;
use crate::volumes::moves::stop;
use crate::volumes::placement::{self, Rehearsal, Trials};
use crate::volumes::workload::{controller_of, owner, still_wanted};
use crate::volumes::{locks, objects};

/// An operator that has created no pod after so long is taken not to want one.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(15);
const UNFINISHED: &str = "the move is unfinished, and the agent keeps trying. If a node is lost for good, run \
                          `wladm node remove NAME --force`";

/// This host's right to move volumes.
pub struct Mover {
    live: Live,
    _lock: File,
}

/// Whether another control plane, which is up, is responsible for the move.
pub(crate) async fn is_attended(host: &Host, client: &Client, journal: &Journal) -> Result<bool> {
    let node = client.api::<Node>().get(&Key::new("", &journal.coordinator)).await?;
    let is_control_plane = host.cluster.control_planes.iter().any(|one| one.name == journal.coordinator);
    Ok(journal.coordinator != host.machine.name
        && is_control_plane
        && node.as_ref().is_some_and(cluster::is_ready))
}

/// Checks a drain that moves no volume.
pub async fn check_evictions(
    host: &Host,
    client: &Client,
    source: &str,
    pods: &[Pod],
    timeout: Timeout,
) -> Result<()> {
    if !pods.iter().any(eviction::is_healthy) {
        return Ok(());
    }

    let acquire = async || {
        let lock = locks::moves()?;
        match Journal::load(client).await?.filter(|journal| !journal.is_backup_stop()) {
            Some(journal) => bail!("{journal}: {UNFINISHED}"),
            None => Ok(lock),
        }
    };
    let _lock = Progress::new(timeout).until("Checking for a volume move", acquire).await?;
    stop::make_way(host, client, timeout).await?;

    Rehearsal { host, client, source, timeout }.check_pods(&Inventory::read(client).await?, pods, &[]).await
}

/// Fails until the `stopped` pods of the volumes have ready replacements, as far as their controllers still want them.
/// The wait began at `started`.
pub(crate) async fn ensure_replaced(
    client: &Client,
    stopped: &[Pod],
    volumes: &[Volume],
    started: Instant,
) -> Result<()> {
    let mut by_owner: BTreeMap<_, Vec<&Pod>> = BTreeMap::new();
    for pod in stopped {
        by_owner.entry(owner(pod)).or_default().push(pod);
    }

    for (uid, old) in &by_owner {
        let namespace = old[0].namespace();
        let mut new = client.api::<Pod>().list(namespace, &ListOptions::default()).await?;
        new.retain(|pod| owner(pod) == *uid && uses_any(pod, volumes) && !eviction::is_finished(pod));
        let wanted = match controller_of(old[0]) {
            Some(controller) => objects::get(client, &controller)
                .await?
                .filter(|controller| controller["metadata"]["uid"].as_str() == *uid)
                .map_or(0, |controller| still_wanted(&controller, old)),
            None if started.elapsed() < OPERATOR_TIMEOUT => old.len(),
            None => old.len().min(new.len()),
        };

        let ready = new.iter().filter(|pod| eviction::is_healthy(pod)).count();
        ensure!(
            ready >= wanted,
            "{} has no ready replacement: see `{get}`",
            old[0].key(),
            get = command!("wlctl -n {} get pods", namespace)
        );
    }
    Ok(())
}

impl Mover {
    /// Waits for this host's other moves, and finishes or undoes an interrupted one.
    pub async fn open(host: &Host, client: &Client, timeout: Timeout) -> Result<Self> {
        let lock = match locks::moves() {
            Ok(lock) => lock,
            Err(_) => {
                Progress::new(timeout).until("Waiting for another move", async || locks::moves()).await?
            }
        };
        stop::make_way(host, client, timeout).await?;
        Self::with_lock(host, client, timeout, lock).await
    }

    /// Sets the grace period of the pods that the moves stop.
    pub fn with_grace(mut self, grace: eviction::GracePeriod) -> Self {
        self.live.grace = grace;
        self
    }

    pub(super) async fn with_lock(
        host: &Host,
        client: &Client,
        timeout: Timeout,
        lock: File,
    ) -> Result<Self> {
        let mover = Self { live: Live::new(host, client, timeout), _lock: lock };
        let Some(mut journal) = Journal::load(client).await? else { return Ok(mover) };
        let is_abandoned = !journal.is_backup_stop() && !is_attended(host, client, &journal).await?;
        ensure!(is_abandoned, "{journal}: wait for that");

        let Journal { source, target, .. } = &journal;
        mover.live.show(&format!("Ending an interrupted move from {source} to {target}")).await;
        journal.coordinator.clone_from(&host.machine.name);
        journal.save(client).await?;

        let mut ended = mover.publish(&mut journal).await;
        if ended.is_ok() {
            ended = mover.clean_up(&mut journal).await;
        }
        if let Err(error) = ended {
            // A move that is deferred holds up no other.
            ensure!(Journal::load(client).await?.is_none(), error);
            mover.live.progress.lock().await.note(&format!("Warning: {error:#}"));
        }
        Ok(mover)
    }

    /// Moves a volume and those that share a workload with it, and prints the result.
    pub async fn run(&self, inventory: &Inventory, volume: &Volume, to: Option<&str>) -> Result<()> {
        let live = &self.live;
        let volumes = inventory.group(volume);
        let names = comma_separated(volumes.iter().map(Volume::label));
        let (planned, usage) =
            self.plan(inventory, volumes, to).await.with_context(|| format!("cannot move {names}"))?;
        let Journal { id, source, target, volumes, .. } = planned.clone();
        live.usage.set(usage);
        live.progress
            .lock()
            .await
            .note(&format!("Moving {} from {source} to {target}", space::display(usage.bytes)));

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
        self.publish(&mut journal).await?;
        if journal.phase == Phase::Aborted {
            self.clean_up(&mut journal).await?;
            bail!("the move was undone, and {names} stays on {source}");
        }

        let stopped = live.stopped.take();
        let started =
            self.wait_for_pods(stopped.as_ref().map_or(&[], |stopped| &stopped.pods), &journal).await;
        let stopped = stopped.map(|stopped| stopped.since.elapsed().as_secs_f64());
        self.clean_up(&mut journal).await?;
        started.with_context(|| format!("{names} is on {target} now"))?;
        let pause =
            stopped.map(|seconds| format!(" The pods were stopped for {seconds:.1} s.")).unwrap_or_default();
        live.progress.lock().await.clear();
        println!("Moved {names} from {source} to {target}.{pause}");
        Ok(())
    }

    /// Fails, before a drain stops its first pod, if it could not move `volumes` or would strand `pods` without images.
    pub async fn check_drain(
        &self,
        inventory: &Inventory,
        source: &str,
        pods: &[Pod],
        volumes: &[Volume],
    ) -> Result<()> {
        let mut moving: Vec<Volume> = Vec::new();
        for volume in volumes {
            if moving.iter().all(|known| known.name() != volume.name()) {
                let planned = self.plan(inventory, inventory.group(volume), None).await;
                moving.extend(planned.with_context(|| format!("cannot move {}", volume.label()))?.0.volumes);
            }
        }

        let Live { client, transfers, timeout, .. } = &self.live;
        let rehearsal = Rehearsal { host: &transfers.host, client, source, timeout: *timeout };
        rehearsal.check_pods(inventory, pods, &moving).await
    }

    /// Checks the source, and finds a target, which pulls the images. Stops nothing.
    async fn plan(
        &self,
        inventory: &Inventory,
        volumes: Vec<Volume>,
        to: Option<&str>,
    ) -> Result<(Journal, Usage)> {
        let Live { client, transfers, .. } = &self.live;
        let source = volumes[0].node().context("only local volumes of the built-in classes can move")?;
        to.map(|name| inventory.node(name)).transpose()?;
        self.live.ensure_can_stop(source, &volumes).await?;

        let has_pods = !inventory.running(&volumes).is_empty();
        let mut total = Usage::default();
        for volume in &volumes {
            ensure!(!volume.is_terminating(), "the PersistentVolume {} is being deleted", volume.name());
            ensure!(
                !volume.awaits_verification(),
                "its data is not verified since the restore: see `wladm volume list`"
            );
            ensure!(
                !is_transient(client, volume).await?,
                "{} is ephemeral or terminating: stopping its pod would delete it",
                volume.label()
            );
            let request = Request::new(volume, Operation::CheckSource);
            let usage: Usage = call(transfers, source, request, self.live.limits().measure(volume)).await?;
            total.bytes = total.bytes.saturating_add(usage.bytes);
            total.apparent_bytes = total.apparent_bytes.saturating_add(usage.apparent_bytes);
            total.inodes = total.inodes.saturating_add(usage.inodes);
            total.largest_file = total.largest_file.max(if has_pods { usage.largest_file } else { 0 });
        }

        let rehearsal = Rehearsal { host: &transfers.host, client, source, timeout: self.live.timeout };
        let journal = Journal::empty(&transfers.host, source);
        let has_space = async |target: &str| {
            for volume in &volumes {
                let path = journal.directory.join(volume.name());
                let request = Request { path, ..Request::new(volume, Operation::CheckTarget(total)) };
                call::<()>(transfers, target, request, transfers.timeout).await?;
            }
            Ok(())
        };
        let search = async |trials: &Trials<'_>| {
            placement::target(client, trials, inventory, &volumes, to, has_space).await
        };
        let target = rehearsal.with_trials(search).await?;
        Ok((Journal { target, volumes, ..journal }, total))
    }

    /// Waits for the replacements of the `stopped` pods that were healthy, as far as their controllers still want them.
    async fn wait_for_pods(&self, stopped: &[Pod], journal: &Journal) -> Result<()> {
        let Journal { source, target, volumes, .. } = journal;
        let client = &self.live.client;
        let healthy = Vec::from_iter(stopped.iter().filter(|pod| eviction::is_healthy(pod)).cloned());

        let started = Instant::now();
        let check = async || {
            // A scheduler that does not know the mark may have put a replacement on the source.
            let mut stranded = pods_on(client, source, volumes).await?;
            stranded.retain(|pod| !eviction::is_finished(pod));
            eviction::evict(client, &stranded, self.live.grace).await?;

            ensure_replaced(client, &healthy, volumes, started).await
        };
        self.live.progress.lock().await.until(&format!("Starting the pods on {target}"), check).await
    }

    async fn publish(&self, journal: &mut Journal) -> Result<()> {
        let published = coordinator::publish(&self.live, journal).await;
        self.defer_if_failed(journal, published).await.context(UNFINISHED)
    }

    async fn clean_up(&self, journal: &mut Journal) -> Result<()> {
        self.live.show("Deleting the unused copy").await;
        let cleaned = coordinator::clean_up(&self.live, journal).await;
        let cleaned = self.defer_if_failed(journal, cleaned).await;

        let node = if journal.phase == Phase::Aborted { &journal.source } else { &journal.target };
        match cleaned.with_context(|| format!("the data is usable on {node}, but {UNFINISHED}"))? {
            Some(loss) => bail!(loss),
            None => Ok(()),
        }
    }

    async fn defer_if_failed<T>(&self, journal: &mut Journal, result: Result<T>) -> Result<T> {
        if result.is_err() {
            // If this fails too, the journal stays, and an agent repeats both.
            _ = coordinator::defer(&self.live, journal).await;
        }
        result
    }
}
