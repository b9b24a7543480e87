//! Local volumes with an enforced size: a preallocated ext4 image, mounted at the volume's path for as long as the
//! volume exists. Upstream has no counterpart.
//!
//! | in `--local-volume-dir` | is |
//! |---|---|
//! | `NAME` | the mount point; empty and of mode 0 while nothing is mounted |
//! | `NAME.img` | the image |
//! | `.new-NAME`, `.new-NAME.img` | an image that is being built, and its mount point |
//! | `.imported-NAME` | a plain directory that has been copied into the image completely |
//! | `.growing-NAME` | a marker: the filesystem may be smaller than the image |
//! | `.lock-NAME` | flocked by whoever changes the volume, a restore too; removed only with the volume |
//! | `replaced-TIME-NAME` | an `.imported-NAME` whose image was lost |
//!
//! A plain directory `NAME` without an image, as a restore leaves it, is imported into a new one. All functions block,
//! and one that was interrupted can be repeated.

mod ext4;
mod space;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use defaults::path::{GROWING_PREFIX, IMAGE_SUFFIX, IMPORTED_PREFIX, LOCK_PREFIX, NEW_PREFIX};
use process::error_chain;
use process::mounts;
use tracing::warn;

use super::unmount;
use super::users::VolumeUsers;
use crate::error::io_error;
use crate::host::files::{entries, ignoring, optional};
use crate::host::selinux::Label;

pub(super) use ext4::can_resize_online;
pub(super) use space::{DiskThreshold, Space};

/// The `local.fsType` by which the provisioner marks the PersistentVolume of an image.
pub(super) const FS_TYPE: &str = "ext4";
/// Distinguishes the mount point of a lost image from a restored directory.
const MOUNT_POINT_MODE: u32 = 0;

/// The node's sized volumes.
pub(super) struct SizedVolumes {
    users: Arc<VolumeUsers>,
    space: Space,
}

/// Exclusive access to one volume.
pub(super) struct SizedVolume<'a> {
    all: &'a SizedVolumes,
    path: &'a Path,
    image: PathBuf,
    _lock: File,
}

/// The names of the volumes that have an image or an unfinished import in `directory`.
pub(super) fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    entries(directory).filter_map(|(name, _)| {
        Some(name.strip_suffix(IMAGE_SUFFIX).or(name.strip_prefix(IMPORTED_PREFIX))?.to_owned())
    })
}

/// Whether the volume at `path` has an image.
pub(super) fn has_image(path: &Path) -> bool {
    sibling(path, "", IMAGE_SUFFIX).exists()
}

impl SizedVolumes {
    pub(super) fn new(users: Arc<VolumeUsers>, space: Space) -> Self {
        Self { users, space }
    }

    /// Waits until no other operation, of any process, runs on the volume at `path`.
    pub(super) fn lock<'a>(&'a self, path: &'a Path) -> io::Result<SizedVolume<'a>> {
        let name = sibling(path, LOCK_PREFIX, "");
        let failed = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot lock {}: {error}", name.display()))
        };
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&name)
            .map_err(failed)?;
        file.lock().map_err(failed)?;
        if file.metadata()?.nlink() == 0 {
            return Err(failed(io::Error::other("the volume was deleted meanwhile")));
        }
        Ok(SizedVolume { all: self, path, image: sibling(path, "", IMAGE_SUFFIX), _lock: file })
    }
}

impl SizedVolume<'_> {
    /// Creates and mounts the volume. One that exists keeps its data, and a plain directory is not imported.
    pub(super) fn create(&self, bytes: u64) -> io::Result<()> {
        self.finish_import()?;
        if !self.image.try_exists()? {
            if self.path.try_exists()? {
                return Err(io::Error::other("it exists without an image: move it away"));
            }
            fs::rename(self.build(bytes, None)?, &self.image)?;
            return self.sync_directory().and_then(|()| self.grow(bytes)).inspect_err(|_| _ = self.delete());
        }
        self.grow(bytes)
    }

    /// Mounts the volume for a pod, and continues its expansion. A volume that cannot grow is still usable.
    pub(super) fn prepare(&self, bytes: u64) -> io::Result<()> {
        self.open(bytes)?;
        if let Err(error) = self.expand(bytes) {
            warn!(volume = %self.path.display(), error = error_chain(&error), "cannot give a volume its full size");
        }
        Ok(())
    }

    /// Expands the volume to at least `bytes`.
    pub(super) fn grow(&self, bytes: u64) -> io::Result<()> {
        self.open(bytes)?;
        self.expand(bytes)
    }

    /// Finishes an interrupted import and mounts the image, unless it is mounted or there is none.
    pub(super) fn mount(&self) -> io::Result<()> {
        self.finish_import()?;
        if unmount::is_mounted(self.path)? || !self.image.try_exists()? {
            return Ok(());
        }
        ignoring(&[ErrorKind::AlreadyExists], DirBuilder::new().mode(MOUNT_POINT_MODE).create(self.path))?;
        if !is_empty(self.path)? {
            return Err(io::Error::other(format!(
                "{} holds files that mounting {} would hide: move away the one that is not the volume's data",
                self.path.display(),
                self.image.display()
            )));
        }
        fs::set_permissions(self.path, Permissions::from_mode(MOUNT_POINT_MODE))?;
        ext4::mount(&self.image, self.path)
    }

    /// Deletes the image, if there is one. The mount point stays.
    pub(super) fn delete(&self) -> io::Result<()> {
        self.finish_import()?;
        self.discard_build()?;
        if self.image.try_exists()? {
            self.check_unused()?;
            ext4::unmount(self.path)?;
            optional(fs::remove_file(self.growing()))?;
            fs::remove_file(&self.image)?;
        }
        Ok(())
    }

    /// Deletes the image only if the volume has no files.
    pub(super) fn delete_if_empty(&self) -> io::Result<()> {
        self.mount()?;
        if self.image.try_exists()? && !is_empty(self.path)? {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.delete()
    }

    /// Removes the lock file of a deleted volume.
    pub(super) fn remove_lock(self) -> io::Result<()> {
        fs::remove_file(sibling(self.path, LOCK_PREFIX, ""))
    }

    fn open(&self, bytes: u64) -> io::Result<()> {
        self.finish_import()?;
        if !self.image.try_exists()? {
            let found = optional(self.path.symlink_metadata())?;
            let is_plain = found.is_some_and(|one| one.is_dir() && one.mode() & 0o777 != MOUNT_POINT_MODE);
            if !is_plain || !unmount::mount_points(self.path)?.is_empty() {
                return Err(io::Error::other(format!("path {:?} does not exist", self.image)));
            }
            self.import(bytes).map_err(|error| {
                io_error(format!("cannot copy {} into an image of its size", self.path.display()), error)
            })?;
        }
        self.mount()
    }

    fn import(&self, bytes: u64) -> io::Result<()> {
        // Not `check_unused`: a pod's link outlives a reboot and the loss of the disk. Only a kubelet of an earlier
        // release starts containers on the plain directory.
        if let Some(pid) = mounts::find_bind_mount(self.path)? {
            return Err(io::Error::other(format!(
                "it is in use: process {pid} has it mounted; recreate its pods"
            )));
        }
        // While it is open, its inode number is not reused.
        let source = File::open(self.path)?;
        self.build(bytes, Some(self.path))?;
        self.commit_import(&source)
    }

    /// Replaces the plain directory with the image that was built from `source`.
    fn commit_import(&self, source: &File) -> io::Result<()> {
        let (copied, present) = (source.metadata()?, self.path.symlink_metadata()?);
        if (copied.dev(), copied.ino()) != (present.dev(), present.ino()) {
            self.discard_build()?;
            return Err(io::Error::other("it was replaced during the copy"));
        }
        fs::rename(self.path, self.imported())?;
        self.sync_directory()?;
        self.finish_import()
    }

    fn finish_import(&self) -> io::Result<()> {
        if !self.imported().try_exists()? {
            return Ok(());
        }
        if !self.image.try_exists()? {
            if optional(fs::rename(self.staging().0, &self.image))?.is_none() {
                let aside =
                    sibling(self.path, &format!("replaced-{}-", jiff::Timestamp::now().as_second()), "");
                fs::rename(self.imported(), &aside)?;
                warn!(directory = %aside.display(), "kept the data of an import whose image is missing");
                return self.sync_directory();
            }
            self.sync_directory()?;
        }
        process::remove_tree(&self.imported())
    }

    /// Builds a complete image under a temporary name, which it returns.
    fn build(&self, bytes: u64, contents: Option<&Path>) -> io::Result<PathBuf> {
        self.discard_build()?;
        let (image, root) = self.staging();
        let build = || {
            let file = File::options().write(true).create_new(true).mode(0o600).open(&image)?;
            let used = contents.map(ext4::disk_usage).transpose()?;
            if let Some(used) = used {
                // Sparse until the directory is gone; `expand` then reserves the rest.
                self.all.space.check(&image, used.min(bytes))?;
                file.set_len(bytes)?;
            } else {
                self.all.space.reserve(&image, bytes)?;
            }
            ext4::format(&image, used.unwrap_or(0))?;
            fs::create_dir(&root)?;
            ext4::mount(&image, &root)?;
            Label::Shared.apply_if_enabled(&root);
            match contents {
                Some(directory) => ext4::populate(&image, &root, directory)?,
                None => fs::set_permissions(&root, Permissions::from_mode(0o777))?,
            }
            // Unmounting reports no write errors.
            rustix::fs::syncfs(File::open(&root)?)?;
            ext4::unmount(&root)?;
            fs::remove_dir(&root)?;
            file.sync_all()
        };
        build().inspect_err(|_| _ = self.discard_build())?;
        Ok(image)
    }

    fn discard_build(&self) -> io::Result<()> {
        let (image, root) = self.staging();
        unmount::remove(&root)?;
        optional(fs::remove_file(image)).map(drop)
    }

    fn expand(&self, bytes: u64) -> io::Result<()> {
        let (length, marker) = (self.image.metadata()?.len(), self.growing());
        let bytes = bytes.max(length);
        if bytes > length {
            self.all.space.check(&self.image, bytes)?;
            File::create(&marker)?;
            self.sync_directory()?;
        }
        // Also without growth: `fstrim` on the volume punches holes into the image.
        self.all.space.reserve(&self.image, bytes)?;
        if !marker.try_exists()? {
            return Ok(());
        }
        if ext4::can_resize_online()? {
            ext4::resize_online(&self.image)?;
        } else {
            self.check_unused().map_err(|error| {
                io_error("without CAP_SYS_RESOURCE a mounted volume cannot grow; recreate its pods", error)
            })?;
            ext4::unmount(self.path)?;
            let resized = ext4::resize_offline(&self.image);
            resized.and(self.mount())?;
        }
        // resize2fs may punch holes, or cut off a last block group that is too small.
        self.all.space.reserve(&self.image, bytes)?;
        fs::remove_file(marker)
    }

    /// The result holds while the volume is locked: a pod locks it after it is recorded as a user.
    fn check_unused(&self) -> io::Result<()> {
        self.all.users.check_unused(self.path)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    }

    /// The image that is being built, and its mount point.
    fn staging(&self) -> (PathBuf, PathBuf) {
        (sibling(self.path, NEW_PREFIX, IMAGE_SUFFIX), sibling(self.path, NEW_PREFIX, ""))
    }

    fn imported(&self) -> PathBuf {
        sibling(self.path, IMPORTED_PREFIX, "")
    }

    fn growing(&self) -> PathBuf {
        sibling(self.path, GROWING_PREFIX, "")
    }
}

fn sibling(path: &Path, prefix: &str, suffix: &str) -> PathBuf {
    path.with_file_name(format!("{prefix}{}{suffix}", path.file_name().unwrap_or_default().to_string_lossy()))
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    Ok(directory.read_dir()?.next().is_none())
}
