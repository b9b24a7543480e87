//! The resources in force for a pod, which a resize of its spec does not change by itself.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use api::pod::parsed;
use api::quantity::{Notation, Quantity};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tracing::warn;

use crate::container::resources;
use crate::cri::message::{ContainerStatusRequest, LinuxContainerResources};
use crate::cri::{Runtime, RuntimeError};
use crate::pods::observed::Observed;
use crate::pods::spec;

/// The checkpoint in the pod's directory.
const FILE: &str = "allocation.json";
const VERSION: u64 = 1;

/// Requests and limits of a pod and of its containers by name.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Allocation {
    pod: Option<ResourceRequirements>,
    containers: BTreeMap<String, ResourceRequirements>,
}

impl Allocation {
    /// What the spec asks for.
    pub(super) fn of(pod_spec: &PodSpec) -> Self {
        let named = |one: &Container| (one.name.clone(), one.resources.clone().unwrap_or_default());
        Self { pod: pod_spec.resources.clone(), containers: containers(pod_spec).map(named).collect() }
    }

    /// What a pod without a sandbox is admitted with. One that has lost its sandbox keeps its checkpoint,
    /// so that a resize that does not fit cannot get it rejected.
    pub(super) fn to_admit(pod_spec: &PodSpec, directory: &Path) -> Self {
        Self::load(directory).unwrap_or_else(|_| Self::of(pod_spec))
    }

    /// The spec's resources, corrected by those that the runtime reports. Exited containers count:
    /// after a power cut, which can tear the checkpoint, there are no others.
    pub(super) async fn observe(
        runtime: &dyn Runtime,
        pod_spec: &PodSpec,
        observed: &Observed,
    ) -> Result<Self, RuntimeError> {
        let mut allocation = Self::of(pod_spec);
        for container in containers(pod_spec) {
            let Some(latest) = observed.latest(&container.name) else { continue };
            let request = ContainerStatusRequest { container_id: latest.id.clone(), verbose: false };
            let status = match runtime.container_status(request).await {
                Err(error) if error.is_not_found() => continue,
                response => response?.status,
            };
            let actual = status.and_then(|status| status.resources?.linux);
            // Every container has shares: without them, zeros mean "not reported", not "no limit".
            if let Some(actual) = actual.filter(|actual| actual.cpu_shares > 0) {
                allocation.containers.insert(container.name.clone(), corrected(pod_spec, container, &actual));
            }
        }
        Ok(allocation)
    }

    /// The pod with these resources; borrowed if it has them already.
    pub(super) fn apply<'a>(&self, pod: &'a Pod) -> Cow<'a, Pod> {
        if *self == Self::of(spec::of(pod)) {
            return Cow::Borrowed(pod);
        }
        let mut pod = pod.clone();
        let pod_spec = pod.spec.get_or_insert_default();
        pod_spec.resources.clone_from(&self.pod);
        for container in pod_spec.init_containers.iter_mut().flatten().chain(&mut pod_spec.containers) {
            if let Some(resources) = self.containers.get(&container.name) {
                container.resources = Some(resources.clone());
            }
        }
        Cow::Owned(pod)
    }

    /// Reads the checkpoint; one of another version fails with [`io::ErrorKind::Unsupported`].
    pub(super) fn load(directory: &Path) -> io::Result<Self> {
        let checkpoint: Value = serde_json::from_slice(&std::fs::read(directory.join(FILE))?)?;
        if let Some(version) = checkpoint["version"].as_u64().filter(|version| *version != VERSION) {
            let message = format!("{FILE} has version {version}; this kubelet reads version {VERSION}");
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        Ok(Self::deserialize(&checkpoint["resources"])?)
    }

    /// Writes the checkpoint, but never over a newer kubelet's. A failure stops no pod, and nothing is
    /// synced: [`Self::observe`] stands in for a checkpoint that is missing or torn.
    pub(super) fn save(&self, directory: &Path) {
        let checkpoint = json!({"version": VERSION, "resources": self}).to_string();
        let written = match Self::load(directory) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Err(error),
            _ => std::fs::create_dir_all(directory)
                .and_then(|()| std::fs::write(directory.join(FILE), checkpoint)),
        };
        if let Err(error) = written {
            warn!(directory = %directory.display(), %error, "cannot checkpoint the pod's resources");
        }
    }
}

/// Whether a resize is complete without any action: no cgroup changes, and no `resizePolicy` wants a restart.
pub(super) fn is_equivalent(old: &PodSpec, new: &PodSpec) -> bool {
    let amounts = |container: &Container, name: &str| {
        let ResourceRequirements { requests, limits, .. } = container.resources.clone().unwrap_or_default();
        [requests, limits].map(|list| parsed(list.as_ref()).remove(name))
    };
    resources::of_pod(old) == resources::of_pod(new)
        && containers(old).zip(containers(new)).all(|(before, after)| {
            let restarts = after.resize_policy.iter().flatten().any(|policy| {
                policy.restart_policy == "RestartContainer"
                    && amounts(before, &policy.resource_name) != amounts(after, &policy.resource_name)
            });
            !restarts && resources::of_container(old, before, 0) == resources::of_container(new, after, 0)
        })
}

fn containers(pod_spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec::init(pod_spec).iter().chain(&pod_spec.containers)
}

/// The container's resources, with those replaced that its cgroup settings contradict.
fn corrected(
    pod_spec: &PodSpec,
    container: &Container,
    actual: &LinuxContainerResources,
) -> ResourceRequirements {
    let desired = resources::of_container(pod_spec, container, 0);
    let mut own = container.resources.clone().unwrap_or_default();
    if actual.cpu_shares != desired.cpu_shares {
        set(&mut own.requests, "cpu", Quantity::from_milli((actual.cpu_shares * 1000 + 1023) / 1024));
    }
    if actual.cpu_period > 0 && actual.cpu_quota.max(0) != desired.cpu_quota {
        let milli = actual.cpu_quota.max(0).saturating_mul(1000) / actual.cpu_period;
        set(&mut own.limits, "cpu", Quantity::from_milli(milli));
    }
    if actual.memory_limit_in_bytes != desired.memory_limit_in_bytes {
        let limit = Quantity::from_value(actual.memory_limit_in_bytes.max(0));
        set(&mut own.limits, "memory", limit);
        // No cgroup holds the memory request, but it cannot have been above the limit.
        if !limit.is_zero() && parsed(own.requests.as_ref()).get("memory") > Some(&limit) {
            set(&mut own.requests, "memory", limit);
        }
    }
    own
}

fn set(list: &mut Option<BTreeMap<String, Text>>, name: &str, amount: Quantity) {
    let mut amounts = list.take().unwrap_or_default();
    if amount.is_zero() {
        amounts.remove(name);
    } else {
        let is_binary = name == "memory" && amount.value() % (1 << 20) == 0;
        let notation = if is_binary { Notation::Binary } else { Notation::Decimal };
        amounts.insert(name.to_owned(), Text(amount.text(notation)));
    }
    *list = (!amounts.is_empty()).then_some(amounts);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cri::Answer;
    use crate::cri::message::{ContainerResources, ContainerStatus, ContainerStatusResponse};
    use crate::pods::observed::{Instance, Life};

    /// A runtime that reports these resources for every container.
    struct Reports(LinuxContainerResources);

    impl Runtime for Reports {
        fn container_status(&self, _: ContainerStatusRequest) -> Answer<'_, ContainerStatusResponse> {
            let resources = Some(ContainerResources { linux: Some(self.0.clone()), ..Default::default() });
            let status = Some(ContainerStatus { resources, ..Default::default() });
            Box::pin(std::future::ready(Ok(ContainerStatusResponse { status, ..Default::default() })))
        }
    }

    fn sized(cpu: [&str; 2], memory: [&str; 2]) -> PodSpec {
        let [requests, limits] = [0, 1].map(|side| json!({"cpu": cpu[side], "memory": memory[side]}));
        let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let resources = json!({"requests": requests, "limits": limits});
        let container = json!({"name": "c", "resources": resources, "resizePolicy": policy});
        serde_json::from_value(json!({"containers": [container]})).unwrap()
    }

    #[test]
    fn only_a_resize_that_needs_no_action_is_equivalent() {
        let old = sized(["2m", "10m"], ["32Mi", "64Mi"]);
        assert!(is_equivalent(&old, &sized(["1m", "5m"], ["32Mi", "64Mi"])), "both are the kernel's minimum");
        assert!(!is_equivalent(&old, &sized(["2m", "20m"], ["32Mi", "64Mi"])));
        assert!(!is_equivalent(&old, &sized(["2m", "10m"], ["48Mi", "64Mi"])), "its policy wants a restart");
    }

    #[test]
    fn the_runtime_reveals_a_resize_that_was_never_applied() {
        let (old, new) = (sized(["100m", "250m"], ["64Mi", "64Mi"]), sized(["1", "2"], ["1Gi", "1Gi"]));
        let actual = resources::of_container(&old, &old.containers[0], 0);
        for desired in [&old, &new] {
            assert_eq!(
                Some(corrected(desired, &desired.containers[0], &actual)),
                old.containers[0].resources
            );
        }
    }

    #[tokio::test]
    async fn an_exited_container_stands_in_for_a_lost_checkpoint() {
        let (old, new) = (sized(["100m", "250m"], ["64Mi", "64Mi"]), sized(["1", "2"], ["1Gi", "1Gi"]));
        let exited = Instance { life: Life::Exited, ..Instance::just_started("id", "c", "sandbox") };
        let observed = Observed { containers: vec![exited], ..Observed::default() };
        let actual = resources::of_container(&old, &old.containers[0], 0);
        for (reported, expected) in [(actual, &old), (LinuxContainerResources::default(), &new)] {
            let found = Allocation::observe(&Reports(reported), &new, &observed).await.unwrap();
            assert_eq!(found, Allocation::of(expected));
        }
    }

    #[test]
    fn a_pod_is_admitted_again_without_its_pending_resize() {
        let directory = tempfile::tempdir().unwrap();
        let (old, new) = (sized(["1", "1"], ["1Gi", "1Gi"]), sized(["900", "900"], ["1Gi", "1Gi"]));
        assert_eq!(Allocation::to_admit(&new, directory.path()), Allocation::of(&new));
        Allocation::of(&old).save(directory.path());
        assert_eq!(Allocation::to_admit(&new, directory.path()), Allocation::of(&old));
    }

    #[test]
    fn a_checkpoint_is_read_back_and_a_newer_one_is_named_and_kept() {
        let directory = tempfile::tempdir().unwrap();
        let allocation = Allocation::of(&sized(["1", "2"], ["1Gi", "2Gi"]));
        std::fs::write(directory.path().join(FILE), "{\"vers").unwrap();
        allocation.save(directory.path());
        assert_eq!(Allocation::load(directory.path()).unwrap(), allocation);
        std::fs::write(directory.path().join(FILE), r#"{"version": 2}"#).unwrap();
        allocation.save(directory.path());
        assert!(Allocation::load(directory.path()).unwrap_err().to_string().contains("has version 2"));
    }
}
