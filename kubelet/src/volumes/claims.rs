//! Volumes that outlive pods: what a pod's claim is bound to.

use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use client::Object;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};

use super::source::Claim;
use super::{Ready, group, host_path};
use crate::cluster::{Cluster, beside};
use crate::pods::spec;

/// Keeps a claim that is being deleted until no pod uses it.
const PROTECTION: &str = "kubernetes.io/pvc-protection";

/// The persistent volume that a pod's volume stands for. `folder` is the pod's.
pub(super) async fn open(
    cluster: &dyn Cluster,
    pod: &Pod,
    volume: &str,
    Claim { name, read_only, ephemeral }: Claim,
    folder: &Path,
) -> Result<Ready, String> {
    let key = beside(pod, &name);
    let refuse = |why: String| format!("error processing PVC {key}: {why}");
    let claim = cluster.claim(&key).await.map_err(|error| error.to_string());
    let claim =
        claim.and_then(|claim| claim.ok_or_else(|| format!("persistentvolumeclaims {name:?} not found")));
    let claim = claim.map_err(|why| refuse(format!("failed to fetch PVC from API server: {why}")))?;
    let is_ours = claim.metadata.owner_references.iter().flatten().any(|owner| owner.uid == pod.uid());
    if ephemeral && !is_ours {
        return Err(format!("PVC {key} was not created for pod {} (pod is not owner)", pod.key()));
    }
    let bound = bound(&claim).map_err(|why| refuse(why.to_owned()))?;
    let found = cluster.persistent_volume(bound).await.map_err(|error| error.to_string());
    let found = found.and_then(|found| found.ok_or_else(|| format!("persistentvolumes {bound:?} not found")));
    let found = found.map_err(|why| refuse(format!("failed to fetch PV {bound} from API server: {why}")))?;
    let path = path(&found, &claim).map_err(refuse)?;
    // Goes with the pod's volumes. Once given, permissions are the containers' business.
    let given = folder.join("volumes/kubernetes.io~local-volume").join(volume);
    let is_local = found.spec.as_ref().is_some_and(|spec| spec.local.is_some());
    // A reader that changed the group or the SELinux label would lock the writer out.
    let is_managed = is_local && !read_only;
    if is_managed && !given.exists() {
        give(&path, pod).await?;
        std::fs::create_dir_all(&given)
            .map_err(|error| format!("cannot create {}: {error}", given.display()))?;
    }
    let options = found.spec.and_then(|spec| spec.mount_options).unwrap_or_default();
    let ignored = (!options.is_empty()).then_some("the PersistentVolume's mountOptions are not applied");
    Ok(Ready { path, read_only, relabel: is_managed, ignored, ..Ready::default() })
}

/// The volume that the claim has got.
fn bound(claim: &PersistentVolumeClaim) -> Result<&str, &'static str> {
    let is_protected = claim.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == PROTECTION);
    if claim.is_terminating() && !is_protected {
        return Err("PVC is being deleted");
    }
    if claim.status.as_ref().and_then(|status| status.phase.as_deref()) != Some("Bound") {
        return Err("PVC is not bound");
    }
    let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    name.filter(|name| !name.is_empty()).ok_or("PVC has empty pvc.Spec.VolumeName")
}

fn path(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<PathBuf, String> {
    let (name, spec) = (volume.name(), volume.spec.clone().unwrap_or_default());
    let holder = spec.claim_ref.and_then(|claim| claim.uid).unwrap_or_default();
    if holder != claim.uid() {
        let why = "does not point to claim.UID";
        return Err(format!(
            "found PV object {name} but its pv.Spec.ClaimRef.UID {holder} {why} {}",
            claim.uid()
        ));
    }
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err(format!("volume {name} has volumeMode Block, but is specified in volumeMounts"));
    }
    if let Some(source) = &spec.host_path {
        host_path::check(source)?;
        return Ok(PathBuf::from(&source.path));
    }
    let local = spec.local.ok_or_else(|| {
        format!("volume {name} is neither hostPath nor local: this kubelet supports no others, and no CSI")
    })?;
    if Path::new(&local.path).is_dir() {
        Ok(PathBuf::from(local.path))
    } else if Path::new(&local.path).exists() {
        Err(format!("path {:?} is not a directory: this kubelet does not mount block devices", local.path))
    } else {
        Err(format!("path {:?} does not exist", local.path))
    }
}

/// Lets the pod's group read and write all that is on the volume.
async fn give(root: &Path, pod: &Pod) -> Result<(), String> {
    let Some(group) = group(pod) else { return Ok(()) };
    let context = spec::of(pod).security_context.as_ref();
    let policy = context.and_then(|context| context.fs_group_change_policy.as_deref());
    let is_given =
        std::fs::metadata(root).is_ok_and(|root| root.gid() == group && root.mode() & 0o2770 == 0o2770);
    if policy == Some("OnRootMismatch") && is_given {
        return Ok(());
    }
    let folder = root.to_owned();
    let walk = tokio::task::spawn_blocking(move || give_all(&folder.canonicalize()?, group)).await;
    let given = walk.map_err(std::io::Error::other).and_then(|given| given);
    given.map_err(|error| format!("cannot give {} to group {group}: {error}", root.display()))
}

fn give_all(path: &Path, group: u32) -> std::io::Result<()> {
    let found = std::fs::symlink_metadata(path)?;
    if found.is_dir() {
        for entry in std::fs::read_dir(path)? {
            give_all(&entry?.path(), group)?;
        }
    }
    lchown(path, None, Some(group))?;
    if found.is_symlink() {
        return Ok(());
    }
    let more = if found.is_dir() { 0o2770 } else { 0o660 };
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(found.mode() | more))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_claim_that_is_bound_and_stays_can_be_mounted() {
        let claim = |metadata: &str, phase: &str| {
            let text = format!(
                r#"{{"metadata": {{{metadata}}}, "spec": {{"volumeName": "v"}}, "status": {{"phase": "{phase}"}}}}"#
            );
            let claim: PersistentVolumeClaim = serde_json::from_str(&text).unwrap();
            bound(&claim).map(str::to_owned)
        };
        let deleted = r#""deletionTimestamp": "2026-01-01T00:00:00Z""#;
        let protected = format!(r#"{deleted}, "finalizers": ["{PROTECTION}"]"#);
        assert_eq!(claim("", "Bound").as_deref(), Ok("v"));
        assert_eq!(claim("", "Pending"), Err("PVC is not bound"));
        assert_eq!(claim(deleted, "Bound"), Err("PVC is being deleted"));
        assert_eq!(claim(&protected, "Bound").as_deref(), Ok("v"));
    }

    #[test]
    fn a_volume_is_for_its_claim_alone_and_must_be_there() {
        let folder = tempfile::tempdir().unwrap();
        let claim: PersistentVolumeClaim = serde_json::from_str(r#"{"metadata": {"uid": "c"}}"#).unwrap();
        let open = |uid: &str, path: &Path| {
            let volume = serde_json::json!({
                "metadata": {"name": "v"},
                "spec": {"claimRef": {"uid": uid}, "local": {"path": path}}
            });
            super::path(&serde_json::from_value(volume).unwrap(), &claim)
        };
        assert_eq!(open("c", folder.path()).as_deref(), Ok(folder.path()));
        assert!(open("c", &folder.path().join("x")).unwrap_err().ends_with("does not exist"));
        assert!(open("d", folder.path()).unwrap_err().contains("does not point to claim.UID c"));
    }
}
