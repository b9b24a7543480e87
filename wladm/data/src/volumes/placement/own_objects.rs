//! Creates the objects of stand-ins and placeholders. They are in kube-system and belong to the journal, so they go
//! with it, whichever release ends it.

use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Key, Object, Target, WriteOptions};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use k8s_openapi::api::scheduling::v1::PriorityClass;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use wladm_host::cluster::NAMESPACE;

use crate::volumes::journal;

/// How long admission may take to learn of a new PriorityClass.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);
const ADMISSION_INTERVAL: Duration = Duration::from_millis(200);

/// The ConfigMap of the journal that the caller has stored.
pub(super) async fn journal(client: &Client) -> Result<ConfigMap> {
    let journal = client.api::<ConfigMap>().get(&Key::new(NAMESPACE, journal::NAME)).await?;
    journal.context("another control plane has ended the move")
}

pub(super) fn owner(journal: &ConfigMap) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "name": journal.name(), "uid": journal.uid(), "controller": true})
}

/// Creates a class whose pods preempt no others, unless it exists.
pub(super) async fn ensure_priority_class(
    client: &Client,
    name: &str,
    priority: i32,
    description: &str,
) -> Result<()> {
    let class = json!({
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
        "value": priority, "preemptionPolicy": "Never", "description": description,
    });
    match create(client, Target::of::<PriorityClass>(), &class).await {
        Err(error) if error.is_already_exists() => Ok(()),
        created => created.map(drop).with_context(|| format!("cannot create the PriorityClass {name}")),
    }
}

pub(super) async fn create_pod(client: &Client, metadata: &Value, spec: &Value) -> Result<Pod> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
    let started = Instant::now();
    loop {
        match create(client, Target::of::<Pod>().in_namespace(NAMESPACE), &pod).await {
            Err(error) if error.code() == Some(403) && started.elapsed() < ADMISSION_TIMEOUT => {
                sleep(ADMISSION_INTERVAL).await
            }
            created => return Ok(api::decode::from_value(&created?)?),
        }
    }
}

pub(super) async fn create(client: &Client, target: Target, object: &Value) -> Result<Value, client::Error> {
    client::decode(&client.create(&target, object.to_string().into(), &WriteOptions::default()).await?)
}
