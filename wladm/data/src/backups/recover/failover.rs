//! Gives the volumes of lost hosts to other nodes, with their data from archives. A node that has only lost its disk
//! gets its volumes back.
//!
//! Each volume goes by itself: the scheduler chooses a node, that node gets the data, the PersistentVolume follows, and
//! only then are the old pods deleted. Until the PersistentVolume follows, the lost host's copy stays the current one.
//! After that, [`repair`](super::repair) sets that copy aside if the host returns.

use std::collections::BTreeSet;
use std::io::Read;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Key, ListOptions, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use serde_json::json;
use tokio::runtime::Handle;
use wladm_host::cluster::{self, eviction};
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};

use super::repair::Repairer;
use super::restore::{Delivery, filled};
use crate::backups::survey::{RECONNECT_TIMEOUT, RESPONSE_TIMEOUT, Silence, Survey, Verdict};
use crate::backups::volume_data::Entry;
use crate::volumes::history::Kind;
use crate::volumes::inventory::{Inventory, is_transient, node_of, pods_on, uses, uses_any};
use crate::volumes::journal::Journal;
use crate::volumes::model::{UNVERIFIED, Volume};
use crate::volumes::moves::mover::{Mover, ensure_replaced};
use crate::volumes::moves::stop;
use crate::volumes::placement::{self, Rehearsal, Trials};
use crate::volumes::transfer::{IDLE_TIMEOUT, Transfers};

/// How long the pods of one volume have to take their node's capacity, before the next volume is placed regardless.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A recovery ends an outage, so it takes precedence over a backup.
const NO_WAIT: Timeout = Timeout { timeout: 0 };

/// What the user has declared lost.
pub(crate) struct Loss {
    /// Each is down or removed, or only its volumes without data are meant.
    pub nodes: Vec<String>,
    /// Whether backups also take the place of what other nodes report.
    pub overrides_disks: bool,
    /// The nodes that `--all` leaves out, because they are Ready and do not report their volumes.
    pub undecided: Vec<String>,
}

/// The volumes that lost hosts have, or had.
pub(crate) struct Stranded {
    pub groups: Vec<Group>,
    /// The volumes that no archive may fill, each with the reason.
    pub objections: Vec<(Volume, String)>,
    /// The volumes that an earlier run has recovered.
    pub recovered: Vec<Volume>,
    /// The volumes that an earlier run has recovered on their own nodes.
    pub refilled: Vec<Volume>,
}

/// Volumes that share a workload.
pub(crate) struct Group {
    pub stranded: Vec<Volume>,
    /// Those that an earlier run has recovered.
    pub recovered: Vec<Volume>,
}

/// This host's right to recover the volumes of lost hosts. Its methods block.
pub(crate) struct Failover<'a> {
    host: &'a Host,
    client: &'a Client,
    runtime: &'a Handle,
    loss: &'a Loss,
    timeout: Timeout,
    repairer: Repairer<'a>,
    pub transfers: Transfers,
    /// The recovered volumes, and the pods that used them or waited for them.
    volumes: Vec<Volume>,
    pods: Vec<Pod>,
}

impl Loss {
    /// The nodes of all local volumes, and all that are down. Waits for the restored Nodes of dead hosts to lapse.
    pub(crate) async fn of_all(host: &Host, client: &Client, timeout: Timeout) -> Result<Self> {
        let mut progress = Progress::new(timeout);
        progress.show("Waiting until each node has reported its volumes, or is down");
        let limit = (RECONNECT_TIMEOUT * 2).min(Duration::from_secs(timeout.timeout));
        let survey = Survey::take(host, client, limit).await?;

        let homes =
            survey.volumes.iter().flat_map(|volume| volume.node().into_iter().chain(volume.recovered_from()));
        let mut nodes = BTreeSet::from_iter(homes.chain(survey.reports.keys().map(String::as_str)));
        let mut undecided = Vec::new();
        for (node, why) in nodes.iter().filter_map(|node| Some((node, survey.silence(node)?))) {
            if *why != Silence::NotReady {
                progress
                    .note(&format!("Warning: {node} is left out, since its volumes are unknown ({why})."));
                let has_volume = survey.volumes.iter().any(|volume| volume.node() == Some(node));
                undecided.extend(has_volume.then(|| (*node).to_owned()));
            }
        }

        nodes.retain(|node| is_down(&survey, node) || survey.report(node).is_some());
        Ok(Self { nodes: nodes.into_iter().map(str::to_owned).collect(), overrides_disks: false, undecided })
    }

    /// Whether the volume's data is lost with one of the nodes.
    fn includes(&self, survey: &Survey, volume: &Volume) -> bool {
        let Some(home) = volume.node().filter(|home| self.nodes.iter().any(|node| node == home)) else {
            return false;
        };
        // An unfinished import has no backup, and a command of its own.
        is_down(survey, home) || survey.verdict(volume) == Verdict::Missing && !volume.is_importing()
    }

    /// Whether an earlier run has filled the volume on its own node, which still has the data.
    pub(super) fn is_refilled(&self, survey: &Survey, volume: &Volume) -> bool {
        let Some(home) = volume.node().filter(|home| self.nodes.iter().any(|node| node == home)) else {
            return false;
        };
        let is_recorded = volume.recovery_target() == Some(home) || volume.history().is_recovered_in_place();
        is_recorded && survey.report(home).is_some() && survey.verdict(volume) == Verdict::InPlace
    }

    /// Why an archive must not replace the volume's data: another disk has a copy, which may be newer.
    pub(super) fn objection(&self, survey: &Survey, volume: &Volume) -> Option<String> {
        if survey.verdict(volume) == Verdict::Changing || volume.is_terminating() {
            return Some("it is being moved or deleted: see `wladm volume list`".to_owned());
        }

        let copies = survey.ranked(volume);
        let is_resumed = volume
            .recovery_target()
            .is_some_and(|target| copies.iter().all(|entry| entry.is_given_up || entry.copy.node == target));
        if is_resumed || self.overrides_disks {
            None
        } else {
            survey.objection_to_restore(volume, &self.nodes)
        }
    }
}

impl Stranded {
    pub(crate) async fn find(host: &Host, client: &Client, loss: &Loss, timeout: Timeout) -> Result<Self> {
        // A host may have died in the middle of a move.
        if Journal::load(client).await?.is_some_and(|journal| !journal.is_backup_stop()) {
            drop(Mover::open(host, client, timeout).await?);
        }
        let survey = Survey::take(host, client, RESPONSE_TIMEOUT).await?;
        let inventory = Inventory::read(client).await?;

        let is_lost = |node: &str| loss.nodes.iter().any(|lost| lost == node) && is_down(&survey, node);
        let mut recovered = inventory.volumes.clone();
        recovered.retain(|volume| volume.recovered_from().is_some_and(is_lost));
        let mut refilled = inventory.volumes.clone();
        refilled.retain(|volume| loss.is_refilled(&survey, volume));
        let mut found = Self { groups: Vec::new(), objections: Vec::new(), recovered, refilled };

        let mut eligible = BTreeSet::new();
        for volume in inventory.volumes.iter().filter(|volume| loss.includes(&survey, volume)) {
            match loss.objection(&survey, volume) {
                _ if is_transient(client, volume).await? => {}
                Some(why) => found.objections.push((volume.clone(), why)),
                None => _ = eligible.insert(volume.name()),
            }
        }
        // A node that is up may be named by a restored PersistentVolume whose data is out of reach elsewhere.
        for volume in inventory.volumes.iter().filter(|volume| !loss.includes(&survey, volume)) {
            let is_named = volume.node().is_some_and(|home| loss.nodes.iter().any(|node| node == home));
            let is_out_of_reach = matches!(
                survey.verdict(volume),
                Verdict::Departed(_) | Verdict::Elsewhere | Verdict::GivenUp
            );
            if let Some(finding) = survey.misplaced(volume).filter(|_| is_named && is_out_of_reach) {
                found.objections.push((volume.clone(), finding.failure.to_string()));
            }
        }

        for volume in &inventory.volumes {
            if eligible.contains(volume.name()) {
                let mut stranded = inventory.group(volume);
                let workloads = inventory.workloads(&stranded);
                stranded.retain(|member| eligible.remove(member.name()));

                let mut recovered = found.recovered.clone();
                recovered.retain(|other| workloads.iter().any(|workload| uses(&workload.pod, other)));
                found.groups.push(Group { stranded, recovered });
            }
        }
        Ok(found)
    }
}

impl<'a> Failover<'a> {
    /// Waits for this host's moves.
    pub(crate) fn open(
        host: &'a Host,
        client: &'a Client,
        runtime: &'a Handle,
        loss: &'a Loss,
        timeout: Timeout,
    ) -> Result<Self> {
        let (repairer, transfers) = runtime.block_on(async {
            let repairer = Repairer::wait(host, client, &mut Progress::new(timeout)).await?;
            anyhow::Ok((repairer, Transfers::new(host, client.clone(), IDLE_TIMEOUT)))
        })?;

        let (volumes, pods) = (Vec::new(), Vec::new());
        Ok(Self { host, client, runtime, loss, timeout, repairer, transfers, volumes, pods })
    }

    /// Fills the `planned` volume with the `data` of `entry`, on the node `to` or on the scheduler's choice, and returns
    /// that node.
    pub(crate) fn recover(
        &mut self,
        planned: &Volume,
        backup: Timestamp,
        entry: &Entry,
        data: &mut dyn Read,
        to: Option<&str>,
    ) -> Result<String> {
        let runtime = self.runtime;
        runtime.block_on(self.await_scheduling())?;

        // The user may have taken long to confirm, and the archive to arrive.
        let (survey, volume) = runtime.block_on(self.look_again(planned))?;
        let lost = volume.node().unwrap_or_default();
        let was_down = is_down(&survey, lost);
        let is_in_place = !was_down && to.is_none_or(|to| to == lost);

        let mut rejections = Vec::new();
        let (target, history, delivery) = loop {
            let target = match is_in_place {
                true => lost.to_owned(),
                false => runtime.block_on(self.place(&volume, to, &rejections))?,
            };
            let history = filled(&survey, &volume, Kind::Recovery, &target, entry, backup);

            // No pod has used what another node may have from an earlier run, and overwriting only sets it aside.
            match Delivery::offer(
                &self.transfers,
                entry,
                &volume.clone().with_history(&history),
                &target,
                !is_in_place,
            ) {
                Ok(delivery) => break (target, history, delivery.context("its node has data for it now")?),
                Err(error) if is_in_place => return Err(error),
                Err(error) => rejections.push((target, format!("{error:#}"))),
            }
        };

        let mut progress = Progress::new(self.timeout);
        progress.show(&format!("Restoring {} on {target}", volume.label()));
        runtime.block_on(volume.patch(self.client, volume.recovering(&target, backup)))?;
        delivery.send(data)?;

        runtime.block_on(async {
            if was_down {
                ensure_down(self.client, lost).await.context("its own data stays in use")?;
            }
            let recorded =
                volume.patch(self.client, json!({"metadata": {"labels": {UNVERIFIED: "true"}}})).await?;
            Journal::abandon_deferred(self.client, &recorded).await?;

            if is_in_place {
                recorded.patch(self.client, Volume::recording(Volume::unheld(), &history)).await?;
                return self.await_pods_of(&recorded).await;
            }

            // Only the new PersistentVolume has the event. Until that exists, the lost host's copy is not given up.
            let recorded = recorded.with_history(&history);
            stop::make_way(self.host, self.client, NO_WAIT).await?;
            self.repairer.relocate(&recorded, &target).await?;
            self.release_pods(&recorded, lost).await
        })?;
        Ok(target)
    }

    /// Deletes the pods that the node `lost` has for a recovered volume.
    pub(crate) async fn release_pods(&mut self, volume: &Volume, lost: &str) -> Result<()> {
        self.await_pods_of(volume).await?;

        let pods = self.client.api::<Pod>();
        // No kubelet will confirm the deletion, and the user has said that nothing runs there.
        for pod in pods_on(self.client, lost, std::slice::from_ref(volume)).await? {
            let preconditions =
                Some(Preconditions { uid: Some(pod.uid().to_owned()), resource_version: None });
            let options =
                DeleteOptions { grace_period_seconds: Some(0), preconditions, ..Default::default() };
            pods.delete_with(&pod.key(), options).await?;

            if pod.controller().is_none() && !eviction::is_finished(&pod) {
                let note = format!("The pod {} has no controller: create it again.", pod.key());
                Progress::new(self.timeout).note(&note);
            }
        }
        Ok(())
    }

    /// Waits until the workloads of the recovered volumes are ready, except those that need another of the lost host's.
    /// Returns whether there were any.
    pub(crate) fn finish(self) -> Result<bool> {
        let Self { host, client, runtime, loss, timeout, repairer, transfers, volumes, mut pods, .. } = self;
        drop((repairer, transfers));

        runtime.block_on(async {
            let left = left_behind(host, client, loss).await?;
            pods.retain(|pod| pod.controller().is_some() && !uses_any(pod, &left));
            if pods.is_empty() {
                return Ok(false);
            }

            // A StatefulSet's pod that was replaced while it waited for a second volume counts once.
            pods.sort_by_key(Object::key);
            pods.dedup_by_key(|pod| pod.key());
            let started = Instant::now();
            let check = async || ensure_replaced(client, &pods, &volumes, started).await;
            Progress::new(timeout).until("Starting the pods", check).await.map(|()| true)
        })
    }

    /// Notes a recovered volume and its pods for [`Self::finish`].
    async fn await_pods_of(&mut self, volume: &Volume) -> Result<()> {
        for pod in self.pods_of(volume).await? {
            if self.pods.iter().all(|known| (known.uid(), known.key()) != (pod.uid(), pod.key())) {
                self.pods.push(pod);
            }
        }
        self.volumes.push(volume.clone());
        Ok(())
    }

    /// The disks and the volume as they are now, if an archive may still fill it.
    async fn look_again(&self, planned: &Volume) -> Result<(Survey, Volume)> {
        let survey = Survey::take(self.host, self.client, RESPONSE_TIMEOUT).await?;
        let present = survey.volume(planned.name()).filter(|volume| {
            volume.uid() == planned.uid() && volume.claim() == planned.claim() && !volume.is_being_reclaimed()
        });
        let volume = present.context("it has changed meanwhile: run the command again")?.clone();

        ensure!(self.loss.includes(&survey, &volume), "its node is back, and its own data stays in use");
        match self.loss.objection(&survey, &volume) {
            Some(why) => bail!(why),
            None => Ok((survey, volume)),
        }
    }

    /// Chooses a node for the volume and for those that must follow it. `rejections` are nodes, each with its reason.
    async fn place(
        &self,
        volume: &Volume,
        to: Option<&str>,
        rejections: &[(String, String)],
    ) -> Result<String> {
        let Self { host, client, timeout, .. } = *self;
        let lost = volume.node().unwrap_or_default();
        stop::make_way(host, client, NO_WAIT).await?;
        let inventory = Inventory::read(client).await?;
        let group = inventory.group(volume);

        let accept = async |node: &str| match rejections.iter().find(|(rejecting, _)| rejecting == node) {
            Some((_, why)) => bail!("{node}: {why}"),
            None => Ok(()),
        };
        let search = async |trials: &Trials<'_>| {
            placement::target(client, trials, &inventory, &group, to, accept).await
        };
        Rehearsal { host, client, source: lost, timeout }.with_trials(search).await
    }

    /// Lets the scheduler see the capacity that the last volume's pods need. They may rightly wait for longer, as for
    /// another replica, so the timeout is no failure.
    async fn await_scheduling(&self) -> Result<()> {
        let Some(last) = self.volumes.last() else { return Ok(()) };
        let left = left_behind(self.host, self.client, self.loss).await?;
        if !self.pods.iter().any(|pod| uses(pod, last) && pod.controller().is_some() && !uses_any(pod, &left))
        {
            return Ok(());
        }

        let started = Instant::now();
        let is_placed = |pod: &Pod| node_of(pod).is_some() && !pod.is_terminating();
        while !self.pods_of(last).await?.iter().any(is_placed) && started.elapsed() < SCHEDULING_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The unfinished pods that name the volume's claim.
    async fn pods_of(&self, volume: &Volume) -> Result<Vec<Pod>> {
        let Some(claim) = volume.claim() else { return Ok(Vec::new()) };
        let mut pods = self.client.api::<Pod>().list(&claim.namespace, &ListOptions::default()).await?;
        pods.retain(|pod| uses(pod, volume) && !eviction::is_finished(pod));
        Ok(pods)
    }
}

pub(crate) async fn ensure_down(client: &Client, name: &str) -> Result<()> {
    let node = client.api::<Node>().get(&Key::new("", name)).await?;
    ensure!(
        !node.as_ref().is_some_and(cluster::is_ready),
        "{name} is Ready, and reports no lost volume. If its host has just failed, wait a minute. To take a volume from a running host, use \
         `wladm volume move`"
    );
    Ok(())
}

fn is_down(survey: &Survey, node: &str) -> bool {
    survey.reports.get(node).is_none_or(|report| *report == Err(Silence::NotReady))
}

/// The lost volumes that are not recovered yet.
async fn left_behind(host: &Host, client: &Client, loss: &Loss) -> Result<Vec<Volume>> {
    let survey = Survey::take(host, client, RESPONSE_TIMEOUT).await?;
    Ok(survey.volumes.iter().filter(|volume| loss.includes(&survey, volume)).cloned().collect())
}
