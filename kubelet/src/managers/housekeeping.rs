//! Periodic maintenance: log rotation, garbage collection of containers, sandboxes and images, and QoS CPU shares.
//! Upstream: `containerGC`, `ImageGCManager` and `ContainerLogManager`.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use client::Object;
use tracing::{info, warn};

use crate::clock::Reading;
use crate::cri::labels::{CONTAINER_NAME, POD_UID};
use crate::cri::logs::{self, rotate};
use crate::cri::message::{
    Container, ContainerState, ListContainersRequest, ListPodSandboxRequest, PodSandbox, PodSandboxState,
    RemovePodSandboxRequest,
};
use crate::cri::observed::{container_order, sandbox_order};
use crate::cri::{CriResult, Runtime, container_status, ignore_not_found};
use crate::images::gc::{GcThresholds, ImageGc};
use crate::pods::PodWorkers;
use crate::spec::has_terminal_phase;

const INTERVAL: Duration = Duration::from_secs(10);
/// Image garbage collection runs once in this many rounds.
const IMAGE_GC_ROUNDS: u32 = 30;
/// Dead instances kept of a container beside the newest; `logs --previous` reads theirs.
const MAX_DEAD_CONTAINERS: usize = 1;

/// Runs the maintenance loop. Never returns.
pub(crate) async fn run(pods: PodWorkers) {
    let mut images = image_gc(&pods);
    let mut round = 0_u32;
    let mut clock = Reading::now();
    loop {
        tokio::time::sleep(INTERVAL).await;

        // The workers sleep until times of the old clock, and their tokens may have become invalid.
        let earlier = std::mem::replace(&mut clock, Reading::now());
        if let Some(step) = clock.step_since(earlier) {
            warn!(seconds = step.as_secs(), "the system clock has stepped; syncing all pods");
            pods.wake_all();
        }

        let settings = &pods.shared().settings;
        let limits = rotate::Limits {
            bytes: settings.container_log_max_size,
            files: settings.container_log_max_files,
        };
        if let Err(error) = containers(&*pods.shared().runtime, limits).await {
            warn!(%error, "container garbage collection and log rotation failed");
        }
        if let Err(error) = pods.shared().images.prune_records().await {
            warn!(%error, "cannot prune the records of image pulls");
        }
        logs::remove_dangling_links(&settings.pod_logs_dir);
        if let Err(error) = pods.shared().cgroups.update_qos_shares(&pods.active()).await {
            warn!(%error, "cannot update the CPU shares of the Burstable QoS cgroup");
        }
        process::trim_heap();
        round += 1;
        if round.is_multiple_of(IMAGE_GC_ROUNDS) {
            let thresholds = GcThresholds {
                high: settings.image_gc_high_threshold,
                low: settings.image_gc_low_threshold,
                min_age: settings.minimum_image_ttl_duration,
                max_age: Some(settings.image_maximum_gc_age).filter(|age| !age.is_zero()),
            };
            if let Err(error) = images.run(&*pods.shared().runtime, &pods.list(), thresholds).await {
                warn!(%error, "image garbage collection failed");
            }
        }
    }
}

/// Frees disk under pressure: removes the containers of finished pods, and of the others all dead instances but the
/// newest, which holds the last termination state.
pub(crate) async fn remove_dead(pods: &PodWorkers) -> CriResult<()> {
    let runtime = &*pods.shared().runtime;
    let finished = pods.list().into_iter().filter(|pod| has_terminal_phase(pod));
    let finished: HashSet<_> = finished.map(|pod| pod.uid().to_owned()).collect();
    let all = runtime.list_containers(ListContainersRequest::default()).await?.containers;
    remove_all(runtime, reclaimable_containers(&all, &finished)).await;
    Ok(())
}

/// Frees disk under pressure: removes every image that no container uses and no unfinished pod names.
pub(crate) async fn remove_unused_images(pods: &PodWorkers) -> CriResult<()> {
    image_gc(pods).remove_unused(&*pods.shared().runtime, &pods.list()).await
}

fn image_gc(pods: &PodWorkers) -> ImageGc {
    let settings = &pods.shared().settings;
    ImageGc::new(settings.pod_infra_container_image.clone(), settings.pinned_images_file.clone())
}

/// Removes containers; a failure is logged and does not stop the rest.
async fn remove_all(runtime: &dyn Runtime, containers: Vec<&str>) {
    for id in containers {
        if let Err(error) = remove(runtime, id).await {
            warn!(container = id, %error, "cannot remove a dead container");
        }
    }
}

async fn containers(runtime: &dyn Runtime, limits: rotate::Limits) -> CriResult<()> {
    let all = runtime.list_containers(ListContainersRequest::default()).await?.containers;
    // Logs must be rotated even if the sandboxes cannot be listed.
    let sandboxes = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await;
    let sandboxes =
        sandboxes.inspect_err(|error| warn!(%error, "cannot list sandboxes")).unwrap_or_default().items;
    remove_all(runtime, excess_containers(&all)).await;
    for id in removable_sandboxes(&sandboxes, &all) {
        let request = RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() };
        if let Err(error) = ignore_not_found(runtime.remove_pod_sandbox(request).await) {
            warn!(sandbox = id, %error, "cannot remove a dead sandbox");
        }
    }
    for one in all.iter().filter(|one| {
        one.state == ContainerState::ContainerRunning as i32 && one.labels.contains_key(POD_UID)
    }) {
        if let Ok(status) = container_status(runtime, &one.id).await.map(Option::unwrap_or_default) {
            rotate::rotate(runtime, &one.id, Path::new(&status.log_path), limits).await;
        }
    }
    Ok(())
}

/// Removes a dead container, its logs first: only the runtime knows their path.
async fn remove(runtime: &dyn Runtime, id: &str) -> CriResult<()> {
    info!(container = id, "removing a dead container");
    rotate::remove(Path::new(&container_status(runtime, id).await?.unwrap_or_default().log_path));
    crate::cri::remove_container(runtime, id).await
}

/// Dead sandboxes without containers. The newest of a pod stays: it counts the pod's attempts.
fn removable_sandboxes<'a>(sandboxes: &'a [PodSandbox], containers: &[Container]) -> Vec<&'a str> {
    let dead = sandboxes.iter().filter(|one| {
        one.state == PodSandboxState::SandboxNotready as i32 && one.labels.contains_key(POD_UID)
    });
    let mut newest = HashMap::new();
    for sandbox in sandboxes {
        let order = newest.entry(sandbox.labels.get(POD_UID)).or_default();
        *order = sandbox_order(sandbox).max(*order);
    }
    let used: HashSet<_> = containers.iter().map(|container| &container.pod_sandbox_id).collect();
    let replaced = dead.filter(|one| sandbox_order(one) < newest[&one.labels.get(POD_UID)]);
    replaced.filter(|one| !used.contains(&one.id)).map(|one| one.id.as_str()).collect()
}

/// The containers that are not running, beyond [`MAX_DEAD_CONTAINERS`].
fn excess_containers(all: &[Container]) -> Vec<&str> {
    let old =
        group_instances(all).flat_map(|(_, instances)| instances.into_iter().skip(1 + MAX_DEAD_CONTAINERS));
    old.filter(|one| one.state != ContainerState::ContainerRunning as i32)
        .map(|one| one.id.as_str())
        .collect()
}

/// The exited containers to remove under disk pressure; `finished` has the UIDs of finished pods.
fn reclaimable_containers<'a>(all: &'a [Container], finished: &HashSet<String>) -> Vec<&'a str> {
    let dead = group_instances(all).flat_map(|(uid, instances)| {
        let dead = instances.into_iter().filter(|one| one.state == ContainerState::ContainerExited as i32);
        dead.skip(usize::from(!finished.contains(uid)))
    });
    dead.map(|one| one.id.as_str()).collect()
}

/// The instances of each container, newest first, with the uid of their pod.
fn group_instances(all: &[Container]) -> impl Iterator<Item = (&str, Vec<&Container>)> {
    let mut instances: HashMap<_, Vec<&Container>> = HashMap::new();
    for one in all {
        if let (Some(uid), Some(name)) = (one.labels.get(POD_UID), one.labels.get(CONTAINER_NAME)) {
            instances.entry((uid, name)).or_default().push(one);
        }
    }
    instances.into_iter().map(|((uid, _), mut instances)| {
        instances.sort_by_key(|one| std::cmp::Reverse(container_order(one)));
        (uid.as_str(), instances)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cri::message::{
        ContainerConfig, CreateContainerRequest, PodSandboxConfig, PodSandboxMetadata,
    };
    use crate::cri::tests::fake::FakeRuntime;

    fn labels() -> HashMap<String, String> {
        [(POD_UID, "u"), (CONTAINER_NAME, "c")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }

    #[tokio::test]
    async fn a_dead_container_is_removed_with_its_logs() {
        let (runtime, directory) = (FakeRuntime::default(), tempfile::tempdir().unwrap());
        let log_directory = directory.path().to_str().unwrap().to_owned();
        let there = |name: &str| directory.path().join(name).exists();
        for name in ["0.log", "0.log.20260101-000000", "1.log", "2.log"] {
            std::fs::write(directory.path().join(name), "").unwrap();
        }
        for count in 0..3 {
            let config =
                ContainerConfig { labels: labels(), log_path: format!("{count}.log"), ..Default::default() };
            let sandbox = PodSandboxConfig { log_directory: log_directory.clone(), ..Default::default() };
            let request = CreateContainerRequest {
                config: Some(config),
                sandbox_config: Some(sandbox),
                ..Default::default()
            };
            runtime.create_container(request).await.unwrap();
        }
        containers(&runtime, rotate::Limits { bytes: 1, files: 1 }).await.unwrap();
        assert_eq!(runtime.list_containers(Default::default()).await.unwrap().containers.len(), 2);
        assert!(!there("0.log") && !there("0.log.20260101-000000") && there("1.log") && there("2.log"));
    }

    #[test]
    fn dead_sandboxes_are_removed_except_the_newest_and_those_with_containers() {
        let sandbox = |id: &str, created_at, state: PodSandboxState| PodSandbox {
            id: id.to_owned(),
            created_at,
            state: state as i32,
            labels: labels(),
            ..PodSandbox::default()
        };
        let dead = PodSandboxState::SandboxNotready;
        let all = [sandbox("a", 1, dead), sandbox("b", 2, dead), sandbox("c", 3, dead)];
        let container = Container { pod_sandbox_id: "b".to_owned(), ..Container::default() };
        assert_eq!(removable_sandboxes(&all, &[container]), ["a"]);
        let all = [sandbox("a", 1, PodSandboxState::SandboxReady), sandbox("b", 2, dead)];
        assert!(removable_sandboxes(&all, &[]).is_empty());

        let metadata = Some(PodSandboxMetadata { attempt: 1, ..Default::default() });
        let all = [sandbox("a", 2, dead), PodSandbox { metadata, ..sandbox("b", 1, dead) }];
        assert_eq!(removable_sandboxes(&all, &[]), ["a"], "the clock has stepped back");
    }

    #[test]
    fn the_newest_dead_instances_stay() {
        let container = |id: &str, created_at, state: ContainerState| Container {
            id: id.to_owned(),
            created_at,
            state: state as i32,
            labels: labels(),
            ..Container::default()
        };
        let exited = ContainerState::ContainerExited;
        let all = [
            container("1", 1, exited),
            container("2", 2, exited),
            container("3", 3, ContainerState::ContainerRunning),
        ];
        assert_eq!(excess_containers(&all), ["1"]);
        assert!(excess_containers(&all[1..]).is_empty());
        assert_eq!(reclaimable_containers(&all, &HashSet::new()), ["1"]);
        assert_eq!(reclaimable_containers(&all[..2], &HashSet::new()), ["1"]);
        assert_eq!(reclaimable_containers(&all, &["u".to_owned()].into()), ["2", "1"]);
    }
}
