//! The cgroups of a pod that do not have the allocated resources yet.
//!
//! Containers are named by runtime ID, so a replacement, which starts with the allocated resources, never lags.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PodSpec, ResourceRequirements};
use serde::{Deserialize, Serialize};

use crate::observed::{Life, Observed};
use crate::resources::Size;
use crate::spec;

/// What a running container still has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// As its spec said.
    pub(crate) resources: ResourceRequirements,
    /// With the limits that it inherited from the pod.
    pub(crate) size: Size,
}

/// Empty unless a resize is in progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lag {
    /// What the pod's cgroup has.
    pub(crate) pod: Option<Size>,
    /// By runtime ID.
    pub(crate) containers: BTreeMap<String, Applied>,
}

impl Lag {
    /// Whether everything has the allocated resources.
    pub(crate) fn is_empty(&self) -> bool {
        self.pod.is_none() && self.containers.is_empty()
    }

    /// Takes a change of the allocated resources.
    pub(crate) fn note(&mut self, before: &PodSpec, after: &PodSpec, observed: &Observed) {
        if !observed.sandboxes.is_empty() {
            self.pod.get_or_insert_with(|| Size::of_pod(before));
        }
        for instance in observed.containers.iter().filter(|one| one.life == Life::Running) {
            let find = |pod_spec| spec::find(pod_spec, &instance.name).map(|(_, container)| container);
            let Some((old, new)) = find(before).zip(find(after)) else { continue };
            let applied = self.containers.remove(&instance.id).unwrap_or_else(|| Applied {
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
        self.containers
            .retain(|id, _| observed.containers.iter().any(|one| one.id == *id && one.life != Life::Exited));
        self.containers.len() != before
    }
}
