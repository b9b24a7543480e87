//! Takes a pod that exists nowhere else along a real pod's path: its directories, its cgroup and its sandbox.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use client::Object;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::{PodWorkers, Shared, sandbox};
use crate::cri::message::{
    ListPodSandboxRequest, PodSandboxFilter, PodSandboxState, RemovePodSandboxRequest, RunPodSandboxRequest,
    StopPodSandboxRequest,
};
use crate::cri::{ignore_not_found, labels, logs};
use crate::host::files::{entries, optional};
use crate::node::sandbox_health::Verdict;
use crate::spec::{self, resources};

/// The same for all trials, so that each finds what an interrupted one has left. The API server's UIDs are random, and
/// so of version 4.
pub(super) const UID: &str = "77696e64-6c61-8373-8000-747269616c00";
/// The plugins that windlass-proxy configures. Others may look the pod up in the API, and reject it.
const OWN_PLUGINS: [&str; 2] = ["ptp", "bandwidth"];
/// A subnet's own address, its gateway and its last address.
const RESERVED_ADDRESSES: usize = 3;

/// Runs each trial that is due. Never returns.
pub(crate) async fn run(pods: PodWorkers) {
    let shared = pods.shared();
    if let Err(error) = remove_leftovers(shared).await {
        warn!("cannot remove the sandbox of an interrupted trial: {error:#}");
    }

    loop {
        shared.node.sandboxes.trial_due().await;

        let verdict = attempt(&pods).await.unwrap_or_else(|error| {
            warn!("the trial of a pod sandbox failed: {error:#}");
            Verdict::Failed(format!("{error:#}"))
        });
        shared.node.sandboxes.record_trial(verdict);
    }
}

async fn attempt(pods: &PodWorkers) -> Result<Verdict> {
    let shared = pods.shared();
    if let Some(why) = other_trouble(shared) {
        return Ok(Verdict::Skipped(why));
    }

    remove_leftovers(shared).await?;

    let config = shared.settings.pod_network_config.as_deref().filter(|_| shared.settings.try_sandboxes);
    let Some(addresses) = config.and_then(addresses_of_own_network) else {
        let created = create_directories(shared, &pod(false)).await;
        let removed = remove_directories(shared).await;
        created.and(removed)?;

        shared.node.sandboxes.record_addresses(addresses_in_use(pods).await?);
        return Ok(Verdict::Skipped("the network plugin or the runtime is not the built-in one".to_owned()));
    };

    // The last address is a real pod's.
    let needs_address =
        |pod: &&Option<_>| pod.as_deref().is_none_or(|pod| !spec::on_host_network(spec::of(pod)));
    let is_full = pods.unfinished().iter().filter(needs_address).count() + 1 >= addresses;

    let created = create(shared, &pod(is_full)).await;
    let removed = remove(shared).await;
    created.and(removed)?;

    let network =
        if is_full { "the host's network, since the pod network is full" } else { "the pod network" };
    Ok(Verdict::Passed(format!("a sandbox was created and removed on {network}")))
}

/// How many pods have a ready sandbox on the pod network.
async fn addresses_in_use(pods: &PodWorkers) -> Result<usize> {
    let listed = pods.shared().runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await;
    let sandboxes = listed.context("cannot list sandboxes")?.items;
    let ready = sandboxes.into_iter().filter(|sandbox| sandbox.state == PodSandboxState::SandboxReady as i32);
    let ready: HashSet<_> = ready.filter_map(|sandbox| Some(sandbox.metadata?.uid)).collect();

    let has_address = |pod: &Arc<Pod>| ready.contains(pod.uid()) && !spec::on_host_network(spec::of(pod));
    Ok(pods.unfinished().into_iter().flatten().filter(has_address).count())
}

/// What keeps pods off the node, and has a Node condition of its own.
fn other_trouble(shared: &Shared) -> Option<String> {
    let health = shared.node.health.read().clone();
    if health.runtime.is_some() || health.network.is_some() || shared.node.shutdown.is_in_progress() {
        return Some("the node is not ready".to_owned());
    }
    shared.node.pressure.get().active().first().map(|condition| format!("the node has {condition}"))
}

/// How many pods the network has addresses for. `None` if the runtime would call anyone else's plugin.
fn addresses_of_own_network(config: &Path) -> Option<usize> {
    let is_config = |name: &str| [".conf", ".conflist", ".json"].iter().any(|suffix| name.ends_with(suffix));
    let (_, first) = entries(config.parent()?).filter(|(name, _)| is_config(name)).min()?;
    let network: Value = serde_json::from_slice(&std::fs::read(config).ok()?).ok()?;
    let plugins = network["plugins"].as_array()?;
    if first != config || !plugins.iter().all(|plugin| OWN_PLUGINS.iter().any(|own| plugin["type"] == *own)) {
        return None;
    }

    let size = |range: &Value| {
        let (address, prefix) = range[0]["subnet"].as_str()?.split_once('/')?;
        let bits: u32 = if address.contains(':') { 128 } else { 32 };
        Some(
            2_usize
                .saturating_pow(bits.checked_sub(prefix.parse().ok()?)?)
                .saturating_sub(RESERVED_ADDRESSES),
        )
    };
    plugins.first()?["ipam"]["ranges"].as_array()?.iter().filter_map(size).min()
}

fn pod(on_host_network: bool) -> Pod {
    let metadata = ObjectMeta {
        name: Some("sandbox-trial".to_owned()),
        namespace: Some("kube-system".to_owned()),
        uid: Some(UID.to_owned()),
        ..ObjectMeta::default()
    };
    // With the cluster's DNS policy, a long list of the host's search domains would cause Events.
    let spec = PodSpec {
        host_network: Some(on_host_network),
        dns_policy: Some("None".to_owned()),
        ..PodSpec::default()
    };
    Pod { metadata, spec: Some(spec), status: None }
}

async fn create(shared: &Shared, pod: &Pod) -> Result<()> {
    create_directories(shared, pod).await?;

    let limits = resources::without_overhead(spec::of(pod), shared.cgroups.cpu_period(pod));
    let ensured = shared.cgroups.ensure(pod, &limits, shared.settings.pod_max_pids).await;
    ensured.context("cannot create a pod's cgroup")?;

    let config = Some(sandbox::config(shared, pod, 0)?);
    let request = RunPodSandboxRequest { config, runtime_handler: String::new() };
    shared.runtime.run_pod_sandbox(request).await.context("cannot create a sandbox").map(drop)
}

async fn create_directories(shared: &Shared, pod: &Pod) -> Result<()> {
    for directory in directories(shared, pod) {
        let path = directory.clone();
        let write =
            move || std::fs::create_dir_all(&path).and_then(|()| std::fs::write(path.join("trial"), UID));
        let parent = directory.parent().unwrap_or(&directory);
        blocking(write).await.with_context(|| format!("cannot write to {}", parent.display()))?;
    }
    Ok(())
}

async fn remove_leftovers(shared: &Shared) -> Result<()> {
    if shared.settings.pod_directory(UID).exists() { remove(shared).await } else { Ok(()) }
}

/// Removes all that a trial creates. The pod's directory goes last, since it shows that there are leftovers.
async fn remove(shared: &Shared) -> Result<()> {
    let filter = PodSandboxFilter { label_selector: labels::selector(UID), ..PodSandboxFilter::default() };
    let listed = shared.runtime.list_pod_sandbox(ListPodSandboxRequest { filter: Some(filter) }).await;

    for sandbox in listed.context("cannot list sandboxes")?.items {
        let stop = StopPodSandboxRequest { pod_sandbox_id: sandbox.id.clone() };
        ignore_not_found(shared.runtime.stop_pod_sandbox(stop).await).context("cannot stop a sandbox")?;
        let remove = RemovePodSandboxRequest { pod_sandbox_id: sandbox.id };
        ignore_not_found(shared.runtime.remove_pod_sandbox(remove).await)
            .context("cannot remove a sandbox")?;
    }

    shared.cgroups.remove(UID).await.context("cannot remove a pod's cgroup")?;
    remove_directories(shared).await
}

async fn remove_directories(shared: &Shared) -> Result<()> {
    for directory in directories(shared, &pod(false)).into_iter().rev().filter(|directory| directory.exists())
    {
        let context = format!("cannot remove {}", directory.display());
        blocking(move || optional(process::remove_tree(&directory)).map(drop)).await.context(context)?;
    }
    Ok(())
}

fn directories(shared: &Shared, pod: &Pod) -> [PathBuf; 2] {
    [shared.settings.pod_directory(UID), logs::pod_directory(&shared.settings.pod_logs_dir, pod)]
}

/// Keeps a disk that hangs off the async threads.
async fn blocking(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    spawn_blocking(work).await?
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_network_without_foreign_plugins_is_tried() {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("10-windlass.conflist");
        let ranges = json!([[{"subnet": "fd00::/64"}], [{"subnet": "10.244.1.0/27"}]]);
        let write = |chained: &str| {
            let plugins = json!([{"type": "ptp", "ipam": {"ranges": ranges}}, {"type": chained}]);
            std::fs::write(&config, json!({"plugins": plugins}).to_string()).unwrap();
        };

        write("istio-cni");
        assert_eq!(addresses_of_own_network(&config), None);

        write("bandwidth");
        for (other, expected) in
            [("00-notes.txt", Some(29)), ("99-loopback.conf", Some(29)), ("00-multus.conf", None)]
        {
            std::fs::write(directory.path().join(other), "{}").unwrap();
            assert_eq!(addresses_of_own_network(&config), expected, "{other}");
        }
    }
}
