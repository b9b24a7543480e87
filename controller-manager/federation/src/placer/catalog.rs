//! The kinds that the hub serves beyond [`KINDS`](crate::KINDS), from its discovery.

use std::collections::BTreeMap;
use std::time::Duration;

use client::discovery::{Discovery, Resource};
use client::{Client, ListOptions, Target, View};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use parking_lot::RwLock;
use process::Backoff;
use tokio::sync::Notify;
use tracing::warn;

use crate::kinds::{KINDS, Kind};

/// Each kind takes a watch on the connection that all controllers share, which has 1,000 streams.
const MAX_KINDS: usize = 256;
/// The delay between reads of discovery. It starts over after a failure or a change of CRDs, which discovery lags.
const DISCOVERY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));
/// Changes of CRDs within this time share one read of discovery.
const DISCOVERY_DELAY: Duration = Duration::from_secs(1);
/// Groups and kinds that are no templates: a cluster's own records, and autoscalers, which act on the hub.
const NEVER_PLACED: [(&str, &str); 9] = [
    ("", "Event"),
    ("events.k8s.io", "Event"),
    ("apps", "ControllerRevision"),
    ("autoscaling", "HorizontalPodAutoscaler"),
    ("coordination.k8s.io", "Lease"),
    ("storage.k8s.io", "CSIStorageCapacity"),
    ("multicluster.x-k8s.io", "ServiceImport"),
    ("federation.windlass.dev", "Placement"),
    ("federation.windlass.dev", "PlacementPolicy"),
];

/// Kinds by their display names, each in its preferred version.
pub(super) type Kinds = BTreeMap<String, &'static Kind>;

/// Holds `None` until discovery has been read.
#[derive(Default)]
pub(super) struct Catalog(RwLock<Option<Kinds>>);

impl Catalog {
    /// The kind with this display name.
    pub(super) fn get(&self, name: &str) -> Option<&'static Kind> {
        Kind::named(name).or_else(|| self.0.read().as_ref()?.get(name).copied())
    }

    /// Whether the hub no longer serves a kind, or prefers another version of it.
    pub(super) fn is_retired(&self, kind: &Kind) -> bool {
        kind.is_discovered && self.get(&kind.to_string()) != Some(kind)
    }

    /// The kinds that a policy's `kind` and `group` mean; `None` while that is unknown.
    pub(super) fn matching(&self, name: &str, group: Option<&str>) -> Option<Vec<&'static Kind>> {
        let discovered = self.0.read();
        let all = KINDS.iter().chain(discovered.as_ref()?.values());
        Some(all.copied().filter(|kind| kind.matches(name, group)).collect())
    }

    /// Keeps the catalog current until the future is dropped.
    pub(super) async fn watch(&self, client: &Client, mut on_change: impl FnMut(&Kinds)) {
        let (crds, options) = (Target::of::<CustomResourceDefinition>(), ListOptions::default());
        let outdated = Notify::new();
        let refresh = async {
            let mut reads = 0_u32;
            loop {
                reads = reads.saturating_add(1);
                match Discovery::read(client).await.map(|found| placeable(&found.resources)) {
                    Ok(kinds) => {
                        let before = self.0.write().replace(kinds.clone());
                        if before.as_ref() != Some(&kinds) {
                            on_change(&kinds);
                        }
                    }
                    Err(error) => {
                        reads = 1;
                        warn!(%error, "cannot discover the kinds of the federation's hub; retrying")
                    }
                }
                if tokio::time::timeout(DISCOVERY_BACKOFF.delay(reads), outdated.notified()).await.is_ok() {
                    reads = 0;
                }
                tokio::time::sleep(DISCOVERY_DELAY).await;
            }
        };
        let watch =
            client::list_and_watch_paged(client, &crds, &options, View::Metadata, |_| outdated.notify_one());
        tokio::join!(refresh, watch);
    }
}

fn placeable(resources: &[Resource]) -> Kinds {
    let mut kinds = Kinds::new();
    for resource in resources.iter().filter(|resource| resource.namespaced) {
        let (group, name) = (resource.api.group.as_str(), resource.api.kind.as_str());
        let can = |verb: &&str| resource.verbs.iter().any(|one| one == verb);
        if NEVER_PLACED.contains(&(group, name)) || !["list", "watch", "patch", "delete"].iter().all(can) {
            continue;
        }
        match Kind::intern(name, &resource.target()).filter(|_| kinds.len() < MAX_KINDS) {
            Some(kind) if kind.is_on_demand() => {
                kinds.entry(kind.to_string()).or_insert(kind);
            }
            Some(_) => {}
            None => warn!(group, name, "the federation's hub has too many kinds; this one cannot be placed"),
        }
    }
    kinds
}
