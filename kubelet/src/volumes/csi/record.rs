//! Where CSI volumes are on disk, in upstream's layout, and the `vol_data.json` files that describe them.
//!
//! A record is written before the driver is called and removed after the call is undone. So whatever a
//! driver may have mounted has a record, also after a timeout or a crash.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use base16ct::HexDisplay;
use process::AtomicFile;
use sha2::{Digest, Sha256};
use tracing::warn;

use crate::error::io_error;
use crate::host::files::{entries, is_present};
use crate::volumes::unmount;

const FILE: &str = "vol_data.json";
const TEMPORARY: &str = "vol_data.json.tmp";
/// Upstream's files have no version and read as this one.
const FORMAT: &str = "1";
const MOUNTS: &str = "volumes/kubernetes.io~csi";
const DEVICES: &str = "volumeDevices/kubernetes.io~csi";

/// One volume of one driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::volumes) struct Record {
    pub(super) driver: String,
    pub(super) handle: String,
    /// The name of the PersistentVolume, or of an inline volume in its pod.
    pub(super) name: String,
    pub(in crate::volumes) block: bool,
    pub(super) inline: bool,
    /// Whether it is listed in the Node's `volumesInUse`.
    pub(super) attachable: bool,
}

impl Record {
    /// The volume's name in `volumesInUse` and `volumesAttached`.
    pub(super) fn unique_name(&self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.driver, self.handle)
    }

    /// The name of the volume's VolumeAttachment.
    pub(super) fn attachment(&self, node: &str) -> String {
        format!("csi-{}", sha256(&format!("{}{}{node}", self.handle, self.driver)))
    }
}

pub(super) fn sha256(text: &str) -> String {
    format!("{:x}", HexDisplay(&Sha256::digest(text)))
}

/// The paths below the kubelet's root directory. All methods that touch the disk block.
#[derive(Clone)]
pub(super) struct Layout {
    pub(super) root: PathBuf,
    pub(super) node: String,
}

impl Layout {
    /// The `staging_target_path`.
    pub(super) fn staging(&self, record: &Record) -> PathBuf {
        if record.block {
            self.devices().join("staging").join(&record.name)
        } else {
            self.shared(record).join("globalmount")
        }
    }

    /// The `target_path` for a pod.
    pub(super) fn target(&self, record: &Record, uid: &str) -> PathBuf {
        if record.block {
            self.devices().join("publish").join(&record.name).join(uid)
        } else {
            self.in_pod(record, uid).join("mount")
        }
    }

    /// Whether the driver may have staged the volume.
    pub(super) fn is_staged(&self, record: &Record) -> bool {
        if record.block { is_present(&self.staging(record)) } else { self.shared(record).join(FILE).exists() }
    }

    /// Whether the driver may have published the volume for the pod.
    pub(super) fn is_published(&self, record: &Record, uid: &str) -> bool {
        let path = self.in_pod(record, uid);
        if record.block { path.is_symlink() } else { path.join(FILE).exists() }
    }

    /// Whether a pod has an entry whose record cannot be read and that may be of this volume. Upstream's record
    /// of a staged volume has no name to match.
    pub(super) fn has_unknown_user(&self, record: &Record) -> bool {
        let all = entries(&self.root.join("pods")).flat_map(|(_, pod)| entries(&pod.join(MOUNTS)));
        all.filter(|(name, _)| record.name.is_empty() || *name == record.name).any(|(_, directory)| {
            // Listed, because a mount whose server is gone cannot be examined.
            entries(&directory).any(|(name, _)| name == "mount") && read(&directory, false).is_err()
        })
    }

    pub(super) fn begin_stage(&self, record: &Record) -> io::Result<()> {
        self.write(&self.shared(record), record)?;
        create(&self.staging(record))
    }

    pub(super) fn begin_publish(&self, record: &Record, uid: &str) -> io::Result<()> {
        let (entry, target) = (self.in_pod(record, uid), self.target(record, uid));
        if !record.block {
            return self.write(&entry, record);
        }
        self.write(&self.shared(record), record)?;
        [&entry, &target].into_iter().filter_map(|path| path.parent()).try_for_each(create)?;
        if !entry.is_symlink() {
            std::os::unix::fs::symlink(target, &entry)?;
        }
        sync_parents(&entry, &self.root)
    }

    /// Removes what is left of a publication. A target that is still mounted or holds files is an error.
    pub(super) fn end_publish(&self, record: &Record, uid: &str) -> io::Result<()> {
        let entry = self.in_pod(record, uid);
        if !record.block {
            return remove_entry(&entry);
        }
        remove(&self.target(record, uid))?;
        // Upstream's kubelet binds the device here as well.
        unmount::remove(&self.devices().join(&record.name).join("dev").join(uid))?;
        remove(&entry)
    }

    pub(super) fn end_stage(&self, record: &Record) -> io::Result<()> {
        remove(&self.staging(record))?;
        if record.block { Ok(()) } else { process::remove_tree(&self.shared(record)) }
    }

    /// Removes the directories that all users of an unstaged volume shared.
    pub(super) fn end_use(&self, record: &Record) -> io::Result<()> {
        if !record.block {
            return self.end_stage(record);
        }
        // It holds the driver's own files, never the volume's.
        process::remove_tree(&self.staging(record))?;
        let own = self.devices().join(&record.name);
        remove(&self.devices().join("publish").join(&record.name))?;
        remove(&own.join("dev"))?;
        // Not recursive: for a volume named `staging` or `publish` these are other volumes' directories.
        let data = self.shared(record);
        [data.join(TEMPORARY), data.join(FILE), data, own].iter().try_for_each(|path| remove(path))
    }

    /// All readable records, with the pod's UID for publications.
    pub(super) fn scan(&self) -> Vec<(Record, Option<String>)> {
        let mut locations = Vec::new();
        for (uid, pod) in entries(&self.root.join("pods")) {
            locations.extend(entries(&pod.join(MOUNTS)).map(|(_, path)| (path, false, Some(uid.clone()))));
            let data =
                |(name, _): (String, _)| (self.devices().join(name).join("data"), true, Some(uid.clone()));
            locations.extend(entries(&pod.join(DEVICES)).map(data));
        }
        for (name, driver) in entries(&self.plugin()) {
            let block = name == "volumeDevices";
            let data = |(_, path): (_, PathBuf)| (if block { path.join("data") } else { path }, block, None);
            locations.extend(entries(&driver).map(data));
        }
        let found =
            locations.into_iter().filter_map(|(directory, block, uid)| match read(&directory, block) {
                Ok(record) => Some((record, uid)),
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                Err(error) => {
                    warn!(directory = %directory.display(), %error, "cannot read the record of a CSI volume");
                    None
                }
            });
        found.collect()
    }

    fn plugin(&self) -> PathBuf {
        self.root.join("plugins/kubernetes.io/csi")
    }

    fn devices(&self) -> PathBuf {
        self.plugin().join("volumeDevices")
    }

    /// The directory of the record that belongs to no pod.
    fn shared(&self, record: &Record) -> PathBuf {
        if record.block {
            self.devices().join(&record.name).join("data")
        } else {
            self.plugin().join(&record.driver).join(sha256(&record.handle))
        }
    }

    /// The directory with record and mount point, or the link to the device.
    fn in_pod(&self, record: &Record, uid: &str) -> PathBuf {
        self.root.join("pods").join(uid).join(if record.block { DEVICES } else { MOUNTS }).join(&record.name)
    }

    fn write(&self, directory: &Path, record: &Record) -> io::Result<()> {
        let data = serde_json::json!({
            "formatVersion": FORMAT,
            "attachRequired": record.attachable.to_string(),
            "attachmentID": record.attachment(&self.node),
            "driverName": record.driver,
            "nodeName": self.node,
            "specVolID": record.name,
            "volumeHandle": record.handle,
            "volumeLifecycleMode": if record.inline { "Ephemeral" } else { "Persistent" },
        });
        let (path, text) = (directory.join(FILE), data.to_string());
        if std::fs::read_to_string(&path).is_ok_and(|old| old == text) {
            return Ok(());
        }
        AtomicFile::new(&path).create_directories(0o750).write(text.as_bytes())?;
        sync_parents(&path, &self.root)
            .map_err(|error| io_error(format!("cannot write {}", path.display()), error))
    }
}

/// Fails if a CSI volume without a usable record is still mounted in the pod's directory or holds files.
pub(in crate::volumes) fn check_released(root: &Path, uid: &str) -> io::Result<()> {
    entries(&root.join("pods").join(uid).join(MOUNTS)).try_for_each(|(name, entry)| {
        remove_entry(&entry).map_err(|error| {
            io_error(format!("CSI volume {name:?} has no usable {FILE}, so unmount it by hand"), error)
        })
    })
}

fn read(directory: &Path, block: bool) -> io::Result<Record> {
    let data: BTreeMap<String, String> = serde_json::from_slice(&std::fs::read(directory.join(FILE))?)?;
    let get = |key: &str| data.get(key).map(String::as_str);
    let required = |key: &str| {
        let value = get(key).filter(|value| !value.is_empty());
        value.map(str::to_owned).ok_or_else(|| io::Error::other(format!("{FILE} has no {key}")))
    };
    if let Some(format) = get("formatVersion").filter(|format| *format != FORMAT) {
        return Err(io::Error::other(format!("{FILE} has the unknown format {format}")));
    }
    let inline = get("volumeLifecycleMode") == Some("Ephemeral");
    Ok(Record {
        driver: required("driverName")?,
        handle: required("volumeHandle")?,
        // Upstream leaves it out for a staged filesystem, whose path does not depend on it.
        name: if block || directory.parent().is_some_and(|parent| parent.ends_with(MOUNTS)) {
            required("specVolID")?
        } else {
            get("specVolID").unwrap_or_default().to_owned()
        },
        block,
        inline,
        attachable: !inline && get("attachRequired") != Some("false"),
    })
}

fn create(directory: &Path) -> io::Result<()> {
    // Creating an existing directory would examine it, and the volume that is staged there may hang.
    if is_present(directory) {
        return Ok(());
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o750).create(directory)
}

fn sync_parents(path: &Path, root: &Path) -> io::Result<()> {
    let mut parents = path.ancestors().skip(1).take_while(|parent| parent.starts_with(root));
    parents.try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Files that the driver has left beside the target go with the record.
fn remove_entry(directory: &Path) -> io::Result<()> {
    remove(&directory.join("mount"))?;
    process::remove_tree(directory)
}

/// Removes a file or an empty directory. A mount point is an error.
fn remove(path: &Path) -> io::Result<()> {
    let removed = match std::fs::remove_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => std::fs::remove_file(path),
        removed => removed,
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {
            Err(io::Error::other(format!("{} is still mounted", path.display())))
        }
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(io_error(format!("cannot remove {}", path.display()), error))
        }
        _ => Ok(()),
    }
}
