//! Runs stand-in pods before a move or a drain has begun.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use client::{Client, Object};
use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use wladm_host::cluster::eviction;
use wladm_host::cluster::eviction::budgets::{self, Pace};
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};

use super::{Goal, Group, Trials};
use crate::volumes::inventory::{Inventory, uses_any};
use crate::volumes::journal::Journal;
use crate::volumes::model::Volume;
use crate::volumes::workload::{Workload, owner};

const MAX_PARALLEL_TRIALS: usize = 8;
/// No volume ties a replacement to its stand-in's node, so the scheduler's next choices need the images too. The bound
/// keeps a large cluster from pulling every image on every node.
const SPARE_NODES: usize = 2;

/// The checks of workloads that are to leave `source`. The caller holds this host's lock for moves.
pub(crate) struct Rehearsal<'a> {
    pub host: &'a Host,
    pub client: &'a Client,
    pub source: &'a str,
    pub timeout: Timeout,
}

impl Rehearsal<'_> {
    /// Checks the images and budgets of those `pods` that use no `moving` volume, and warns of any that fits nowhere.
    pub(crate) async fn check_pods(
        &self,
        inventory: &Inventory,
        pods: &[Pod],
        moving: &[Volume],
    ) -> Result<()> {
        let Self { client, source, timeout, .. } = *self;

        // One pod speaks for the replicas of its controller, unless it has volumes of its own.
        let mut replicas: BTreeMap<_, Vec<&Pod>> = BTreeMap::new();
        for pod in pods.iter().filter(|pod| eviction::is_healthy(pod) && !uses_any(pod, moving)) {
            let own = uses_any(pod, &inventory.volumes).then(|| pod.name());
            replicas.entry((owner(pod), own)).or_default().push(pod);
        }
        let choices = self.with_trials(async |trials| {
            let searches = replicas.values().map(|alike| async move {
                let group = Group {
                    source,
                    workloads: vec![Workload::of_pod(alike[0])],
                    volumes: &[],
                    leaving: pods,
                };
                group.search(trials, inventory, Goal::Best(alike.len() + SPARE_NODES), async |_| Ok(())).await
            });
            stream::iter(searches).buffered(MAX_PARALLEL_TRIALS).try_collect::<Vec<_>>().await
        });

        let mut waiting = Vec::new();
        for (choice, alike) in choices.await?.iter().zip(replicas.values()) {
            let key = alike[0].key();
            // Nothing would keep the replacement off a node that lacks the image.
            ensure!(
                choice.missing_images.is_empty(),
                "the pod {key} might not start again{}",
                choice.reasons()
            );
            if choice.nodes.is_empty() {
                let warning = format!("Warning: no other node can run the pod {key} now{}", choice.reasons());
                Progress::new(timeout).note(&warning);
                waiting.extend(alike.iter().copied().cloned());
            }
        }
        budgets::wait(client, async || Ok(waiting.clone()), Pace::Together, timeout).await
    }

    /// Records a move of nothing meanwhile. If this command dies, an agent of any release ends that, and so removes the
    /// stand-in pods.
    pub(crate) async fn with_trials<T>(&self, work: impl AsyncFnOnce(&Trials<'_>) -> Result<T>) -> Result<T> {
        let Self { client, timeout, .. } = *self;
        let mut progress = Progress::new(timeout);
        progress.show("Asking the scheduler, and pulling images");
        let mut journal = Journal::empty(self.host, self.source);
        journal.save(client).await?;

        let outcome = Trials::run(client, timeout, async |trials| work(trials).await).await;
        let deleted = journal.delete(client).await;
        outcome.and_then(|value| deleted.map(|()| value))
    }
}
