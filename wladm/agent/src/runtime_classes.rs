//! Makes runtime handlers usable: each agent labels its Node with its handlers, and a control plane's agent creates a
//! RuntimeClass that selects the nodes with each label.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Key, ListOptions, PatchKind, RawKind, Target};
use futures_util::StreamExt;
use futures_util::future::select_all;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::node::v1::RuntimeClass;
use process::Drain;
use serde_json::{Map, Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::info;
use wladm_host::config::ClusterConfig;
use wladm_host::config::containerd::is_handler_name;
use wladm_host::node::runtime::installed::KNOWN_RUNTIMES;
use wladm_host::node::runtime::{self, Containerd};
use wladm_host::task::{HostWatch, spawn_restarting};

/// Followed by a handler's name, with the value `true`.
const LABEL_PREFIX: &str = "runtime.windlass.dev/";
/// The interval while the Node has not registered.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often the labels are checked without a change on the host; a Node that was deleted returns without them.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);

/// Starts the tasks, unless the user runs the runtime.
pub(crate) fn spawn(client: &Client, current: &HostWatch, changes: &watch::Receiver<()>, drain: &Drain) {
    if Containerd::on(&current.borrow()).is_none() {
        return;
    }
    let own = (client.clone(), current.clone(), changes.clone());
    spawn_restarting(drain, "runtime-labels", move || {
        label_node(own.0.clone(), own.1.clone(), own.2.clone())
    });
    if current.borrow().machine.control_plane {
        let own = (client.clone(), current.clone());
        spawn_restarting(drain, "runtime-classes", move || create_classes(own.0.clone(), own.1.clone()));
    }
}

async fn label_node(client: Client, current: HostWatch, mut changes: watch::Receiver<()>) -> Result<()> {
    let host = current.borrow().clone();
    let (nodes, key) = (client.api::<Node>(), Key::new("", &host.machine.name));
    let (mut labelled, mut resync) = (None, Instant::now());
    loop {
        let handlers = runtime::usable_handlers(&host)?;
        if labelled.as_ref() != Some(&handlers) || resync <= Instant::now() {
            let Some(node) = nodes.get(&key).await? else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            let labels = label_changes(&node, &handlers);
            if !labels.is_empty() {
                nodes.patch(&key, PatchKind::Merge, &json!({ "metadata": { "labels": labels } })).await?;
            }
            (labelled, resync) = (Some(handlers), Instant::now() + RESYNC_INTERVAL);
        }
        changes.changed().await?;
    }
}

/// The merge patch of a Node's labels; empty if they are right.
fn label_changes(node: &Node, handlers: &BTreeSet<String>) -> Map<String, Value> {
    let present = node.metadata.labels.iter().flatten().filter_map(|(key, _)| key.strip_prefix(LABEL_PREFIX));
    let wanted =
        BTreeSet::from_iter(handlers.iter().map(String::as_str).filter(|name| is_handler_name(name)));
    let change =
        |name: &&str| (format!("{LABEL_PREFIX}{name}"), wanted.contains(name).then_some("true").into());
    wanted.symmetric_difference(&present.collect()).map(change).collect()
}

/// Returns when the cluster's handlers change, or a watch ends.
async fn create_classes(client: Client, mut current: HostWatch) -> Result<()> {
    let names = class_names(&current.borrow().cluster.config);
    let watches = select_all(names.iter().map(|name| Box::pin(create_when_used(&client, name))));
    let changed =
        async { current.wait_for(|host| class_names(&host.cluster.config) != names).await.map(drop) };
    tokio::select! {
        (ended, ..) = watches => ended,
        changed = changed => Ok(changed?),
    }
}

/// The handlers that may get a class. Nodes set their own labels, so this bounds the classes that a node can have
/// created to the known and configured ones.
fn class_names(config: &ClusterConfig) -> BTreeSet<String> {
    let configured = config.containerd.parts().flat_map(|part| part.runtimes.keys().cloned());
    configured.chain(KNOWN_RUNTIMES.map(|(name, ..)| name.to_owned())).collect()
}

/// Creates a handler's class once a node has the handler. A class of that name, such as a vendor's, is left alone.
async fn create_when_used(client: &Client, name: &str) -> Result<()> {
    let label = format!("{LABEL_PREFIX}{name}");
    let options = ListOptions { labels: label.clone(), ..ListOptions::default() };
    // Without a resourceVersion a watch begins with the present state.
    let mut events = client.watch(&Target::of::<Node>(), &options).await?;
    loop {
        match events.next().await.transpose()? {
            Some(event) if event.kind == RawKind::Added => break,
            Some(_) => {}
            None => return Ok(()),
        }
    }
    drop(events);
    let class = json!({
        "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass",
        "metadata": { "name": name, "labels": { "app.kubernetes.io/managed-by": "wladm" } },
        "handler": name,
        "scheduling": { "nodeSelector": { label: "true" } },
    });
    match client.api::<RuntimeClass>().create(&api::decode::from_value(&class)?).await {
        Err(error) if error.is_already_exists() => {}
        created => {
            created.with_context(|| format!("cannot create the RuntimeClass {name}"))?;
            info!(name, "created a RuntimeClass");
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_follow_the_handlers_and_leave_others_alone() {
        let labels =
            json!({ "runtime.windlass.dev/crun": "true", "runtime.windlass.dev/runsc": "true", "a": "b" });
        let node = api::decode::from_value(&json!({ "metadata": { "labels": labels } })).unwrap();
        let handlers = ["crun", "nvidia", "No_Label"].map(str::to_owned).into();
        let expected = json!({ "runtime.windlass.dev/nvidia": "true", "runtime.windlass.dev/runsc": null });
        assert_eq!(Value::from(label_changes(&node, &handlers)), expected);
    }
}
