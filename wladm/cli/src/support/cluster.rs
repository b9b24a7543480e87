//! The API's part of a support bundle. Only listed fields are copied: annotations, commands, environment variables
//! and the output of containers may hold secrets.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ListOptions, Target};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolumeClaim, Pod, Secret, Service};
use serde_json::Value;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use wladm_host::node::host::Host;
use wladm_host::progress::Progress;

use super::bundle::Bundle;

const PAGE_SIZE: i64 = 200;
/// After this much JSON of one kind, no further page is read.
const MAX_KIND_BYTES: usize = 128 << 20;
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most objects of one kind that are read.
const MAX_OBJECTS: usize = 50_000;

const METADATA: &str = "metadata.name metadata.namespace metadata.creationTimestamp metadata.deletionTimestamp \
    metadata.finalizers metadata.labels metadata.ownerReferences";
const POD: &str = "spec.nodeName spec.hostNetwork spec.containers.name spec.containers.image spec.containers.resources \
    status.phase status.reason status.podIPs status.conditions";
const CONTAINER_STATUS: &str = "name ready restartCount state.running state.waiting.reason state.terminated.reason \
    state.terminated.exitCode lastState.terminated.reason lastState.terminated.exitCode";
const EVENT: &str = "involvedObject type reason message count lastTimestamp source";
/// The reasons of Events whose message quotes a command or its output.
const QUOTING_REASONS: [&str; 5] = [
    "FailedToRetrieveImageCredentials",
    "Unhealthy",
    "ProbeWarning",
    "FailedPostStartHook",
    "FailedPreStopHook",
];

/// Adds the objects that the host may read, after giving the values of the cluster's Secrets to the redactor.
pub(super) async fn collect(host: &Host, bundle: &mut Bundle, progress: &mut Progress) -> Result<()> {
    const STEP: &str = "Reading the cluster's state";
    let Some(client) = bundle.or_missing("cluster/", progress.step(STEP, host.connect()).await) else {
        return Ok(());
    };
    let own = |field| {
        if host.machine.control_plane { String::new() } else { format!("{field}={}", host.machine.name) }
    };
    let mut kinds =
        vec![(Target::of::<Node>(), own("metadata.name")), (Target::of::<Pod>(), own("spec.nodeName"))];
    if host.machine.control_plane {
        let secrets = Target::of::<Secret>();
        let learn = for_each(&client, &secrets, String::new(), |json| {
            bundle.redactor.add_secret(&client::decode(json)?);
            Ok(())
        });
        let learned = progress.step(STEP, learn).await;
        bundle.or_missing("the values of Secrets, to redact them", learned);
        let scrape = async {
            let body = client.rest().call(http::Request::get("/metrics").body(Default::default())?).await?;
            Ok(String::from_utf8_lossy(&body).into_owned())
        };
        bundle.add("cluster/apiserver-metrics.txt", progress.step(STEP, scrape).await)?;
        let more = [
            Target::of::<Event>(),
            Target::of::<Service>(),
            Target::of::<Lease>(),
            Target::of::<PersistentVolumeClaim>(),
            Target::of::<Deployment>(),
            Target::of::<DaemonSet>(),
            Target::of::<StatefulSet>(),
        ];
        kinds.extend(more.map(|target| (target, String::new())));
    }
    for (target, selector) in kinds {
        let (file, mut lines) = (format!("cluster/{}.jsonl", target.resource), String::new());
        let list = for_each(&client, &target, selector, |json| {
            lines += &format!("{}\n", reduce(&target.resource, serde_json::from_slice(json)?));
            Ok(())
        });
        let listed = progress.step(STEP, list).await;
        // Without a quorum every list would time out.
        if listed.as_ref().is_err_and(|error| error.is::<Elapsed>()) {
            bundle.or_missing(&format!("{file} and the remaining kinds"), listed);
            break;
        }
        bundle.or_missing(&file, listed);
        bundle.add(&file, Ok(lines))?;
    }
    Ok(())
}

async fn for_each(
    client: &Client,
    target: &Target,
    fields: String,
    mut visit: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let (mut options, mut count) = (ListOptions { fields, limit: PAGE_SIZE, ..ListOptions::default() }, 0);
    let mut bytes = 0;
    loop {
        anyhow::ensure!(bytes <= MAX_KIND_BYTES, "only the first {} MiB were read", bytes >> 20);
        let page = timeout(PAGE_TIMEOUT, client.list(target, &options))
            .await
            .context("the API server does not respond")??;
        bytes += page.items.iter().map(|json| json.len()).sum::<usize>();
        page.items.iter().try_for_each(|json| visit(json))?;
        if page.continue_token.is_empty() {
            return Ok(());
        }
        count += page.items.len();
        ensure!(count < MAX_OBJECTS, "only the first {MAX_OBJECTS} objects were read");
        options.continue_token = page.continue_token;
    }
}

/// Reduces an object to the fields that go into a bundle.
fn reduce(resource: &str, mut object: Value) -> Value {
    let own = match resource {
        "pods" => POD,
        "events" => EVENT,
        "nodes" | "services" | "leases" | "persistentvolumeclaims" => "spec status",
        _ => "spec.replicas status",
    };
    let mut paths: Vec<_> = METADATA.split(' ').chain(own.split(' ')).map(str::to_owned).collect();
    for list in ["containerStatuses", "initContainerStatuses"] {
        paths.extend(CONTAINER_STATUS.split(' ').map(|field| format!("status.{list}.{field}")));
    }
    if QUOTING_REASONS.iter().any(|reason| object["reason"] == *reason) {
        paths.retain(|path| path != "message");
    }
    retain(&mut object, &Vec::from_iter(paths.iter().map(String::as_str)));
    object
}

/// Keeps the fields at the dotted `paths`, which pass through lists.
fn retain(value: &mut Value, paths: &[&str]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| retain(item, paths)),
        Value::Object(fields) => fields.retain(|name, value| {
            if paths.contains(&name.as_str()) {
                return true;
            }
            let below: Vec<_> =
                paths.iter().filter_map(|path| path.strip_prefix(name.as_str())?.strip_prefix('.')).collect();
            retain(value, &below);
            !below.is_empty()
        }),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_users_and_containers_write_freely_is_left_out() {
        let pod = json!({
            "metadata": {"name": "p", "annotations": {"a": "x"}},
            "spec": {"containers": [{"image": "i", "args": ["x"], "env": [{"name": "A", "value": "x"}]}]},
            "status": {"containerStatuses": [{"state": {"terminated": {"exitCode": 1, "message": "x"}}}]},
        });
        let expected = json!({
            "metadata": {"name": "p"},
            "spec": {"containers": [{"image": "i"}]},
            "status": {"containerStatuses": [{"state": {"terminated": {"exitCode": 1}}}]},
        });
        assert_eq!(reduce("pods", pod), expected);
        for (reason, is_kept) in [("Unhealthy", false), ("FailedMount", true)] {
            assert_eq!(
                reduce("events", json!({"reason": reason, "message": "x"}))["message"] == "x",
                is_kept
            );
        }
    }
}
