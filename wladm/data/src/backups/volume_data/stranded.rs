//! The pods that a backup has stopped, and that have not returned. Their volumes record them for `wladm status`, apart
//! from the backup's result: its archive is good, and another stop would not help. The record precedes the stop, since
//! the backup may die. It counts once the stop's journal is gone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};
use client::{Client, ListOptions, Object, Target};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use tracing::warn;
use wladm_host::cluster::eviction;
use wladm_host::health::Failure;
use wladm_host::node::host::Host;
use wladm_host::progress::{Progress, Timeout};
use wladm_host::terminal::excerpt;

use crate::volumes::finding::{Finding, Impact};
use crate::volumes::inventory::{uses, uses_any};
use crate::volumes::journal::Journal;
use crate::volumes::model::Volume;
use crate::volumes::objects;
use crate::volumes::workload::{controller_of, owner, still_wanted};

/// The label of a volume whose pods have not returned, and the annotation with their names and controllers.
const STRANDED: &str = "local.windlass.dev/stranded-pods";
/// The last wait of a command. A namespace's time may have ended just as its pods were starting.
const LAST_TIMEOUT: Timeout = Timeout { timeout: 30 };

/// The stops of one backup whose pods did not return in time. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Stranded(Arc<Mutex<Vec<Stop>>>);

/// Volumes of one namespace, and the ready pods that were stopped for them.
#[derive(Clone)]
struct Stop {
    volumes: Vec<Volume>,
    pods: Vec<Pod>,
}

impl Stranded {
    /// Waits up to `limit` for the replacements of `pods`. If they do not come, remembers that and fails.
    pub(super) async fn wait(
        &self,
        client: &Client,
        volumes: &[Volume],
        pods: &[Pod],
        limit: Duration,
    ) -> Result<()> {
        if pods.is_empty() {
            return Ok(());
        }

        let stop = Stop { volumes: volumes.to_vec(), pods: pods.to_vec() };
        if let Err(error) = stop.wait(client, Timeout { timeout: limit.as_secs() }).await {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).push(stop);
            return Err(error);
        }

        for volume in volumes {
            if let Err(error) = volume.patch(client, unrecorded()).await {
                warn!(claim = volume.label(), "cannot record that its pods have returned: {error:#}");
            }
        }
        Ok(())
    }

    /// A message for each stop whose pods have still not returned.
    pub(crate) async fn failures(&self, host: &Host) -> Vec<String> {
        let stops = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut timeout = LAST_TIMEOUT;

        let mut failures = Vec::new();
        for stop in stops {
            if let Err(error) = async { stop.wait(&host.connect().await?, timeout).await }.await {
                failures.push(format!("{error:#}: {}", stop.remedy()));
                // The pods of the other stops have had that time too.
                timeout = Timeout { timeout: 0 };
            }
        }
        failures
    }
}

/// Records that `pods` are about to be stopped.
pub(super) async fn announce(client: &Client, volumes: &[Volume], pods: &[Pod]) -> Result<()> {
    for volume in volumes.iter().filter(|volume| pods.iter().any(|pod| uses(pod, volume))) {
        volume.patch(client, record(volume, pods)).await?;
    }
    Ok(())
}

/// A fault for each volume whose pods have still not returned.
pub async fn findings(client: &Client, volumes: &[Volume]) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for stop in volumes.iter().filter_map(Stop::recorded) {
        if !stop.is_running(client).await?
            && let Some(cause) = stop.problem(client).await?
        {
            let failure = Failure::new("PodNotResumed", cause, stop.remedy());
            findings.push(Finding { impact: Impact::Fault, nodes: Vec::new(), failure });
        }
    }
    Ok(findings)
}

/// Removes the records of pods that have returned, so that no later outage is blamed on a backup.
pub(crate) async fn forget_returned(client: &Client) -> Result<()> {
    let options = ListOptions { labels: STRANDED.to_owned(), ..ListOptions::default() };
    for json in client.list(&Target::of::<PersistentVolume>(), &options).await?.items {
        let volume: Volume = client::decode(&json)?;
        if let Some(stop) = Stop::recorded(&volume)
            && (stop.is_running(client).await? || stop.problem(client).await?.is_some())
        {
            continue;
        }

        let mut patch = unrecorded();
        patch["metadata"]["resourceVersion"] = volume.metadata.resource_version.clone().into();
        volume.patch(client, patch).await?;
    }
    Ok(())
}

impl Stop {
    fn recorded(volume: &Volume) -> Option<Self> {
        if !volume.metadata.labels.contains(STRANDED) {
            return None;
        }

        let text = volume.metadata.annotations.get(STRANDED)?;
        let pods: Vec<Pod> = serde_json::from_str(text).ok()?;

        (!pods.is_empty() && volume.claim().is_some()).then(|| Self { volumes: vec![volume.clone()], pods })
    }

    /// Whether the backup still keeps the pods stopped, or waits for them.
    async fn is_running(&self, client: &Client) -> Result<bool> {
        let journal = Journal::load(client).await?.filter(Journal::is_backup_stop);
        let mut stopped = journal.iter().flat_map(|journal| &journal.volumes);
        Ok(stopped.any(|volume| volume.name() == self.volumes[0].name()))
    }

    async fn wait(&self, client: &Client, timeout: Timeout) -> Result<()> {
        let check = async || match self.problem(client).await? {
            Some(problem) => bail!(problem),
            None => Ok(()),
        };
        Progress::new(timeout)
            .until(&format!("Starting the pods of {}", self.volumes[0].label()), check)
            .await
    }

    /// Names a pod that has not returned, if there is one.
    async fn problem(&self, client: &Client) -> Result<Option<String>> {
        let mut present = client.api::<Pod>().list(self.pods[0].namespace(), &ListOptions::default()).await?;
        present.retain(|pod| uses_any(pod, &self.volumes));

        let mut controllers = BTreeMap::new();
        for pod in &self.pods {
            if let Some((uid, target)) = owner(pod).zip(controller_of(pod)) {
                controllers.insert(uid, objects::get(client, &target).await?.unwrap_or_default());
            }
        }

        let describe = |pod: &Pod| {
            format!(
                "the pod {} was stopped for a backup, and has no ready replacement",
                excerpt(&pod.key().to_string())
            )
        };
        Ok(missing(&self.pods, &present, &controllers).map(describe))
    }

    fn remedy(&self) -> String {
        format!("see `{}`", command!("wlctl -n {} describe pods", self.pods[0].namespace()))
    }
}

/// The patch that records those of `pods` that use the volume.
fn record(volume: &Volume, pods: &[Pod]) -> Value {
    let identity = |pod: &Pod| {
        let metadata = ObjectMeta {
            namespace: pod.metadata.namespace.clone(),
            name: pod.metadata.name.clone(),
            owner_references: pod.controller().map(|owner| vec![owner.clone()]),
            ..ObjectMeta::default()
        };
        Pod { metadata, ..Pod::default() }
    };

    let pods = Vec::from_iter(pods.iter().filter(|pod| uses(pod, volume)).map(identity));
    json!({"metadata": {"labels": {STRANDED: "true"}, "annotations": {STRANDED: json!(pods).to_string()}}})
}

/// The patch that removes a record.
fn unrecorded() -> Value {
    json!({"metadata": {"labels": {STRANDED: null}, "annotations": {STRANDED: null}}})
}

/// One of the `stopped` pods, unless all that are still wanted have ready replacements among the `present` ones.
/// `controllers` has the built-in ones by their former UIDs, and null for those that are gone.
fn missing<'a>(stopped: &'a [Pod], present: &[Pod], controllers: &BTreeMap<&str, Value>) -> Option<&'a Pod> {
    let mut by_owner: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
    for pod in stopped {
        by_owner.entry(owner(pod).unwrap_or_default()).or_default().push(pod);
    }

    let wanted = by_owner.iter().map(|(uid, pods)| match controllers.get(uid) {
        Some(controller) if controller["metadata"]["uid"] == *uid => still_wanted(controller, pods),
        Some(_) => 0,
        None => pods.len(),
    });
    // A rollout may have given the pods another controller, so only their number counts.
    let active = present.iter().filter(|pod| !pod.is_terminating() && !eviction::is_finished(pod)).count();
    let wanted = wanted.sum::<usize>().max(active.min(stopped.len()));

    let ready = Vec::from_iter(present.iter().filter(|pod| eviction::is_healthy(pod)).map(Object::name));
    stopped.iter().find(|pod| !ready.contains(&pod.name())).filter(|_| ready.len() < wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, ready: &str) -> Pod {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "db", "uid": "1", "controller": true});
        let pod = json!({
            "metadata": {"namespace": "default", "name": name, "ownerReferences": [owner]},
            "spec": {"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });
        api::decode::from_value(&pod).unwrap()
    }

    #[test]
    fn a_recorded_pod_is_missing_until_it_is_replaced_or_no_longer_wanted() {
        let mut volume = Volume::example("/volumes".as_ref());
        volume.metadata = Volume::from_json(record(&volume, &[pod("old", "True")])).unwrap().metadata;
        let stopped = Stop::recorded(&volume).unwrap().pods;

        let set = |replicas: u32| Some(json!({"metadata": {"uid": "1"}, "spec": {"replicas": replicas}}));
        for (controller, replacement, is_missing) in [
            (set(1), Some("True"), false),
            (set(1), Some("False"), true),
            (set(1), None, true),
            (set(0), None, false),
            (set(0), Some("False"), true),
            (Some(Value::Null), None, false),
            (None, None, true),
        ] {
            let controllers = BTreeMap::from_iter(controller.map(|controller| ("1", controller)));
            let present = Vec::from_iter(replacement.map(|ready| pod("new", ready)));

            let found = missing(&stopped, &present, &controllers).map(Object::name);
            assert_eq!(found, is_missing.then_some("old"), "{controllers:?} {replacement:?}");
        }
    }
}
