//! The node's half of the `windlass.dev/local` provisioner: creates, expands and deletes volumes as the
//! controller orders in the Node's annotations.
//!
//! Whoever has the node's credentials can write those, so an order alone erases no data: the PersistentVolume,
//! which no node can change, must agree.

use std::collections::HashSet;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::local_volume::{Hold, NODE, ORDER_PREFIX};
use client::{Client, Error, Key, Next, PatchKind};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use parking_lot::Mutex;
use process::error_chain;
use serde_json::json;
use tracing::{info, warn};

use super::sized::{self, SizedVolume, SizedVolumes};
use super::users::VolumeUsers;
use super::{blocking, operations, shared, unmount};
use crate::error::io_error;
use crate::host::files::{ignoring, optional};
use crate::host::selinux::Label;

/// The mode of a directory whose creation is not finished.
const UNFINISHED: u32 = 0;
/// The binder's `status.reason` of a volume whose claim was gone before it was bound.
const NEVER_BOUND: &str = "NeverBound";
/// Less than a backup and a restore take.
const MAX_RELEASE_AGE: SignedDuration = SignedDuration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Order {
    Create,
    /// Creates a volume that holds at most this many bytes.
    CreateSized(u64),
    /// Creates a directory in the shared filesystem with this mount point.
    CreateShared(PathBuf),
    Grow(u64),
    Delete,
    /// Deletes a shared volume. Its mount point comes from the PersistentVolume that confirms the order.
    DeleteShared(Option<PathBuf>),
    DeleteSharedIfEmpty(PathBuf),
    /// For a claim that has left the node. Also what a `delete` becomes if no PersistentVolume confirms it.
    DeleteIfEmpty,
}

impl Order {
    fn storage(&self) -> Storage {
        match self {
            Self::CreateShared(_) | Self::DeleteShared(_) | Self::DeleteSharedIfEmpty(_) => Storage::Shared,
            Self::Create | Self::CreateSized(_) | Self::Grow(_) | Self::Delete | Self::DeleteIfEmpty => {
                Storage::Local
            }
        }
    }

    fn mount_point(&self) -> Option<&Path> {
        match self {
            Self::CreateShared(path) | Self::DeleteShared(Some(path)) | Self::DeleteSharedIfEmpty(path) => {
                Some(path)
            }
            _ => None,
        }
    }
}

/// Where an order is carried out. Each has its own workers, so that a hung shared filesystem delays no local volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    Local,
    Shared,
}

/// Carries out the orders for one node.
pub(super) struct Provisioner {
    pub(super) client: Client,
    pub(super) node: Key,
    pub(super) directory: PathBuf,
    pub(super) users: Arc<VolumeUsers>,
    pub(super) sized: SizedVolumes,
    /// The volumes whose order to delete was withdrawn, for the controller to repeat.
    pub(super) questioned: Mutex<HashSet<String>>,
}

/// The names of the volumes with an order that has no response yet.
pub(super) fn requested_volumes(node: &Node) -> impl Iterator<Item = (&str, Storage)> {
    orders(node).map(|(name, order)| (name, order.storage()))
}

fn orders(node: &Node) -> impl Iterator<Item = (&str, Order)> {
    node.metadata.annotations.iter().flatten().filter_map(|(key, value)| {
        let order = match value.split_once(':').unwrap_or((value, "")) {
            ("create", "") => Order::Create,
            ("create", bytes) => Order::CreateSized(bytes.parse().ok()?),
            ("create-shared", mount_point) => Order::CreateShared(mount_point.into()),
            ("grow", bytes) => Order::Grow(bytes.parse().ok()?),
            ("delete", "") => Order::Delete,
            ("delete-shared", "") => Order::DeleteShared(None),
            ("delete-if-empty", _) => Order::DeleteIfEmpty,
            _ => return None,
        };
        Some((key.strip_prefix(ORDER_PREFIX)?, order))
    })
}

/// Whether the built-in provisioner made the volume on a node's disk.
pub(super) fn is_provisioned(volume: &PersistentVolume) -> bool {
    volume.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(NODE))
}

impl Provisioner {
    /// Mounts all sized volumes, so that backups and administrators find the data of those without a pod.
    pub(super) async fn mount_all(self: Arc<Self>) {
        let directory = self.directory.clone();
        let names =
            operations::slow(&self.directory, move || Ok(Vec::from_iter(sized::names(&directory)))).await;
        for name in names.into_iter().flatten().filter(|name| is_volume_name(name)) {
            let (this, path) = (self.clone(), self.directory.join(&name));
            if let Err(error) = blocking(move || this.sized.lock(&std::path::absolute(path)?)?.mount()).await
            {
                warn!(volume = name, error = error_chain(&error), "cannot mount a sized volume");
            }
        }
    }

    /// Mounts the PersistentVolume at its path if it is a sized one, and returns whether it is.
    pub(super) async fn prepare(self: &Arc<Self>, volume: &PersistentVolume) -> io::Result<bool> {
        let Some((spec, local)) = volume.spec.as_ref().and_then(|spec| Some((spec, spec.local.as_ref()?)))
        else {
            return Ok(false);
        };
        let (this, path) = (self.clone(), PathBuf::from(&local.path));
        if !path.file_name().and_then(|name| name.to_str()).is_some_and(is_volume_name) {
            return Ok(false);
        }

        let probed = path.clone();
        let has_image = operations::quick(&path, move || io::Result::Ok(sized::has_image(&probed))).await?;
        if is_provisioned(volume) && local.fs_type.as_deref() == Some(sized::FS_TYPE) {
            let capacity = api::pod::parsed(spec.capacity.as_ref()).remove("storage").unwrap_or_default();
            blocking(move || this.sized.lock(&path)?.prepare(capacity.value().unsigned_abs())).await?;
        } else if has_image {
            // A PersistentVolume that an administrator wrote for a retained image.
            blocking(move || this.sized.lock(&path)?.mount()).await?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Carries out the order for a volume, if the live Node has one for that storage, and writes the response.
    pub(super) async fn reconcile(self: Arc<Self>, name: String, storage: Storage) -> Result<Next, Error> {
        let nodes = self.client.api::<Node>();
        let Some(node) = nodes.get(&self.node).await? else { return Ok(Next::Wait) };
        let Some((_, order)) =
            orders(&node).find(|(ordered, order)| *ordered == name && order.storage() == storage)
        else {
            return Ok(Next::Wait);
        };
        let respond = async |response: Option<String>| {
            let annotations = json!({format!("{ORDER_PREFIX}{name}"): response});
            let metadata =
                json!({"resourceVersion": node.metadata.resource_version, "annotations": annotations});
            nodes.patch(&self.node, PatchKind::Merge, &json!({"metadata": metadata})).await
        };

        let deletes = matches!(order, Order::Delete | Order::DeleteShared(_));
        let volume = if deletes { self.live_volume(&name).await? } else { None };
        // An old order may be out of a backup, and have been called off since. Only a running controller repeats it,
        // and a restore retains such volumes before it starts one.
        let is_repeated = self.questioned.lock().remove(&name);
        if !is_repeated && volume.as_ref().is_some_and(|volume| is_old_release(volume, Timestamp::now())) {
            respond(None).await?;
            self.questioned.lock().insert(name.clone());
            return Ok(Next::Wait);
        }

        let order = match order {
            Order::Delete => confirm(volume.as_ref(), &self.node.name),
            Order::DeleteShared(_) => {
                let mount_point = volume.as_ref().and_then(shared::mount_point);
                confirm(volume.as_ref(), &self.node.name).map(|allowed| match (allowed, mount_point) {
                    (Order::DeleteIfEmpty, Some(mount_point)) => Order::DeleteSharedIfEmpty(mount_point),
                    (_, mount_point) => Order::DeleteShared(mount_point),
                })
            }
            Order::DeleteIfEmpty => {
                confirm_abandoned(self.live_volume(&name).await?.as_ref(), &self.node.name)
            }
            Order::Grow(bytes) => {
                confirm_grow(self.live_volume(&name).await?.as_ref(), &self.node.name, bytes)
            }
            other => Ok(other),
        };
        let done = match order.clone() {
            Ok(confirmed) => self.clone().carry_out(confirmed, name.clone()).await,
            Err(why) => Err(io::Error::other(why)),
        };
        match &done {
            Ok(response) => info!(volume = name, response, "handled a local volume request"),
            Err(error) => {
                warn!(volume = name, ?order, error = error_chain(error), "cannot provision a local volume")
            }
        }
        let response = done.unwrap_or_else(|error| format!("failed:{}", error_chain(&error)));
        respond(Some(response)).await?;
        Ok(Next::Wait)
    }

    async fn carry_out(self: Arc<Self>, order: Order, name: String) -> io::Result<String> {
        let mount_point = order.mount_point().map(Path::to_owned);
        let work = move || execute(order, &self.directory, &name, &self.users, &self.sized);
        let Some(mount_point) = mount_point else { return blocking(work).await };

        // After a failure the controller turns to another node. A deletion that has begun is never given up, since it
        // would go on unnoticed when the filesystem recovers.
        shared::check_responds(&mount_point).await?;
        operations::slow(&mount_point, work).await
    }

    async fn live_volume(&self, name: &str) -> Result<Option<PersistentVolume>, Error> {
        match self.client.api::<PersistentVolume>().get(&Key::new("", name)).await {
            // The Node authorizer returns 403 both for a missing volume and for another node's.
            Err(error) if error.code() == Some(403) => Ok(None),
            found => found,
        }
    }
}

fn is_old_release(volume: &PersistentVolume, now: Timestamp) -> bool {
    let released = volume.status.as_ref().filter(|status| status.phase.as_deref() == Some("Released"));
    let time = released.and_then(|status| status.last_phase_transition_time.as_ref());
    time.is_some_and(|time| now.duration_since(time.0).abs() > MAX_RELEASE_AGE)
}

/// Growing imports a plain directory, so the live PersistentVolume must be a sized one.
fn confirm_grow(volume: Option<&PersistentVolume>, node: &str, bytes: u64) -> Result<Order, String> {
    let owner = volume.and_then(|volume| volume.metadata.annotations.as_ref()?.get(NODE));
    let fs_type = volume.and_then(|volume| volume.spec.as_ref()?.local.as_ref()?.fs_type.as_deref());
    if owner.is_some_and(|owner| owner == node) && fs_type == Some(sized::FS_TYPE) {
        return Ok(Order::Grow(bytes));
    }
    Err("this node can read no PersistentVolume that gives the volume an enforced size here".to_owned())
}

/// Even an empty directory stays if a readable PersistentVolume of its name may be on this node.
fn confirm_abandoned(volume: Option<&PersistentVolume>, node: &str) -> Result<Order, String> {
    let owner = volume.and_then(|volume| volume.metadata.annotations.as_ref()?.get(NODE));
    if volume.is_none() || owner.is_some_and(|owner| owner != node) {
        return Ok(Order::DeleteIfEmpty);
    }
    Err("the directory has a PersistentVolume".to_owned())
}

/// What the live PersistentVolume allows of an order to delete its directory.
fn confirm(volume: Option<&PersistentVolume>, node: &str) -> Result<Order, String> {
    let Some(volume) = volume else { return Ok(Order::DeleteIfEmpty) };
    let owner = volume.metadata.annotations.as_ref().and_then(|annotations| annotations.get(NODE));
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let why = if owner.is_none_or(|owner| owner != node) {
        "was not provisioned on this node"
    } else if phase != Some("Released") {
        "is not Released"
    } else if policy != Some("Delete") {
        "does not have the reclaim policy Delete"
    } else if Hold::of(volume).is_some() {
        "has a hold"
    } else if volume.status.as_ref().and_then(|status| status.reason.as_deref()) == Some(NEVER_BOUND) {
        // No pod has written through this object, so any data is older, and was not released with it.
        return Ok(Order::DeleteIfEmpty);
    } else {
        return Ok(Order::Delete);
    };
    Err(format!("the PersistentVolume {why}"))
}

fn is_volume_name(name: &str) -> bool {
    let is_uuid = |text: &str| uuid::Uuid::try_parse(text).is_ok_and(|uuid| uuid.to_string() == text);
    name.strip_prefix("pvc-").is_some_and(is_uuid)
}

/// Returns the response to the order. Repeating an order has no further effect.
fn execute(
    order: Order,
    parent: &Path,
    name: &str,
    users: &VolumeUsers,
    sized: &SizedVolumes,
) -> io::Result<String> {
    if !is_volume_name(name) {
        return Err(io::Error::other(format!("{name:?} is not a name of the form pvc-UUID")));
    }
    let parent = std::path::absolute(parent)?;
    let path = parent.join(name);
    let is_new = !path.exists() && !sized::has_image(&path);
    let created = |result: io::Result<()>| match result {
        Ok(()) => Ok(format!("created:{}", path.display())),
        Err(error) => {
            // The controller reschedules the claim, and sends this node no further order.
            if is_new && let Err(error) = remove_empty(&path, users, sized) {
                warn!(volume = name, error = error_chain(&error), "cannot clean up a failed volume");
            }
            Err(io_error(format!("cannot create {}", path.display()), error))
        }
    };
    match order {
        Order::Create => created(create(&parent, &path, || create_directory(&path))),
        Order::CreateSized(bytes) => created(create(&parent, &path, || sized.lock(&path)?.create(bytes))),
        Order::CreateShared(mount_point) => {
            let filesystem = shared::open(&mount_point)?;
            let path = mount_point.join(name);
            let made = create_directory(&path).and_then(|()| filesystem.sync_all());
            made.map_err(|error| io_error(format!("cannot create {}", path.display()), error))?;
            Ok(format!("created:{}", path.display()))
        }
        Order::DeleteShared(None) => Err(io::Error::other("this node can read no such shared volume")),
        Order::DeleteShared(Some(mount_point)) => {
            let _filesystem = shared::open(&mount_point)?;
            execute(Order::Delete, &mount_point, name, users, sized)
        }
        Order::DeleteSharedIfEmpty(mount_point) => {
            let _filesystem = shared::open(&mount_point)?;
            execute(Order::DeleteIfEmpty, &mount_point, name, users, sized)
        }
        Order::Delete | Order::DeleteIfEmpty
            if parent.ancestors().any(|path| path.is_symlink() && !path.exists()) =>
        {
            Err(io::Error::other(format!("the disk of {} is missing", parent.display())))
        }
        Order::Grow(bytes) => sized.lock(&path)?.grow(bytes).map(|()| format!("grown:{bytes}")),
        Order::Delete => delete(&parent, name, users, sized).map(|()| "deleted".to_owned()),
        Order::DeleteIfEmpty => remove_empty(&path, users, sized).map(|()| "deleted".to_owned()),
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(UNFINISHED).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => {}
        created => created?,
    }
    if path.metadata()?.mode() & 0o777 == UNFINISHED {
        // The runtime relabels a volume only for a pod that may write to it.
        Label::Shared.apply_if_enabled(path);
        std::fs::set_permissions(path, Permissions::from_mode(0o777))?;
    }
    Ok(())
}

/// Creates the volume at `path` durably with `make`, and its parent before it.
fn create(parent: &Path, path: &Path, make: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    std::fs::create_dir_all(parent)?;
    std::fs::set_permissions(parent, Permissions::from_mode(0o700))?;
    make()?;
    // Any of the parents may be new.
    for directory in path.ancestors() {
        // A read-only root filesystem cannot be synced.
        ignoring(&[ErrorKind::InvalidInput], File::open(directory)?.sync_all())?;
    }
    Ok(())
}

fn remove_empty(path: &Path, users: &VolumeUsers, sized: &SizedVolumes) -> io::Result<()> {
    let deleted = lock_for_deletion(path, sized).and_then(|volume| {
        volume.as_ref().map_or(Ok(()), SizedVolume::delete_if_empty)?;
        optional(users.run_if_unused(path, || std::fs::remove_dir(path)))?;
        volume.map_or(Ok(()), SizedVolume::remove_lock)
    });
    match deleted {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(()),
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Err(io::Error::other(format!(
            "{} holds data, and this node can read no PersistentVolume that releases it",
            path.display()
        ))),
        removed => removed,
    }
}

/// Deletes a volume's directory. It is renamed first, so that no pod can start on a half-deleted volume.
fn delete(parent: &Path, name: &str, users: &VolumeUsers, sized: &SizedVolumes) -> io::Result<()> {
    let (path, trash) = (parent.join(name), parent.join(format!(".deleting-{name}")));
    let directory = ignoring(&[ErrorKind::NotFound, ErrorKind::NotADirectory], File::open(parent.join(".")))?;
    let Some(directory) = directory else { return Ok(()) };
    let volume = lock_for_deletion(&path, sized)?;
    process::remove_tree(&trash)?;

    // A deferred move may put its copy back at the volume's path at any time, so that copy goes first.
    for work in move_directories(parent, name)? {
        optional(std::fs::rename(work, &trash))?;
        process::remove_tree(&trash)?;
    }

    volume.as_ref().map_or(Ok(()), SizedVolume::delete)?;
    users.run_if_unused(&path, || {
        if let Some(point) = unmount::mount_points(&path)?.first() {
            return Err(io::Error::other(format!("{} is a mount point", point.display())));
        }
        let renamed = optional(std::fs::rename(&path, &trash));
        renamed.map(drop).map_err(|error| io_error(format!("cannot remove {}", path.display()), error))
    })?;
    process::remove_tree(&trash)?;
    volume.map_or(Ok(()), SizedVolume::remove_lock)?;
    directory.sync_all()
}

/// The directories in which unfinished moves keep copies of the volume `name`.
fn move_directories(parent: &Path, name: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(parent)? {
        let file_name = entry?.file_name();
        let parts = file_name
            .to_str()
            .and_then(|text| text.strip_prefix(defaults::path::WORK_PREFIX)?.split_once('-'));
        if parts.is_some_and(|(_, volume)| volume == name) {
            found.push(parent.join(file_name));
        }
    }
    Ok(found)
}

/// `None` if the disk is too full for a new lock file. A plain volume has none yet, and must still be deletable.
fn lock_for_deletion<'a>(path: &'a Path, sized: &'a SizedVolumes) -> io::Result<Option<SizedVolume<'a>>> {
    match sized.lock(path) {
        Err(error) if error.kind() == ErrorKind::StorageFull && !sized::has_image(path) => Ok(None),
        locked => locked.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use nix::mount::{MsFlags, mount, umount};

    const NAME: &str = "pvc-0c9f4b0e-5a4c-4c0e-9d59-6f1f6d3e8a01";

    fn execute(order: Order, parent: &Path, name: &str, users: &Arc<VolumeUsers>) -> io::Result<String> {
        let sized = SizedVolumes::new(users.clone(), sized::Space::new(Box::new(|_| None)));
        super::execute(order, parent, name, users, &sized)
    }

    fn node() -> (tempfile::TempDir, PathBuf, Arc<VolumeUsers>) {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("pods")).unwrap();
        let (parent, users) = (root.path().join("volumes"), VolumeUsers::new(root.path()));
        (root, parent, Arc::new(users))
    }

    #[test]
    fn a_repeated_create_keeps_contents_and_permissions() {
        let (_root, parent, users) = node();
        let path = parent.join(NAME);
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
        let create = || execute(Order::Create, &parent, NAME, &users).unwrap();
        assert_eq!(create(), format!("created:{}", path.display()));
        assert_eq!((mode(&parent), mode(&path)), (0o700, 0o777));
        std::fs::write(path.join("data"), "").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o750)).unwrap();
        create();
        assert_eq!((mode(&path), path.join("data").exists()), (0o750, true));
    }

    #[test]
    fn a_deletion_waits_for_a_move_and_takes_the_copy_of_a_deferred_one() {
        let held = json!({
            "metadata": {"annotations": {NODE: "n1", api::local_volume::MOVING_TO: "n2"}},
            "spec": {"persistentVolumeReclaimPolicy": "Delete"},
            "status": {"phase": "Released"},
        });
        let held: PersistentVolume = serde_json::from_value(held).unwrap();
        assert_eq!(confirm(Some(&held), "n1").unwrap_err(), "the PersistentVolume has a hold");

        let (_root, parent, users) = node();
        let own = parent.join(format!(".move-7-{NAME}"));
        let other = parent.join(".move-7-pvc-1c9f4b0e-5a4c-4c0e-9d59-6f1f6d3e8a01");
        for work in [&own, &other] {
            std::fs::create_dir_all(work.join("data/table")).unwrap();
        }

        execute(Order::DeleteIfEmpty, &parent, NAME, &users).unwrap();
        assert!(own.exists());

        execute(Order::Delete, &parent, NAME, &users).unwrap();
        let left = std::fs::read_dir(&parent).unwrap().map(|entry| entry.unwrap().path());
        assert_eq!(Vec::from_iter(left), [other]);
    }

    #[test]
    fn an_order_alone_does_not_convert_a_plain_volume() {
        for (owner, fs_type, expected) in
            [("n1", Some("ext4"), true), ("n2", Some("ext4"), false), ("n1", None, false)]
        {
            let volume = json!({
                "metadata": {"annotations": {NODE: owner}},
                "spec": {"local": {"path": "/v", "fsType": fs_type}},
            });
            let volume: PersistentVolume = serde_json::from_value(volume).unwrap();
            assert_eq!(confirm_grow(Some(&volume), "n1", 1).is_ok(), expected);
        }
        assert!(confirm_grow(None, "n1", 1).is_err());
        let (_root, parent, users) = node();
        execute(Order::Create, &parent, NAME, &users).unwrap();
        let error = execute(Order::CreateSized(16 << 20), &parent, NAME, &users).unwrap_err();
        assert!(error_chain(&error).contains("without an image"));
    }

    #[test]
    fn a_failed_or_abandoned_sized_volume_leaves_no_files() {
        let (_root, parent, users) = node();
        let files = || std::fs::read_dir(&parent).unwrap().count();
        execute(Order::CreateSized(1 << 60), &parent, NAME, &users).unwrap_err();
        assert_eq!(files(), 0);
        execute(Order::CreateSized(16 << 20), &parent, NAME, &users).unwrap();
        execute(Order::CreateSized(1 << 60), &parent, NAME, &users).unwrap_err();
        assert!(sized::has_image(&parent.join(NAME)));
        let node = json!({"metadata": {"annotations": {format!("{ORDER_PREFIX}{NAME}"): "delete-if-empty:2026-01-01T00:00:00Z"}}});
        let node = serde_json::from_value(node).unwrap();
        assert_eq!(Vec::from_iter(orders(&node)), [(NAME, Order::DeleteIfEmpty)]);
        execute(Order::DeleteIfEmpty, &parent, NAME, &users).unwrap();
        assert_eq!(files(), 0);
    }

    #[test]
    fn an_empty_directory_stays_while_its_volume_may_be_on_this_node() {
        for (annotations, expected) in
            [(json!({NODE: "n2"}), true), (json!({NODE: "n1"}), false), (json!({}), false)]
        {
            let volume = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            assert_eq!(confirm_abandoned(Some(&volume), "n1").is_ok(), expected, "{annotations}");
        }
        assert_eq!(confirm_abandoned(None, "n1"), Ok(Order::DeleteIfEmpty));
    }

    #[test]
    fn a_missing_disk_is_not_a_deleted_volume() {
        let (root, parent, users) = node();
        std::os::unix::fs::symlink(root.path().join("unmounted"), &parent).unwrap();
        for order in [Order::Delete, Order::DeleteIfEmpty] {
            assert!(execute(order, &parent, NAME, &users).unwrap_err().to_string().ends_with("is missing"));
        }
    }

    #[test]
    fn a_release_that_is_old_or_without_a_binding_is_not_trusted() {
        let released = Timestamp::UNIX_EPOCH;
        let volume = json!({
            "metadata": {"annotations": {NODE: "n1"}},
            "spec": {"persistentVolumeReclaimPolicy": "Delete"},
            "status": {"phase": "Released", "reason": NEVER_BOUND, "lastPhaseTransitionTime": released.to_string()},
        });
        let volume = serde_json::from_value(volume).unwrap();

        assert_eq!(confirm(Some(&volume), "n1"), Ok(Order::DeleteIfEmpty));
        let is_old = |seconds| is_old_release(&volume, released + SignedDuration::from_secs(seconds));
        assert_eq!([1, 60, -60].map(is_old), [false, true, true]);
    }

    #[test]
    fn only_names_of_claims_are_accepted() {
        let (_root, parent, users) = node();
        for name in ["..", "pvc-", "pvc-..", "data", &NAME.to_uppercase(), &format!("{NAME}.x")] {
            for order in [Order::Create, Order::Delete] {
                let error = execute(order, &parent, name, &users).unwrap_err();
                assert!(error.to_string().contains("pvc-UUID"), "{name}");
            }
        }
    }

    #[test]
    fn a_volume_with_a_user_or_a_mount_is_not_deleted() {
        let (root, parent, users) = node();
        let path = parent.join(NAME);
        let delete = || execute(Order::Delete, &parent, NAME, &users).map_err(|error| error.to_string());
        assert_eq!(delete().unwrap(), "deleted");
        execute(Order::Create, &parent, NAME, &users).unwrap();
        std::fs::create_dir(path.join("disk")).unwrap();

        users.add_user("u", "another-name", &path, false).unwrap();
        assert_eq!(delete().unwrap_err(), "the volume is in use by the pod with UID u");
        process::remove_tree(&root.path().join("pods/u")).unwrap();

        mount(Some("tmpfs"), &path.join("disk"), Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        let rejected = delete();
        umount(&path.join("disk")).unwrap();
        assert!(rejected.unwrap_err().ends_with("/disk is a mount point"));

        assert_eq!(delete().unwrap(), "deleted");
        assert_eq!(std::fs::read_dir(&parent).unwrap().count(), 0);
    }

    #[test]
    fn data_is_erased_only_for_a_released_volume_of_this_node() {
        let confirmed = |node: &str, phase: &str, policy: &str| {
            let volume = json!({
                "metadata": {"annotations": {NODE: node}},
                "spec": {"persistentVolumeReclaimPolicy": policy},
                "status": {"phase": phase},
            });
            confirm(Some(&serde_json::from_value(volume).unwrap()), "n1").ok()
        };
        assert_eq!(confirmed("n1", "Released", "Delete"), Some(Order::Delete));
        for (node, phase, policy) in
            [("n2", "Released", "Delete"), ("n1", "Bound", "Delete"), ("n1", "Released", "Retain")]
        {
            assert_eq!(confirmed(node, phase, policy), None);
        }
        let (_root, parent, users) = node();
        let (data, unconfirmed) = (parent.join(NAME).join("data"), confirm(None, "n1").unwrap());
        execute(Order::Create, &parent, NAME, &users).unwrap();
        std::fs::write(&data, "").unwrap();
        assert!(
            execute(unconfirmed.clone(), &parent, NAME, &users)
                .unwrap_err()
                .to_string()
                .contains("holds data")
        );
        std::fs::remove_file(&data).unwrap();
        assert_eq!(execute(unconfirmed, &parent, NAME, &users).unwrap(), "deleted");
        assert!(!parent.join(NAME).exists());
    }
}
