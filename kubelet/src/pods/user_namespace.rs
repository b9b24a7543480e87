//! User namespaces (KEP-127): each pod with `hostUsers: false` gets its own range of host IDs.
//!
//! The range is recorded in the pod's directory, in upstream's file, and is free again once that is removed.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;

use client::Object;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Shared;
use crate::cri::message::{IdMapping, NamespaceMode, UserNamespace};
use crate::host::{checkpoint, files};
use crate::spec;

const FILE: &str = "userns";
const IDS_PER_POD: u32 = 1 << 16;
/// All but the host's own IDs and the last block, which holds the invalid ID 2^32 - 1.
const DEFAULT_IDS: Range<u32> = IDS_PER_POD..u32::MAX - IDS_PER_POD + 1;

/// Held from reading the ranges in use to recording a new one.
static ALLOCATING: Mutex<()> = Mutex::new(());

/// The pod's user namespace, allocated on the first call; `None` for a pod with the host's users.
pub(super) fn get_or_allocate(shared: &Shared, pod: &Pod) -> io::Result<Option<UserNamespace>> {
    if spec::of(pod).host_users != Some(false) {
        return Ok(None);
    }
    let host_id = allocate(&shared.settings.pod_directory(pod.uid()), Path::new("/etc"), rand::random())?;
    let ids = vec![IdMapping { host_id, container_id: 0, length: IDS_PER_POD }];
    Ok(Some(UserNamespace { mode: NamespaceMode::Pod as i32, uids: ids.clone(), gids: ids }))
}

/// Fails unless the runtime handler declares the feature: an older one would run the pod with the host's users.
pub(super) fn check_support(shared: &Shared, pod: &Pod, handler: &str) -> Result<(), String> {
    if spec::of(pod).host_users != Some(false) || shared.node.handler(handler).user_namespaces {
        return Ok(());
    }
    let who =
        if handler.is_empty() { "runtime".to_owned() } else { format!("RuntimeClass handler {handler:?}") };
    Err(format!("can't set `spec.hostUsers: false`, {who} does not support user namespaces"))
}

/// The first host ID of the pod that has this directory. `random` selects a new range, so that a pod is unlikely to
/// own the files that a deleted pod, or one on another node, has left.
fn allocate(directory: &Path, etc: &Path, random: u16) -> io::Result<u32> {
    let _allocating = ALLOCATING.lock();
    if let Some(first) = recorded(directory)? {
        return Ok(first);
    }
    let mut used = BTreeSet::new();
    for other in std::fs::read_dir(directory.parent().expect("pods have a common directory"))? {
        let other = other?;
        if other.file_type()?.is_dir() {
            used.extend(recorded(&other.path())?);
        }
    }
    let ids = available(etc)?;
    let ranges = ids.clone().step_by(IDS_PER_POD as usize);
    let free = Vec::from_iter(ranges.filter(|first| !used.contains(first)));
    let first = usize::from(random).checked_rem(free.len()).map(|index| free[index]);
    let first = first.ok_or_else(|| io::Error::other(format!("all IDs in {ids:?} belong to other pods")))?;
    let ids = json!([{"hostId": first, "containerId": 0, "length": IDS_PER_POD}]);
    checkpoint::save(&directory.join(FILE), json!({"uidMappings": ids, "gidMappings": ids}), true)
        .map_err(io::Error::other)?;
    Ok(first)
}

fn recorded(directory: &Path) -> io::Result<Option<u32>> {
    let path = directory.join(FILE);
    let Some(mappings) = checkpoint::load::<Value>(&path).map_err(io::Error::other)? else { return Ok(None) };
    let ids = &mappings["uidMappings"][0];
    let first = ids["hostId"].as_u64().and_then(|first| u32::try_from(first).ok());
    let first = first.filter(|first| first.is_multiple_of(IDS_PER_POD) && ids["length"] == IDS_PER_POD);
    let invalid = || format!("{}: not an aligned range of {IDS_PER_POD} IDs", path.display());
    first.map(Some).ok_or_else(|| io::Error::other(invalid()))
}

/// The subordinate IDs of the user `kubelet`, or [`DEFAULT_IDS`] if it has none.
fn available(etc: &Path) -> io::Result<Range<u32>> {
    let entries = |file: &str| -> io::Result<Vec<String>> {
        let text = files::optional(std::fs::read_to_string(etc.join(file)))?.unwrap_or_default();
        Ok(text.lines().filter_map(|line| line.trim().strip_prefix("kubelet:")).map(str::to_owned).collect())
    };
    let parse = |entry: &str| {
        let (first, count) = entry.split_once(':')?;
        let (first, count) = (first.parse::<u32>().ok()?, count.parse::<u32>().ok()?);
        let is_valid = [first, count].iter().all(|number| *number > 0 && number.is_multiple_of(IDS_PER_POD));
        is_valid.then(|| first..first.saturating_add(count).min(DEFAULT_IDS.end))
    };
    let ids = match (entries("subuid")?.as_slice(), entries("subgid")?.as_slice()) {
        ([], []) => Some(DEFAULT_IDS),
        ([users], [groups]) if users == groups => parse(users),
        _ => None,
    };
    ids.ok_or_else(|| {
        io::Error::other(format!(
            "/etc/subuid and /etc/subgid must each have the same single entry kubelet:FIRST:COUNT, \
             with positive multiples of {IDS_PER_POD}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn etc(subuid: &str, subgid: &str) -> tempfile::TempDir {
        let etc = tempfile::tempdir().unwrap();
        std::fs::write(etc.path().join("subuid"), subuid).unwrap();
        std::fs::write(etc.path().join("subgid"), subgid).unwrap();
        etc
    }

    #[test]
    fn a_range_is_kept_until_the_pods_directory_is_removed() {
        let (pods, etc) =
            (tempfile::tempdir().unwrap(), etc("kubelet:131072:131072", "kubelet:131072:131072"));
        let first =
            |uid: &str| allocate(&pods.path().join(uid), etc.path(), 0).map_err(|error| error.to_string());
        assert_eq!([first("a"), first("b"), first("a")], [Ok(131_072), Ok(196_608), Ok(131_072)]);
        assert!(first("c").unwrap_err().contains("belong to other pods"));
        std::fs::remove_file(pods.path().join("a").join(FILE)).unwrap();
        assert_eq!(first("c"), Ok(131_072));
        std::fs::write(pods.path().join("b").join(FILE), "{").unwrap();
        assert!(first("d").unwrap_err().contains("b/userns"), "its range may be in use");
    }

    #[test]
    fn subordinate_ids_must_be_aligned_and_above_the_hosts() {
        for (subuid, subgid, expected) in [
            ("anna:100000:65536", "", Some(65_536..4_294_901_760)),
            ("anna:1:1\nkubelet:65536:65536", "kubelet:65536:65536", Some(65_536..131_072)),
            ("kubelet:65536:4294901760", "kubelet:65536:4294901760", Some(65_536..4_294_901_760)),
            ("kubelet:65536:65536", "", None),
            ("kubelet:0:65536", "kubelet:0:65536", None),
            ("kubelet:100000:65536", "kubelet:100000:65536", None),
        ] {
            assert_eq!(available(etc(subuid, subgid).path()).ok(), expected, "{subuid}");
        }
    }

    #[test]
    fn the_random_number_selects_among_the_free_ranges() {
        let pods = tempfile::tempdir().unwrap();
        let etc = etc("kubelet:65536:196608", "kubelet:65536:196608");
        let first = |uid| allocate(&pods.path().join(uid), etc.path(), 2).unwrap();
        assert_eq!(["a", "b", "c"].map(first), [196_608, 65_536, 131_072]);
    }
}
