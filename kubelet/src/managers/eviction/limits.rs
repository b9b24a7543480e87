//! Evicts pods that exceed their local storage limits, even without pressure. Upstream: `localStorageEviction`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::pod::{Side, total};
use api::quantity::{Notation, Quantity};
use client::Object;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use tokio::time::Instant;
use tracing::debug;

use super::signals::Sources;
use super::{IMMEDIATE, evict};
use crate::node::usage::{self, ContainerUsage};
use crate::pods::PodWorkers;
use crate::pods::disk_usage::{ContainerStorage, PodStorage};
use crate::spec::{self, is_critical};

const STORAGE: &str = "ephemeral-storage";
/// The bounds of the interval between checks. Within them, measuring takes at most a tenth of the time.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
const INTERVAL_FACTOR: u32 = 10;

/// Periodically measures the pods that have a storage limit, and evicts those above it. Never returns.
pub(super) async fn enforce(pods: PodWorkers, sources: Arc<Sources>) {
    let mut interval = MIN_INTERVAL;
    loop {
        tokio::time::sleep(interval).await;
        let (start_time, mut evictions) = (Instant::now(), Vec::new());
        for pod in pods.active() {
            let check = check(&pods, &sources, &pod);
            let checked =
                pods.shared().events.contained(&pod, "checking the pod's storage limits", check).await;
            if let Some((signal, message)) = checked.flatten() {
                evictions.push(evict(&pods, &pod, signal, message, IMMEDIATE, false));
            }
        }
        interval = (start_time.elapsed() * INTERVAL_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
        futures_util::future::join_all(evictions).await;
    }
}

async fn check(pods: &PodWorkers, sources: &Sources, pod: &Arc<Pod>) -> Option<(&'static str, String)> {
    let (shared, pod_spec) = (pods.shared(), spec::of(pod));
    let storage = if is_critical(pod) {
        return None;
    } else if pod_limit(pod_spec).is_some() {
        // Without the writable layers the sum is too low, which evicts no pod wrongly.
        let containers = usage::list(&*shared.runtime, Some(pod.uid())).await;
        let containers = containers.inspect_err(|error| debug!(%error, "cannot measure writable layers"));
        let running = containers.unwrap_or_default();
        of_running(PodStorage::measure(shared, pod, &running).await, &running)
    } else if size_limits(pod_spec).next().is_some() {
        PodStorage { volumes: shared.volumes.stats(pod).await, ..PodStorage::default() }
    } else {
        return None;
    };
    let used: HashMap<_, _> =
        storage.volumes.iter().map(|one| (one.name.as_str(), one.usage.used_bytes)).collect();
    let volume = |name: &str| *used.get(name)?;
    let has_image_filesystem = sources.has_image_filesystem(&shared.settings.root_dir);
    let container = |name: &str| storage.containers.get(name).map(|one| charged(one, has_image_filesystem));
    exceeded(pod_spec, volume, storage.total().bytes, container)
}

/// As upstream, the logs of a container that has ended, such as an init container, count towards no limit.
fn of_running(mut storage: PodStorage, running: &[ContainerUsage]) -> PodStorage {
    storage.containers.retain(|name, _| running.iter().any(|one| one.container == *name));
    storage
}

/// The bytes that count towards a container's own limit. As upstream, a layer on another filesystem does not.
fn charged(container: &ContainerStorage, has_image_filesystem: bool) -> u64 {
    container.logs.bytes + if has_image_filesystem { 0 } else { container.layer.bytes }
}

/// The first limit that is exceeded, as the label of `kubelet_evictions` and upstream's message. The functions
/// give the bytes in a volume and of a container.
fn exceeded(
    pod_spec: &PodSpec,
    volume: impl Fn(&str) -> Option<u64>,
    all: u64,
    container: impl Fn(&str) -> Option<u64>,
) -> Option<(&'static str, String)> {
    let is_above = |used: Option<u64>, limit: &str| {
        let limit = Quantity::parse(limit).map_or(0, Quantity::value);
        limit > 0 && used.is_some_and(|used| i128::from(used) > i128::from(limit))
    };
    if let Some((name, limit)) = size_limits(pod_spec).find(|(name, limit)| is_above(volume(name), limit)) {
        let message = format!("Usage of EmptyDir volume {name:?} exceeds the limit {limit:?}. ");
        return Some(("emptydirfs.limit", message));
    }
    if let Some(limit) = pod_limit(pod_spec).filter(|limit| is_above(Some(all), limit)) {
        let message =
            format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}. ");
        return Some(("ephemeralpodfs.limit", message));
    }
    spec::sidecars_and_main(pod_spec).find_map(|one| {
        let limit = container_limit(one).filter(|limit| is_above(container(&one.name), limit))?;
        let message =
            format!("Container {} exceeded its local ephemeral storage limit {limit:?}. ", one.name);
        Some(("ephemeralcontainerfs.limit", message))
    })
}

/// Name and `sizeLimit` of the emptyDirs on disk. The kernel enforces the size of the others.
fn size_limits(pod_spec: &PodSpec) -> impl Iterator<Item = (&str, &str)> {
    pod_spec.volumes.iter().flatten().filter_map(|volume| {
        let source =
            volume.empty_dir.as_ref().filter(|one| one.medium.as_deref().is_none_or(str::is_empty))?;
        Some((volume.name.as_str(), source.size_limit.as_ref()?.0.as_str()))
    })
}

fn container_limit(container: &Container) -> Option<&str> {
    Some(&container.resources.as_ref()?.limits.as_ref()?.get(STORAGE)?.0)
}

/// The sum of the containers' limits, in the notation of the first.
fn pod_limit(pod_spec: &PodSpec) -> Option<String> {
    let first =
        pod_spec.containers.iter().chain(spec::init_containers(pod_spec)).find_map(container_limit)?;
    let notation = Quantity::parse_with_notation(first).map_or(Notation::Decimal, |(_, notation)| notation);
    Some(total(pod_spec, Side::Limits).get(STORAGE)?.text(notation))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::node::usage::DiskUsage;

    #[test]
    fn the_first_exceeded_limit_is_named() {
        let limited = |name, limit| json!({"name": name, "resources": {"limits": {STORAGE: limit}}});
        let volumes = json!([
            {"name": "ram", "emptyDir": {"medium": "Memory", "sizeLimit": "1"}},
            {"name": "zero", "emptyDir": {"sizeLimit": "0"}},
            {"name": "disk", "emptyDir": {"sizeLimit": "2Ki"}},
        ]);
        let containers = json!([limited("a", "4Ki"), limited("b", "1Ki"), {"name": "free"}]);
        let pod_spec: PodSpec = from_value(json!({"containers": containers, "volumes": volumes})).unwrap();
        let of_volume = "Usage of EmptyDir volume \"disk\" exceeds the limit \"2Ki\". ";
        let of_pod = "Pod ephemeral local storage usage exceeds the total limit of containers 5Ki. ";
        let of_container = "Container b exceeded its local ephemeral storage limit \"1Ki\". ";
        for (volume, all, container, expected) in [
            (Some(2048), 5120, Some(1024), None),
            (None, 0, None, None),
            (Some(2049), 5121, Some(1025), Some(("emptydirfs.limit", of_volume))),
            (Some(2048), 5121, Some(1025), Some(("ephemeralpodfs.limit", of_pod))),
            (Some(2048), 5120, Some(1025), Some(("ephemeralcontainerfs.limit", of_container))),
        ] {
            let found = exceeded(&pod_spec, |_| volume, all, |_| container);
            assert_eq!(found, expected.map(|(signal, message)| (signal, message.to_owned())));
        }
        assert_eq!(exceeded(&PodSpec::default(), |_| Some(1 << 40), 1 << 40, |_| Some(1 << 40)), None);
    }

    #[test]
    fn ended_containers_and_layers_on_another_filesystem_are_not_charged() {
        let disk = |bytes| DiskUsage { bytes, inodes: 1 };
        let each = ContainerStorage { layer: disk(10), logs: disk(1) };
        let containers = ["init", "app"].map(|name| (name.to_owned(), each)).into();
        let running = [ContainerUsage { container: "app".to_owned(), ..ContainerUsage::default() }];
        assert_eq!(of_running(PodStorage { containers, volumes: Vec::new() }, &running).total().bytes, 11);
        assert_eq!([charged(&each, false), charged(&each, true)], [11, 1]);
    }

    #[test]
    fn a_sidecars_own_limit_is_enforced() {
        let limited = |name, limit| json!({"name": name, "restartPolicy": "Always", "resources": {"limits": {STORAGE: limit}}});
        let pod_spec =
            json!({"initContainers": [limited("side", "1Ki")], "containers": [limited("a", "1Mi")]});

        let (_, message) = exceeded(&from_value(pod_spec).unwrap(), |_| None, 2050, |_| Some(1025)).unwrap();
        assert_eq!(message, "Container side exceeded its local ephemeral storage limit \"1Ki\". ");
    }
}
