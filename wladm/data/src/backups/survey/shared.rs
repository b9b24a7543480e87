//! Compares shared volumes with their filesystems, as far as this host has those mounted. They are on no one node, and
//! so in no report.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use api::local_volume::PROVISIONER;
use client::{Client, ListOptions};
use k8s_openapi::api::storage::v1::StorageClass;
use wladm_host::health::Failure;

use super::{RESPONSE_TIMEOUT, Survey};
use crate::blocking::detached;
use crate::volumes::finding::{Finding, Impact};
use crate::volumes::location::is_volume_name;
use crate::volumes::location::record::entries;
use crate::volumes::model::Volume;

pub async fn findings(client: &Client, survey: &Survey) -> Result<Vec<Finding>> {
    let classes = client.api::<StorageClass>().list("", &ListOptions::default()).await?;
    let built_in = classes.into_iter().filter(|class| class.provisioner == PROVISIONER);
    let paths = BTreeSet::from_iter(built_in.filter_map(|class| class.parameters?.remove("sharedPath")));
    let mounts = process::mounts::points(process::mounts::MOUNT_INFO)?;

    let mut found = Vec::new();
    for path in paths.into_iter().map(PathBuf::from).filter(|path| mounts.contains(path)) {
        let directory = path.clone();
        let expected = Vec::from_iter(directories(survey, &path).map(|(_, path)| path.to_owned()));
        // A network filesystem may hang.
        let listed =
            tokio::time::timeout(RESPONSE_TIMEOUT, detached(move || list(&directory, expected))).await;
        match listed.context("no response").flatten() {
            Ok(listed) => found.extend(compare(survey, &path, &listed)),
            Err(error) => {
                let cause = format!("the volumes in {} are unknown ({error:#})", path.display());
                found.push(finding(Impact::Notice, "VolumesUnknown", cause, "check that mount on this host"));
            }
        }
    }
    Ok(found)
}

pub(super) fn compare(survey: &Survey, mount_point: &Path, listed: &[(String, PathBuf)]) -> Vec<Finding> {
    let mut found = Vec::new();
    let known = BTreeSet::from_iter(survey.volumes.iter().filter_map(Volume::directory_name));
    for (name, path) in listed {
        if is_volume_name(name) && !known.contains(name.as_str()) && !survey.changing.contains(name) {
            let cause = format!("the shared directory {} has no PersistentVolume", path.display());
            let remedy =
                "unless it is another cluster's, move its files into a new claim's directory, or delete it";
            found.push(finding(Impact::Stray, "VolumeUnclaimed", cause, remedy));
        }
    }

    for (volume, path) in directories(survey, mount_point) {
        if listed.iter().all(|(_, other)| other != path) {
            let cause = format!("the directory {} of {} is missing", path.display(), volume.label());
            let remedy = "restore it from a backup of the shared filesystem, or delete the claim";
            found.push(finding(Impact::Fault, "VolumeMissing", cause, remedy));
        }
    }
    found
}

/// The claimed volumes in a shared filesystem, each with its directory.
fn directories<'a>(
    survey: &'a Survey,
    mount_point: &'a Path,
) -> impl Iterator<Item = (&'a Volume, &'a Path)> {
    let claimed = survey.volumes.iter().filter(|volume| volume.is_built_in() && volume.claim().is_some());
    claimed
        .filter_map(|volume| Some((volume, Path::new(volume.spec.host_path.as_ref()?.path.as_deref()?))))
        .filter(move |(_, path)| path.parent() == Some(mount_point))
}

/// The names and paths in a shared filesystem. Blocks.
fn list(mount_point: &Path, expected: Vec<PathBuf>) -> Result<Vec<(String, PathBuf)>> {
    let mut listed = entries(mount_point)?;

    // The lookup is no repetition: an NFS client may list a directory from its cache.
    for path in expected {
        if listed.iter().all(|(_, other)| *other != path) && path.try_exists()? {
            listed.push((path.file_name().unwrap_or_default().to_string_lossy().into_owned(), path));
        }
    }
    Ok(listed)
}

fn finding(impact: Impact, reason: &str, cause: String, remedy: &str) -> Finding {
    Finding { impact, nodes: Vec::new(), failure: Failure::new(reason, cause, remedy) }
}
