//! Creates stand-in pods, waits for their verdicts, and deletes them.
//!
//! They are in kube-system, where no quota, Service, budget or controller of the workload counts them. The move's
//! journal owns them, so after a killed command they go when an agent ends the move.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, Key, ListOptions, Object, Target};
use k8s_openapi::api::core::v1::{Pod, Secret};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use wladm_host::cluster::NAMESPACE;
use wladm_host::progress::Timeout;

use super::stand_in::{NAME, StandIn, Verdict};
use super::{Scheduler, own_objects};
use crate::volumes::workload::{items, text};

const LABEL: &str = "windlass.dev/stand-in";
/// Any pod may preempt a stand-in, and an autoscaler adds no node for one.
const PRIORITY: i32 = -1_000_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Trials<'a> {
    client: &'a Client,
    metadata: Value,
    timeout: Duration,
}

impl<'a> Trials<'a> {
    /// Runs `work`, and deletes what it leaves. The caller must have stored a journal.
    pub(crate) async fn run<T>(
        client: &'a Client,
        timeout: Timeout,
        work: impl AsyncFnOnce(&Self) -> Result<T>,
    ) -> Result<T> {
        let owner = own_objects::owner(&own_objects::journal(client).await?);
        let metadata = json!({"generateName": format!("{NAME}-"), "labels": {LABEL: "true"}, "ownerReferences": [owner]});
        let trials = Self { client, metadata, timeout: Duration::from_secs(timeout.timeout) };

        let description = "For the pods with which wladm tries a node before it moves a workload there.";
        own_objects::ensure_priority_class(client, NAME, PRIORITY, description).await?;
        let outcome = work(&trials).await;
        let cleared = async {
            trials.delete_all::<Pod>().await?;
            trials.delete_all::<Secret>().await
        };
        let cleared = cleared.await;
        outcome.and_then(|value| cleared.map(|()| value))
    }

    /// A pod can use only the Secrets of its own namespace. Like a kubelet, this skips one that is missing.
    async fn copy_pull_secrets(&self, namespace: &str, references: &Value) -> Result<Value> {
        let mut copies = Vec::new();
        for name in
            items(references).map(|reference| text(&reference["name"])).filter(|name| !name.is_empty())
        {
            let secret =
                self.client.api::<Secret>().get(&Key::new(namespace, name)).await?.unwrap_or_default();
            if matches!(
                secret.type_.as_deref(),
                Some("kubernetes.io/dockerconfigjson" | "kubernetes.io/dockercfg")
            ) {
                let copy = json!({"apiVersion": "v1", "kind": "Secret", "metadata": self.metadata, "type": secret.type_, "data": secret.data});
                let copy =
                    own_objects::create(self.client, Target::of::<Secret>().in_namespace(NAMESPACE), &copy)
                        .await?;
                copies.push(json!({"name": copy["metadata"]["name"]}));
            }
        }
        Ok(copies.into())
    }

    async fn delete_all<K: Object>(&self) -> Result<()> {
        let options = ListOptions { labels: LABEL.to_owned(), ..ListOptions::default() };
        for object in self.client.api::<K>().list(NAMESPACE, &options).await? {
            self.client.api::<K>().delete(&object.key(), object.uid()).await?;
        }
        Ok(())
    }
}

impl Scheduler for Trials<'_> {
    async fn place(&self, stand_in: &StandIn<'_>, excluded: &[&str]) -> Result<(Pod, Verdict)> {
        let name = &stand_in.workload.name;
        let mut spec = stand_in.spec(excluded);
        spec["imagePullSecrets"] =
            self.copy_pull_secrets(stand_in.workload.pod.namespace(), &spec["imagePullSecrets"]).await?;
        let created = own_objects::create_pod(self.client, &self.metadata, &spec)
            .await
            .with_context(|| format!("cannot create a stand-in for {name} in {NAMESPACE}"))?;

        let started = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let pod = self.client.api::<Pod>().get(&created.key()).await?.filter(|pod| !pod.is_terminating());
            let pod =
                json!(pod.with_context(|| format!("the stand-in for {name} was deleted or preempted"))?);
            if let Some(verdict) = Verdict::of(&pod) {
                return Ok((created, verdict));
            }

            if started.elapsed() > self.timeout {
                let seconds = self.timeout.as_secs();
                let node = text(&pod["spec"]["nodeName"]).to_owned();
                ensure!(
                    !node.is_empty(),
                    "no scheduler has tried to place {name} in {seconds} s: see `wladm status`"
                );
                let why = format!("the pull has not ended in {seconds} s, and --timeout allows more");
                return Ok((created, Verdict::LacksImage { node, why }));
            }
        }
    }

    async fn remove(&self, pods: &[Pod]) -> Result<()> {
        let api = self.client.api::<Pod>();
        for pod in pods {
            api.delete(&pod.key(), pod.uid()).await?;
        }

        let started = Instant::now();
        for pod in pods {
            while api.get(&pod.key()).await?.is_some() {
                ensure!(
                    started.elapsed() < self.timeout,
                    "{} is still terminating: see `wladm status`",
                    pod.key()
                );
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}
