//! A pod's allocated and actuated resources, and their checkpoint. Upstream: `pkg/kubelet/allocation/state`.
//!
//! A resize goes from desired (the spec) to allocated (admitted by the node) to actuated (written to the cgroups).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use api::pod::parsed;
use api::quantity::{Notation, Quantity};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use process::error_chain;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::warn;

use crate::cri::observed::{Cgroup, Observed, RunState};
use crate::host::checkpoint;
use crate::spec;
use crate::spec::resources::{self, Size};

/// The checkpoint in the pod's directory.
const FILE: &str = "allocation.json";

/// Requests and limits of a pod and of its containers by name.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Allocation {
    pod: Option<ResourceRequirements>,
    containers: BTreeMap<String, ResourceRequirements>,
}

/// The contents of the checkpoint.
#[derive(Deserialize)]
struct Stored {
    resources: Allocation,
    lag: Option<Unactuated>,
}

impl Allocation {
    /// The desired resources of a spec.
    pub(crate) fn of(pod_spec: &PodSpec) -> Self {
        let named = |one: &Container| (one.name.clone(), one.resources.clone().unwrap_or_default());
        Self {
            pod: pod_spec.resources.clone(),
            containers: spec::init_and_main(pod_spec).map(named).collect(),
        }
    }

    /// The spec's resources, corrected by those that the runtime reports. Exited containers count:
    /// after a power cut, which can tear the checkpoint, there are no others.
    pub(crate) fn observe(pod_spec: &PodSpec, observed: &Observed) -> Self {
        let mut allocation = Self::of(pod_spec);
        for container in spec::init_and_main(pod_spec) {
            if let Some(actual) = observed.latest(&container.name).and_then(|latest| latest.cgroup) {
                let (own, size) = (container.resources.clone(), Size::of_container(pod_spec, container));
                allocation
                    .containers
                    .insert(container.name.clone(), corrected(own.unwrap_or_default(), size, actual));
            }
        }
        allocation
    }

    /// Returns the pod with these resources, without a copy if it has them already.
    pub(crate) fn apply_shared(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        match self.apply(pod) {
            Cow::Borrowed(_) => pod.clone(),
            Cow::Owned(allocated) => Arc::new(allocated),
        }
    }

    /// The pod with these resources; borrowed if it has them already.
    pub(crate) fn apply<'a>(&self, pod: &'a Pod) -> Cow<'a, Pod> {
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

    /// Reads the checkpoint; `None` if there is none, or it is unusable.
    pub(crate) fn load(directory: &Path) -> Option<(Self, Unactuated)> {
        let stored = checkpoint::load::<Stored>(&directory.join(FILE));
        let stored = stored
            .inspect_err(|error| warn!(error = error_chain(error), "cannot read the allocation checkpoint"))
            .ok()??;
        Some((stored.resources, stored.lag.unwrap_or_default()))
    }

    /// Writes the checkpoint. A failure stops no pod, and only a resize is worth a `sync`: [`Self::observe`]
    /// stands in for a checkpoint that is missing or torn.
    pub(crate) fn save(&self, directory: &Path, unactuated: &Unactuated, sync: bool) {
        if let Err(error) =
            checkpoint::save(&directory.join(FILE), json!({"resources": self, "lag": unactuated}), sync)
        {
            warn!(error = error_chain(&error), "cannot checkpoint the pod's resources");
        }
    }

    /// Whether a pod's directory has a checkpoint, by which this kubelet and `wladm reset` know their own pods.
    pub(crate) fn is_saved(directory: &Path) -> bool {
        directory.join(FILE).exists()
    }
}

/// Corrects a container's resources, which amount to `size`, where its actual cgroup settings differ.
pub(crate) fn corrected(mut own: ResourceRequirements, size: Size, actual: Cgroup) -> ResourceRequirements {
    if actual.shares != resources::shares(size.cpu_request) {
        set(&mut own.requests, "cpu", Quantity::from_milli((actual.shares * 1000 + 1023) / 1024));
    }
    // A container with CPUs of its own has a limit but no quota.
    if actual.period > 0
        && actual.quota > 0
        && actual.quota != resources::quota(size.cpu_limit, actual.period)
    {
        set(&mut own.limits, "cpu", Quantity::from_milli(actual.quota.saturating_mul(1000) / actual.period));
    } else if actual.period > 0
        && actual.quota <= 0
        && size.cpu_limit != size.cpu_request
        && size.cpu_limit != 0
    {
        set(&mut own.limits, "cpu", Quantity::default());
    }
    if actual.memory.max(0) != size.memory_limit {
        let limit = Quantity::from_value(actual.memory.max(0));
        set(&mut own.limits, "memory", limit);
        // No cgroup holds the memory request, but it cannot have been above the limit.
        if !limit.is_zero() && parsed(own.requests.as_ref()).get("memory") > Some(&limit) {
            set(&mut own.requests, "memory", limit);
        }
    }
    own
}

/// Sets an amount in canonical form, or removes it if it is zero.
pub(crate) fn set(list: &mut Option<BTreeMap<String, Text>>, name: &str, amount: Quantity) {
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

/// The resources that a running container has while a resize is in progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Actuated {
    /// The requests and limits of the spec before the resize.
    pub(crate) resources: ResourceRequirements,
    /// The effective size, including limits inherited from the pod.
    pub(crate) size: Size,
}

/// The cgroups of a pod that a resize has not reached yet; empty unless one is in progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Unactuated {
    /// The current size of the pod's cgroup.
    pub(crate) pod: Option<Size>,
    /// By container ID, so that a replacement, which starts with the allocated resources, is never listed.
    pub(crate) containers: BTreeMap<String, Actuated>,
}

impl Unactuated {
    /// Whether all cgroups have the allocated resources.
    pub(crate) fn is_empty(&self) -> bool {
        self.pod.is_none() && self.containers.is_empty()
    }

    /// Records the cgroups that a change of the allocated resources leaves behind.
    pub(crate) fn record_resize(&mut self, before: &PodSpec, after: &PodSpec, observed: &Observed) {
        if !observed.sandboxes.is_empty() {
            self.pod.get_or_insert_with(|| Size::of_pod(before));
        }
        for instance in observed.containers.iter().filter(|one| one.is_running()) {
            let find =
                |pod_spec| spec::find_container(pod_spec, &instance.name).map(|(_, container)| container);
            let Some((old, new)) = find(before).zip(find(after)) else { continue };
            let applied = self.containers.remove(&instance.id).unwrap_or_else(|| Actuated {
                resources: old.resources.clone().unwrap_or_default(),
                size: Size::of_container(before, &old),
            });
            if applied.size != Size::of_container(after, &new) {
                self.containers.insert(instance.id.clone(), applied);
            }
        }
    }

    /// Forgets the containers that have ended; true if there were any.
    pub(crate) fn retain_running(&mut self, observed: &Observed) -> bool {
        let before = self.containers.len();
        self.containers.retain(|id, _| {
            observed.containers.iter().any(|one| one.id == *id && one.run_state != RunState::Exited)
        });
        self.containers.len() != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cri::observed::{Instance, RunState};

    fn sized(cpu: [&str; 2], memory: [&str; 2]) -> PodSpec {
        let [requests, limits] = [0, 1].map(|side| json!({"cpu": cpu[side], "memory": memory[side]}));
        let container = json!({"name": "c", "resources": {"requests": requests, "limits": limits}});
        serde_json::from_value(json!({"containers": [container]})).unwrap()
    }

    #[test]
    fn an_exited_container_stands_in_for_a_lost_checkpoint() {
        let (old, new) = (sized(["100m", "250m"], ["64Mi", "64Mi"]), sized(["1", "2"], ["1Gi", "1Gi"]));
        let actual = Cgroup { shares: 102, quota: 25_000, period: 100_000, memory: 64 << 20 };
        for (desired, cgroup, expected) in
            [(&old, Some(actual), &old), (&new, Some(actual), &old), (&new, None, &new)]
        {
            let exited = Instance {
                run_state: RunState::Exited,
                cgroup,
                ..Instance::just_started("id", "c", "sandbox")
            };
            let observed = Observed { containers: vec![exited], ..Observed::default() };
            assert_eq!(Allocation::observe(desired, &observed), Allocation::of(expected));
        }
    }

    #[test]
    fn a_checkpoint_is_read_back_and_a_newer_one_is_named_and_kept() {
        let directory = tempfile::tempdir().unwrap();
        let allocation = || Allocation::of(&sized(["1", "2"], ["1Gi", "2Gi"]));
        let unactuated =
            Unactuated { pod: Some(Size { cpu_limit: 7, ..Size::default() }), ..Unactuated::default() };
        let write = |text: &str| std::fs::write(directory.path().join(FILE), text).unwrap();
        write(&json!({"version": 1, "resources": allocation()}).to_string());
        assert_eq!(Allocation::load(directory.path()).unwrap(), (allocation(), Unactuated::default()));
        write("{\"vers");
        allocation().save(directory.path(), &unactuated, true);
        assert_eq!(Allocation::load(directory.path()).unwrap(), (allocation(), unactuated.clone()));
        write(r#"{"version": 2}"#);
        allocation().save(directory.path(), &unactuated, true);
        assert_eq!(Allocation::load(directory.path()), None);
        let error = checkpoint::load::<()>(&directory.path().join(FILE)).unwrap_err();
        assert!(error.to_string().contains("has version 2"));
    }
}
