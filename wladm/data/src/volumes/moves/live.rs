//! The coordinator's calls to the real API server and agents, with their progress output.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use api::local_volume::Hold;
use client::{Client, Key};
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::sync::Mutex;
use wladm_host::cluster::eviction::budgets::Pace;
use wladm_host::cluster::eviction::{self, GracePeriod};
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};

use super::coordinator::Cluster;
use super::limits::Limits;
use super::meter::Meter;
use super::protocol::{self, Operation, Request, Usage};
use super::rsync::{Pass, Role};
use super::steps::Step;
use crate::space;
use crate::volumes::inventory::{Inventory, ensure_predecessors_ready, ensure_replaceable, pods_on};
use crate::volumes::journal::Journal;
use crate::volumes::model::Volume;
use crate::volumes::objects;
use crate::volumes::placement::{self, Trials};
use crate::volumes::transfer::Transfers;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// A shorter `--timeout` is meant for pods, and would give up a node that is only busy.
const MIN_NODE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Live {
    pub client: Client,
    pub transfers: Transfers,
    pub progress: Mutex<Progress>,
    pub timeout: Timeout,
    pub grace: GracePeriod,
    pub stopped: Cell<Option<Stopped>>,
    /// What the volumes of the current move occupy.
    pub(super) usage: Cell<Usage>,
}

/// The pods that a move has evicted, as they were before.
pub(super) struct Stopped {
    pub since: Instant,
    pub pods: Vec<Pod>,
}

/// The pods of `node` that use the volumes, or have yet to release them.
pub(crate) async fn pods_to_stop(client: &Client, node: &str, volumes: &[Volume]) -> Result<Vec<Pod>> {
    let mut pods = pods_on(client, node, volumes).await?;
    // An evicted pod is finished before the kubelet has released its volumes.
    pods.retain(|pod| !eviction::is_finished(pod) || pod.metadata.deletion_timestamp.is_some());
    Ok(pods)
}

impl Live {
    pub(super) fn new(host: &Host, client: &Client, timeout: Timeout) -> Self {
        let node_timeout = Duration::from_secs(timeout.timeout).max(MIN_NODE_TIMEOUT);
        Self {
            client: client.clone(),
            transfers: Transfers::new(host, client.clone(), node_timeout),
            progress: Progress::new(timeout).into(),
            timeout,
            grace: GracePeriod::OfPod,
            stopped: Cell::default(),
            usage: Cell::default(),
        }
    }

    pub(super) fn limits(&self) -> Limits {
        Limits { timeout: self.transfers.timeout, usage: self.usage.get() }
    }

    /// Waits until all pods of the volumes may be evicted at once, and would be replaced.
    pub(super) async fn ensure_can_stop(&self, source: &str, volumes: &[Volume]) -> Result<()> {
        let list = async || pods_to_stop(&self.client, source, volumes).await;
        ensure_replaceable(&self.client, &list().await?).await?;

        let check = async || ensure_predecessors_ready(&self.client, &list().await?).await;
        if check().await.is_err() {
            Progress::new(self.timeout).until("Waiting for a StatefulSet's earlier replicas", check).await?;
        }

        eviction::check(&self.client, list, Pace::Together, self.timeout).await
    }

    pub(super) async fn show(&self, text: &str) {
        self.progress.lock().await.show(text);
    }
}

impl Cluster for Live {
    async fn save(&self, journal: &mut Journal) -> Result<()> {
        journal.save(&self.client).await
    }

    async fn forget(&self, journal: &Journal) -> Result<()> {
        journal.delete(&self.client).await
    }

    async fn defer(&self, journal: &Journal) -> Result<()> {
        journal.defer(&self.client).await
    }

    async fn node(&self, name: &str) -> Result<Option<Node>> {
        Ok(self.client.api().get(&Key::new("", name)).await?)
    }

    async fn volume(&self, name: &str) -> Result<Option<Volume>> {
        objects::volume(&self.client, name).await
    }

    async fn mark(&self, volume: &Volume, target: Option<&str>) -> Result<()> {
        let patch = target.map_or_else(Volume::unheld, |target| Volume::held(Hold::Move, target));
        volume.patch(&self.client, patch).await.map(drop)
    }

    async fn replace_volume(&self, present: Option<&Volume>, new: &Volume) -> Result<()> {
        objects::replace(&self.client, present, new).await
    }

    async fn set_bound(&self, volume: &Volume) -> Result<()> {
        objects::set_bound(&self.client, volume).await
    }

    async fn stop_pods(&self, journal: &Journal) -> Result<()> {
        let Journal { source, target, volumes, .. } = journal;
        let client = &self.client;

        // The first pass may have taken hours.
        self.show(&format!("Checking {target} again")).await;
        let inventory = Inventory::read(client).await?;
        Trials::run(client, self.timeout, async |trials| {
            placement::target(client, trials, &inventory, volumes, Some(target), async |_| Ok(())).await
        })
        .await?;
        self.ensure_can_stop(source, volumes).await?;

        let list = async || pods_to_stop(client, source, volumes).await;
        let pods = list().await?;
        self.stopped.set((!pods.is_empty()).then(|| Stopped { since: Instant::now(), pods }));
        eviction::stop(client, &format!("Stopping the pods on {source}"), list, self.grace, self.timeout)
            .await
    }

    async fn step(&self, journal: &Journal, node: &str, volume: &Volume, step: Step) -> Result<()> {
        let request = Request::of_move(journal, node, volume, Operation::Step(step));
        let limit = self.limits().step(step, node == journal.source);
        let result = protocol::call(&self.transfers, node, request, limit).await;

        // The coordinator then undoes the move, which is no error.
        if let (Step::Confirm, Err(error)) = (step, &result) {
            self.progress.lock().await.note(&format!("{node} does not confirm its copy: {error:#}"));
        }
        result
    }

    async fn transfer(&self, journal: &Journal, volume: &Volume, pass: Pass) -> Result<()> {
        let usage = self.usage.get();
        let compress = volume.is_sized() || usage.apparent_bytes / 2 > usage.bytes;
        let ends =
            [(&*journal.source, Role::Sender), (&*journal.target, Role::Receiver)].map(|(node, role)| {
                (node, Request::of_move(journal, node, volume, Operation::Transfer { role, pass, compress }))
            });
        let verb = if pass == Pass::First { "Copying" } else { "Comparing" };
        let meter = Meter::default();
        let report = async {
            loop {
                self.show(&format!("{verb} {}: {} sent", volume.label(), space::display(meter.sent()))).await;
                tokio::time::sleep(PROGRESS_INTERVAL).await;
            }
        };
        tokio::select! {
            result = protocol::connect(&self.transfers, ends, self.limits().pass(pass, compress), &meter) => result,
            never = report => never,
        }
    }
}
