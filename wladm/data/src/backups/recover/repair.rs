//! Brings PersistentVolumes in line with the disks, as far as the nodes' records or the user's choice decide it. Nothing
//! here deletes data.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, Key, ListOptions, Object};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::json;
use sha2::{Digest, Sha256};
use wladm_host::cluster::eviction;
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};

use crate::backups::survey::{RESPONSE_TIMEOUT, Replica, Silence, Survey, Verdict};
use crate::volumes::history::History;
use crate::volumes::inventory::{node_of, uses};
use crate::volumes::journal::{Journal, Phase};
use crate::volumes::location::report::Contents;
use crate::volumes::model::{RECOVERED_FROM, REPRIEVED, UNVERIFIED, Volume};
use crate::volumes::moves::protocol::{Ends, Operation, Request, call};
use crate::volumes::moves::steps::Step;
use crate::volumes::transfer::Transfers;
use crate::volumes::{locks, objects};

/// A volume is followed in one round, and settled in the next.
const MAX_ROUNDS: usize = 2;
/// A step that takes longer goes on, and a later round finds it done.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Repairs volumes for one command, or for one round of the agent.
pub(crate) struct Repairer<'a> {
    host: &'a Host,
    client: &'a Client,
    transfers: Transfers,
    /// A command holds this host's lock for moves. The agent does not, since it may wait for a node without end.
    lock: Option<File>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Action<'a> {
    /// Points the PersistentVolume at this copy.
    Follow(Replica<'a>),
    /// Ends the verification of a volume that is in its place.
    Settle,
    /// Ends the hold of a restored volume that its node cannot report, or whose claim has been deleted since.
    Unhold,
    /// Lets a deletion that a restore has held back go on, since the data is gone.
    Release,
}

/// Repairs what needs no decision, and returns the state after that. A volume that fails is reported and skipped.
pub async fn survey(host: &Host, client: &Client, timeout: Timeout) -> Result<Survey> {
    let survey = Survey::take(host, client, RESPONSE_TIMEOUT).await?;
    if !has_work(&survey) {
        return Ok(survey);
    }

    let mut progress = Progress::new(timeout);
    let repairer = Repairer::wait(host, client, &mut progress).await?;
    repairer.run(RESPONSE_TIMEOUT, |line| progress.note(line)).await
}

pub(crate) fn has_work(survey: &Survey) -> bool {
    survey.volumes.iter().any(|volume| action(survey, volume).is_some())
}

pub(super) fn action<'a>(survey: &'a Survey, volume: &'a Volume) -> Option<Action<'a>> {
    match survey.verdict(volume) {
        _ if volume.is_being_reclaimed() => volume.awaits_verification().then_some(Action::Unhold),
        // A move that was undone after its commit has left records of that commit.
        Verdict::Proven(replica)
            if survey.deferred.contains(volume.name()) && volume.node() != Some(replica.node) =>
        {
            None
        }
        Verdict::Proven(replica) => Some(Action::Follow(replica)),
        // Settling sets the lost host's copy aside, which takes both nodes, unless that host has been removed.
        Verdict::Unknown if volume.recovered_from().is_some() => None,
        _ if volume.recovered_from().is_some_and(|lost| survey.silence(lost).is_some()) => None,
        // A node that is late may have the volume's newer data.
        _ if volume.awaits_verification() && survey.has_stragglers && !volume.is_chosen() => None,
        Verdict::InPlace if volume.is_unverified() || volume.awaits_verification() => Some(Action::Settle),
        Verdict::Unknown if volume.is_unverified() && volume.is_chosen() => Some(Action::Settle),
        Verdict::Unknown if volume.awaits_verification() => {
            let home = volume.node()?;
            let has_left = survey.history(volume).node().is_some_and(|node| node != home);
            (!has_left && survey.silence(home) != Some(&Silence::NotReady)).then_some(Action::Unhold)
        }
        Verdict::Missing if volume.is_reprieved() && survey.report(volume.node()?).is_some() => {
            Some(Action::Release)
        }
        _ => None,
    }
}

impl<'a> Repairer<'a> {
    pub(super) fn in_background(host: &'a Host, client: &'a Client) -> Self {
        Self { host, client, transfers: Transfers::new(host, client.clone(), STEP_TIMEOUT), lock: None }
    }

    pub(super) async fn wait(host: &'a Host, client: &'a Client, progress: &mut Progress) -> Result<Self> {
        let lock =
            progress.until("Comparing the volumes with the nodes' disks", async || locks::moves()).await?;
        Ok(Self { lock: Some(lock), ..Self::in_background(host, client) })
    }

    /// Does what [`survey`] does. Nodes have `timeout` for their first report.
    pub(crate) async fn run(&self, timeout: Duration, notify: impl Fn(&str)) -> Result<Survey> {
        let mut survey = Survey::take(self.host, self.client, timeout).await?;
        let mut rounds = 0..MAX_ROUNDS;
        while has_work(&survey) && rounds.next().is_some() {
            for volume in &survey.volumes {
                // An earlier round's failure is tried again, and would be printed twice.
                if let Err(error) = self.repair(&survey, volume, &notify).await
                    && rounds.is_empty()
                {
                    notify(&format!("Cannot repair {} yet: {error:#}", volume.label()));
                }
            }
            survey = Survey::take(self.host, self.client, RESPONSE_TIMEOUT).await?;
        }
        Ok(survey)
    }

    pub(super) async fn repair(&self, survey: &Survey, volume: &Volume, notify: impl Fn(&str)) -> Result<()> {
        match action(survey, volume) {
            None => Ok(()),
            Some(Action::Follow(replica)) => {
                self.point_at(volume, replica, None, &caught_up(survey, volume, replica.node)).await?;
                notify(&format!(
                    "{} is on {}, as the nodes' records of its move prove.",
                    volume.label(),
                    replica.node
                ));
                Ok(())
            }
            Some(Action::Settle) => self.settle(survey, volume, notify).await,
            Some(Action::Unhold) => volume.patch(self.client, Volume::unheld()).await.map(drop),
            Some(Action::Release) => {
                let patch = json!({
                    "metadata": {"annotations": {REPRIEVED: null}},
                    "spec": {"persistentVolumeReclaimPolicy": "Delete"},
                });
                volume.patch(self.client, patch).await.map(drop)
            }
        }
    }

    /// Makes `replica` the volume's data. `chosen` is its node if the user has decided so.
    pub(super) async fn point_at(
        &self,
        volume: &Volume,
        replica: Replica<'_>,
        chosen: Option<&str>,
        history: &History,
    ) -> Result<()> {
        self.yield_to_commands(volume, replica.node).await?;
        if chosen.is_some() {
            Journal::abandon_deferred(self.client, volume).await?;
        }

        // First, so that an agent goes on if this process dies.
        let volume =
            volume.patch(self.client, Volume::recording(Volume::unverified(chosen), history)).await?;
        self.install(&volume, replica).await?;
        if volume.node() == Some(replica.node) && !volume.is_terminating() {
            return Ok(());
        }
        self.relocate(&volume, replica.node).await
    }

    /// Replaces the PersistentVolume by one on `node`, which has the data.
    pub(super) async fn relocate(&self, volume: &Volume, node: &str) -> Result<()> {
        let directory = self.host.volume_directory();
        let new = volume.relocated(&self.node(node).await?, &directory.join(volume.name()));

        // Without the lock, this host's agent would take the journal for an abandoned one.
        let _lock = self.lock.is_none().then(locks::moves).transpose()?;
        // As a committed move without work directories, the replacement excludes other moves and survives a crash.
        let mut journal = Journal {
            id: rand::random(),
            coordinator: self.host.machine.name.clone(),
            source: volume.node().unwrap_or_default().to_owned(),
            target: node.to_owned(),
            directory,
            volumes: vec![volume.clone()],
            phase: Phase::Committed,
            backup_deadline: None,
            has_stop_lock: false,
            is_installed: false,
            is_repair: true,
            is_deferred: false,
            resource_version: None,
        };
        journal.save(self.client).await.context("another move may be running: see `wladm volume list`")?;

        let present = objects::volume(self.client, volume.name()).await?;
        let is_same = present.is_some_and(|present| present.uid() == volume.uid());
        if is_same {
            objects::replace(self.client, Some(volume), &new).await?;
        }
        journal.delete(self.client).await?;
        ensure!(is_same, "the PersistentVolume was replaced meanwhile");
        Ok(())
    }

    /// Puts a copy that is in a work directory at the volume's path.
    pub(super) async fn install(&self, volume: &Volume, replica: Replica<'_>) -> Result<()> {
        let Some(id) = replica.staged_by else { return Ok(()) };
        self.steps(volume, replica, id, None, &[Step::Install { must_exist: true }]).await
    }

    pub(super) async fn node(&self, name: &str) -> Result<Node> {
        let node = self.client.api().get(&Key::new("", name)).await?;
        node.with_context(|| format!("the cluster has no node {name}: see `wladm status`"))
    }

    /// Has the node of `replica` run steps of the move `id`.
    pub(super) async fn steps(
        &self,
        volume: &Volume,
        replica: Replica<'_>,
        id: u32,
        ends: Option<&Ends>,
        steps: &[Step],
    ) -> Result<()> {
        // A restored sized volume is a directory until its first pod starts.
        let volume = volume.clone().with_image(matches!(replica.contents, Contents::Image(_)));

        for step in steps {
            self.yield_to_commands(&volume, replica.node).await?;
            let path = self.host.volume_directory().join(volume.name());
            let request =
                Request { id, path, ends: ends.cloned(), ..Request::new(&volume, Operation::Step(*step)) };
            call::<()>(&self.transfers, replica.node, request, STEP_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Fails in the agent if a command is at work, or has decided about the volume since the survey.
    async fn yield_to_commands(&self, volume: &Volume, node: &str) -> Result<()> {
        if self.lock.is_some() {
            return Ok(());
        }
        locks::moves()?;
        ensure!(!Journal::is_moving_on(self.client, &[node]).await?, "a volume is moving on {node}");

        let present = objects::volume(self.client, volume.name()).await?;
        let is_same =
            |present: Volume| present.uid() == volume.uid() && present.is_chosen() == volume.is_chosen();
        ensure!(present.is_some_and(is_same), "it has changed meanwhile");
        Ok(())
    }

    async fn settle(&self, survey: &Survey, volume: &Volume, notify: impl Fn(&str)) -> Result<()> {
        let home = volume.node().unwrap_or_default();
        self.yield_to_commands(volume, home).await?;

        // The pods need not wait for another node to set its copy aside.
        let history = caught_up(survey, volume, home);
        let patch = if volume.awaits_verification() { Volume::unheld() } else { json!({}) };
        let volume = &volume.patch(self.client, Volume::recording(patch, &history)).await?;
        self.replace_stranded_pods(volume, notify).await?;

        // The copies that the user has decided against are fenced as in a move, so a later restore follows the choice.
        let own = survey.candidates(volume.name()).into_iter().find(|replica| replica.node == home);
        if let Some(own) = own {
            if survey.holding(home, volume.name()).is_some_and(|holding| holding.record.history != history) {
                self.steps(volume, own, 0, None, &[Step::Confirm]).await?;
            }
            for rival in survey.rivals(volume.name(), home) {
                let ends = Ends { source: rival.node.to_owned(), target: home.to_owned() };
                let id = choice_id(volume);
                self.steps(
                    volume,
                    own,
                    id,
                    Some(&ends),
                    &[Step::Prepare, Step::Install { must_exist: true }],
                )
                .await?;
                self.steps(volume, rival, id, Some(&ends), &[Step::Prepare, Step::Fence]).await?;
            }
        }
        let settled =
            json!({"metadata": {"labels": {UNVERIFIED: null}, "annotations": {RECOVERED_FROM: null}}});
        volume.patch(self.client, settled).await.map(drop)
    }

    /// Deletes the volume's pods on other nodes. They cannot start, or use a copy that the user has given up, so a
    /// disruption budget would only keep the workload down.
    async fn replace_stranded_pods(&self, volume: &Volume, notify: impl Fn(&str)) -> Result<()> {
        let Some(claim) = volume.claim() else { return Ok(()) };
        let pods = self.client.api::<Pod>();
        let mut stranded = pods.list(&claim.namespace, &ListOptions::default()).await?;
        stranded.retain(|pod| {
            uses(pod, volume)
                && node_of(pod).is_some_and(|node| volume.node() != Some(node))
                && !pod.is_terminating()
                && !eviction::is_finished(pod)
        });
        if stranded.is_empty() {
            return Ok(());
        }

        // This fails if another control plane has moved the volume to these pods since the survey.
        volume.patch(self.client, json!({})).await?;
        for pod in stranded {
            if pod.controller().is_some() {
                pods.delete(&pod.key(), pod.uid()).await?;
            } else {
                notify(&format!("The pod {} is not on the node of {claim}: create it again.", pod.key()));
            }
        }
        Ok(())
    }
}

/// The history of a volume whose data is on `node`, which knows of the moves that a restore has rolled back.
pub(super) fn caught_up(survey: &Survey, volume: &Volume, node: &str) -> History {
    let history = survey.history(volume);
    match survey.holding(node, volume.name()) {
        Some(holding) => history.caught_up_with_report(&holding.record.history),
        None => history,
    }
}

/// The same for each attempt and each control plane, so that they share one work directory.
fn choice_id(volume: &Volume) -> u32 {
    let digest = Sha256::digest(volume.uid());
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}
