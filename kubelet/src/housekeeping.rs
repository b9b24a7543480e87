//! What must be done now and then: rotate logs, remove dead containers and sandboxes and unused images,
//! weigh the classes of pods.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use tracing::{info, warn};

use crate::cri::message::{
    Container, ContainerState, ContainerStatus, ContainerStatusRequest, ListContainersRequest,
    ListPodSandboxRequest, PodSandbox, PodSandboxState, RemoveContainerRequest, RemovePodSandboxRequest,
};
use crate::cri::{Runtime, RuntimeError, gone_is_fine};
use crate::identity::{CONTAINER_NAME, POD_UID};
use crate::images::collect::{Collector, Thresholds};
use crate::logs::{self, rotate};
use crate::pods::Pods;

const INTERVAL: Duration = Duration::from_secs(10);
/// Rounds between looks at images.
const SELDOM: u32 = 30;
/// Dead instances kept of a container beside the newest: their logs are what `--previous` shows.
const DEAD: usize = 1;

/// Keeps house for ever.
pub(crate) async fn run(pods: Pods, mut images: Collector) {
    let mut round = 0_u32;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let settings = &pods.shared().settings;
        let limits = rotate::Limits {
            bytes: settings.container_log_max_size,
            files: settings.container_log_max_files,
        };
        if let Err(error) = containers(&*pods.shared().runtime, limits).await {
            warn!(%error, "cannot look after containers");
        }
        if let Err(error) = pods.shared().images.prune_records().await {
            warn!(%error, "cannot prune the records of image pulls");
        }
        logs::unlink_gone(&settings.pod_logs_dir);
        if let Err(error) = pods.shared().cgroups.balance(&pods.list()).await {
            warn!(%error, "cannot weigh the burstable pods");
        }
        round += 1;
        if round.is_multiple_of(SELDOM) {
            let thresholds =
                Thresholds { high: settings.image_gc_high_threshold, low: settings.image_gc_low_threshold };
            if let Err(error) = images.run(&*pods.shared().runtime, thresholds).await {
                warn!(%error, "cannot look after images");
            }
        }
    }
}

async fn containers(runtime: &dyn Runtime, limits: rotate::Limits) -> Result<(), RuntimeError> {
    let all = runtime.list_containers(ListContainersRequest::default()).await?.containers;
    let sandboxes = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.items;
    // One that cannot be removed keeps nobody from the others.
    for id in superfluous(&all) {
        if let Err(error) = remove(runtime, id).await {
            warn!(container = id, %error, "cannot remove a dead container");
        }
    }
    for id in deserted(&sandboxes, &all) {
        let request = RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() };
        if let Err(error) = gone_is_fine(runtime.remove_pod_sandbox(request).await) {
            warn!(sandbox = id, %error, "cannot remove a dead sandbox");
        }
    }
    for one in all.iter().filter(|one| {
        one.state == ContainerState::ContainerRunning as i32 && one.labels.contains_key(POD_UID)
    }) {
        if let Ok(status) = status(runtime, &one.id).await {
            rotate::rotate(runtime, &one.id, Path::new(&status.log_path), limits).await;
        }
    }
    Ok(())
}

async fn status(runtime: &dyn Runtime, id: &str) -> Result<ContainerStatus, RuntimeError> {
    let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
    Ok(runtime.container_status(request).await?.status.unwrap_or_default())
}

/// Removes a dead container, after its logs: nobody else knows whose they are.
async fn remove(runtime: &dyn Runtime, id: &str) -> Result<(), RuntimeError> {
    info!(container = id, "removing a dead container");
    rotate::remove(Path::new(&status(runtime, id).await?.log_path));
    gone_is_fine(runtime.remove_container(RemoveContainerRequest { container_id: id.to_owned() }).await)
}

/// Dead sandboxes without containers. The newest of a pod stays: it counts the pod's attempts.
fn deserted<'a>(sandboxes: &'a [PodSandbox], containers: &[Container]) -> Vec<&'a str> {
    let dead = sandboxes.iter().filter(|one| {
        one.state == PodSandboxState::SandboxNotready as i32 && one.labels.contains_key(POD_UID)
    });
    let is_newest = |one: &PodSandbox| {
        let mut same = sandboxes.iter().filter(|other| other.labels.get(POD_UID) == one.labels.get(POD_UID));
        !same.any(|other| other.created_at > one.created_at)
    };
    let is_used = |one: &PodSandbox| containers.iter().any(|container| container.pod_sandbox_id == one.id);
    dead.filter(|one| !is_newest(one) && !is_used(one)).map(|one| one.id.as_str()).collect()
}

/// Containers that do not run, beyond those to keep of each.
fn superfluous(all: &[Container]) -> Vec<&str> {
    let mut instances: HashMap<_, Vec<&Container>> = HashMap::new();
    for one in all {
        if let (Some(uid), Some(name)) = (one.labels.get(POD_UID), one.labels.get(CONTAINER_NAME)) {
            instances.entry((uid, name)).or_default().push(one);
        }
    }
    let old = instances.into_values().flat_map(|mut instances| {
        instances.sort_by_key(|one| std::cmp::Reverse(one.created_at));
        instances
            .into_iter()
            .skip(1 + DEAD)
            .filter(|one| one.state != ContainerState::ContainerRunning as i32)
    });
    old.map(|one| one.id.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cri::fake::Fake;
    use crate::cri::message::{ContainerConfig, CreateContainerRequest, PodSandboxConfig};

    fn labels() -> HashMap<String, String> {
        [(POD_UID, "u"), (CONTAINER_NAME, "c")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }

    #[tokio::test]
    async fn a_dead_container_goes_with_its_logs() {
        let (runtime, folder) = (Fake::default(), tempfile::tempdir().unwrap());
        let log_directory = folder.path().to_str().unwrap().to_owned();
        let there = |name: &str| folder.path().join(name).exists();
        for name in ["0.log", "0.log.20260101-000000", "1.log", "2.log"] {
            std::fs::write(folder.path().join(name), "").unwrap();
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
    fn dead_sandboxes_go_but_for_the_newest_and_those_with_containers() {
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
        assert_eq!(deserted(&all, &[container]), ["a"]);
        let all = [sandbox("a", 1, PodSandboxState::SandboxReady), sandbox("b", 2, dead)];
        assert!(deserted(&all, &[]).is_empty());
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
        assert_eq!(superfluous(&all), ["1"]);
        assert!(superfluous(&all[1..]).is_empty());
    }
}
