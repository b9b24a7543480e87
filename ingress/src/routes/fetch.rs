//! Keeps what the table refers to current, with one polling task for each referent.
//!
//! A watch of all Secrets and ConfigMaps would hold every Helm release, and a watch of each would let tenants use up the
//! connection's streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Target};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use process::Drain;
use tokio::time::sleep;

use super::objects::referenced::{Content, ReadError, Referent};
use super::state::{Shared, State};

const INTERVAL: Duration = Duration::from_secs(10);
/// One `kubectl apply` often creates an Ingress before its Secret, so a new referent that is missing is read sooner.
const EARLY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_EARLY_READS: usize = 10;
/// The most addresses of one name that are used.
const MAX_ADDRESSES: usize = 64;

#[derive(Default)]
pub(super) struct Fetchers(BTreeMap<Referent, Drain>);

impl Fetchers {
    /// Starts or stops the task of each of `referents`, as the plan needs it. What a stopped task has read is dropped.
    /// Returns whether one has started.
    pub(super) fn reconcile(
        &mut self,
        referents: &BTreeSet<Referent>,
        State { cluster, plan, .. }: &mut State,
        shared: &Arc<Shared>,
        client: &Client,
        drain: &Drain,
    ) -> bool {
        let mut has_started = false;
        for referent in referents {
            if cluster.is_fetched(referent) && plan.report.referents.contains_key(referent) {
                self.0.entry(referent.clone()).or_insert_with(|| {
                    has_started = true;
                    let task = drain.child();
                    task.spawn_until_drain("fetch", poll(referent.clone(), shared.clone(), client.clone()));
                    task
                });
            } else if let Some(task) = self.0.remove(referent) {
                task.begin();
                cluster.referenced.remove(referent);
            }
        }
        has_started
    }

    /// Whether some referent is not read yet.
    pub(super) fn are_pending(&self, state: &State) -> bool {
        state.cluster.referenced.len() < self.0.len()
    }
}

async fn poll(referent: Referent, shared: Arc<Shared>, client: Client) {
    let mut early_reads = 0..MAX_EARLY_READS;
    loop {
        let fetched = fetch(&referent, &client).await;
        let is_missing = matches!(&fetched, Ok(Err(ReadError::NotFound)));
        {
            let State { cluster, plan, .. } = &mut *shared.state.lock();
            // The task was stopped during the read.
            if !plan.report.referents.contains_key(&referent) {
                return;
            }

            let all = &mut cluster.referenced;
            let is_outage = fetched.is_err() && matches!(all.get(&referent), Some(Ok(_)));
            let new = fetched.flatten();
            if !is_outage && all.get(&referent) != Some(&new) {
                all.insert(referent.clone(), new);
                plan.invalidate_referent(&referent);
                shared.stale.notify_one();
            }
        }

        sleep(if is_missing && early_reads.next().is_some() { EARLY_INTERVAL } else { INTERVAL }).await;
    }
}

/// The outer error is a failure to read, after which the last content stays in use.
async fn fetch(referent: &Referent, client: &Client) -> Result<Result<Content, ReadError>, ReadError> {
    let (target, key) = match referent {
        Referent::Secret(key) => (Target::of::<Secret>(), key),
        Referent::ConfigMap(key) => (Target::of::<ConfigMap>(), key),
        Referent::DnsName(name) => {
            let found = tokio::net::lookup_host((&**name, 0))
                .await
                .map_err(|error| ReadError::Unresolved(error.to_string()))?;
            let sorted: BTreeSet<_> = found.map(|address| address.ip().to_canonical()).collect();
            return Ok(Ok(Content::of_addresses(sorted.into_iter().take(MAX_ADDRESSES).collect())));
        }
    };
    match client.get(&target.in_namespace(&key.namespace).named(&key.name)).await {
        Ok(json) => Ok(Content::of_object(referent, &json)),
        Err(error) if error.is_not_found() => Ok(Err(ReadError::NotFound)),
        Err(error) => Err(ReadError::Unreadable(error.to_string())),
    }
}
