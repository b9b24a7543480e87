//! Which volumes a pod uses, and which of them must be refreshed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Volume, VolumeProjection};

use super::MountedVolumes;
use super::pod_certificates::SourceId;
use super::source::{VolumeSource, classify};
use crate::cluster::Source;
use crate::spec;

/// The ConfigMaps and Secrets that the pod's volumes project.
pub(crate) fn sources(pod: &Pod) -> impl Iterator<Item = (Source, String)> {
    let volumes = spec::of(pod).volumes.iter().flatten();
    let projections = volumes.flat_map(|volume| match classify("", volume) {
        Ok(VolumeSource::Projected(source)) => source.projections,
        _ => Vec::new(),
    });
    projections.flat_map(|projection| {
        let map = projection.config_map.map(|source| (Source::ConfigMap, source.name));
        map.into_iter().chain(projection.secret.map(|source| (Source::Secret, source.name)))
    })
}

/// The sources of one type in the pod's `projected` volumes.
pub(super) fn projected_sources<T>(
    pod: &Pod,
    of_type: fn(&VolumeProjection) -> Option<&T>,
) -> Vec<(SourceId, &T)> {
    let mut found = Vec::new();
    for volume in spec::of(pod).volumes.iter().flatten() {
        let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        for (index, source) in sources.enumerate() {
            found.extend(of_type(source).map(|source| ((volume.name.clone(), index), source)));
        }
    }
    found
}

/// Whether the pod has volumes that must be kept up to date.
pub(crate) fn needs_refresh(pod: &Pod) -> bool {
    spec::of(pod).volumes.iter().flatten().any(has_projected_files)
}

/// Whether the pod has claims, NFS or CSI volumes.
pub(crate) fn has_external(pod: &Pod) -> bool {
    spec::of(pod).volumes.iter().flatten().any(is_external)
}

pub(super) fn is_external(volume: &Volume) -> bool {
    volume.persistent_volume_claim.is_some()
        || volume.ephemeral.is_some()
        || volume.csi.is_some()
        || volume.nfs.is_some()
}

pub(super) fn has_projected_files(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
}

/// Whether `mounted` has every volume that the pod's containers use: an ephemeral container may add one.
pub(crate) fn are_all_mounted(pod: &Pod, mounted: &MountedVolumes) -> bool {
    mounted_names(pod).iter().all(|name| mounted.contains_key(name))
}

/// Volumes that containers mount, or read environment variables from.
pub(super) fn mounted_names(pod: &Pod) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (_, container) in spec::all_containers(spec::of(pod)) {
        names.extend(container.volume_mounts.iter().flatten().map(|mount| mount.name.clone()));
        names.extend(container.volume_devices.iter().flatten().map(|device| device.name.clone()));
        let files =
            container.env.iter().flatten().filter_map(|one| one.value_from.as_ref()?.file_key_ref.as_ref());
        names.extend(files.map(|file| file.volume_name.clone()));
    }
    names
}

/// The pod's `fsGroup`.
pub(super) fn group(pod: &Pod) -> Option<u32> {
    let context = spec::of(pod).security_context.as_ref()?;
    context.fs_group.and_then(|group| u32::try_from(group).ok())
}
