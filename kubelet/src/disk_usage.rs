//! What a pod keeps on the node's disks: writable layers, logs and volumes.

use std::collections::BTreeMap;
use std::ops::Add;

use client::Object;
use k8s_openapi::api::core::v1::Pod;

use crate::node::usage::{Disk, Use};
use crate::pods::Shared;
use crate::volumes::VolumeStats;
use crate::{logs, spec};

/// What one container keeps.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ContainerStorage {
    /// The writable layer of the instance that runs.
    pub(crate) layer: Disk,
    /// The logs of all instances.
    pub(crate) logs: Disk,
}

/// What one pod keeps. What cannot be measured counts as nothing.
#[derive(Clone, Default)]
pub(crate) struct PodStorage {
    /// By name.
    pub(crate) containers: BTreeMap<String, ContainerStorage>,
    /// Its volumes of all kinds.
    pub(crate) volumes: Vec<VolumeStats>,
}

impl PodStorage {
    /// `running` has the runtime's numbers of at least this pod's containers.
    pub(crate) async fn measure(shared: &Shared, pod: &Pod, running: &[Use]) -> Self {
        Self { containers: containers(shared, pod, running).await, volumes: shared.volumes.stats(pod).await }
    }

    /// The pod's ephemeral storage, which its limit applies to.
    pub(crate) fn total(&self) -> Disk {
        let volumes = self.volumes.iter().filter(|one| one.is_ephemeral_storage).map(|one| Disk {
            bytes: one.usage.used_bytes.unwrap_or_default(),
            inodes: one.usage.inodes_used.unwrap_or_default(),
        });
        self.containers
            .values()
            .map(|one| one.layer + one.logs)
            .chain(volumes)
            .fold(Disk::default(), Add::add)
    }
}

/// What each container of the pod keeps, by name.
pub(crate) async fn containers(
    shared: &Shared,
    pod: &Pod,
    running: &[Use],
) -> BTreeMap<String, ContainerStorage> {
    let directory = logs::pod_folder(&shared.settings.pod_logs_dir, pod);
    let names: Vec<_> = spec::all(spec::of(pod)).map(|(_, container)| container.name.clone()).collect();
    let mut all = BTreeMap::new();
    for name in names {
        let own = running.iter().find(|one| one.uid == pod.uid() && one.container == name);
        let (layer, logs) =
            (own.map(|one| one.layer).unwrap_or_default(), Disk::of(directory.join(&name)).await);
        all.insert(name, ContainerStorage { layer, logs });
    }
    all
}
