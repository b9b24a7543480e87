//! Reads the control files of a cgroup, on either version.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::rc::Rc;

use k8s_openapi::api::core::v1::Pod;

use super::{CgroupManager, join};
use crate::host::files::subdirectories;

/// One cgroup at one moment: each file is read once.
pub(crate) struct Group<'a> {
    cgroups: &'a CgroupManager,
    /// The path within a hierarchy.
    pub(crate) path: String,
    files: RefCell<HashMap<&'static str, Option<Rc<str>>>>,
}

/// Bytes read, bytes written, reads and writes, by the device's `MAJOR:MINOR`.
pub(crate) type DiskIo = BTreeMap<String, [u64; 4]>;

impl CgroupManager {
    /// The group of a pod, or of all pods; `None` if it does not exist.
    pub(crate) fn stats(&self, pod: Option<&Pod>) -> Option<Group<'_>> {
        self.stats_at(self.path(&pod.map_or_else(|| self.base.clone(), |pod| self.group(pod))))
    }

    /// The group at a path within the hierarchies; `None` if it does not exist.
    pub(crate) fn stats_at(&self, path: String) -> Option<Group<'_>> {
        let group = Group { cgroups: self, path, files: RefCell::default() };
        group.directory("memory")?.exists().then_some(group)
    }
}

impl<'a> Group<'a> {
    /// The cgroup's directory in the hierarchy of a controller.
    pub(crate) fn directory(&self, controller: &str) -> Option<PathBuf> {
        let has_it = |tree: &&PathBuf| {
            let name = tree.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            self.cgroups.unified || name.split(',').any(|one| one == controller)
        };
        self.cgroups.trees.iter().find(has_it).map(|tree| join(tree, &self.path))
    }

    /// The groups of a pod's sandbox and containers.
    pub(crate) fn children(&self) -> Vec<Group<'a>> {
        let names =
            self.directory("memory").into_iter().flat_map(|own| subdirectories(&own)).map(|(name, _)| name);
        // CRI-O's monitor is not in the pod's namespaces, and its group has the container's ID as well.
        let paths = names.filter(|name| !name.contains("conmon")).map(|name| format!("{}/{name}", self.path));
        paths.map(|path| Group { cgroups: self.cgroups, path, files: RefCell::default() }).collect()
    }

    fn text(&self, file: &'static str) -> Option<Rc<str>> {
        let read = || {
            let controller = file.split('.').next().filter(|name| *name != "cgroup").unwrap_or("memory");
            std::fs::read_to_string(self.directory(controller)?.join(file)).ok().map(Rc::from)
        };
        self.files.borrow_mut().entry(file).or_insert_with(read).clone()
    }

    /// Parses the whitespace-separated value at `index` of a control file; `None` also for `max` and `-1`.
    pub(crate) fn word(&self, file: &'static str, index: usize) -> Option<u64> {
        self.text(file)?.split_whitespace().nth(index)?.parse().ok()
    }

    /// Parses the first value of a control file.
    pub(crate) fn number(&self, file: &'static str) -> Option<u64> {
        self.word(file, 0)
    }

    /// The value of a key in a file with a line `KEY VALUE` for each.
    pub(crate) fn field(&self, file: &'static str, key: &str) -> Option<u64> {
        self.text(file)?.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
    }

    /// The cgroup's block I/O counters.
    pub(crate) fn disk_io(&self) -> DiskIo {
        let mut devices = DiskIo::new();
        let mut set = |device: &str, index: Option<usize>, value: &str| {
            if let (Some(index), Ok(value)) = (index, value.parse()) {
                devices.entry(device.to_owned()).or_default()[index] = value;
            }
        };
        for line in self.text("io.stat").unwrap_or_default().lines() {
            let (device, fields) = line.split_once(' ').unwrap_or_default();
            for (key, value) in fields.split(' ').filter_map(|field| field.split_once('=')) {
                set(device, ["rbytes", "wbytes", "rios", "wios"].iter().position(|one| *one == key), value);
            }
        }
        let files = ["blkio.throttle.io_service_bytes_recursive", "blkio.throttle.io_serviced_recursive"];
        for (first, file) in [0, 2].into_iter().zip(files) {
            for line in self.text(file).unwrap_or_default().lines() {
                if let [device, key, value] = line.split(' ').collect::<Vec<_>>()[..] {
                    set(
                        device,
                        ["Read", "Write"].iter().position(|one| *one == key).map(|at| first + at),
                        value,
                    );
                }
            }
        }
        devices
    }
}

#[cfg(test)]
impl CgroupManager {
    /// Cgroup v1 in a plain directory with a tree in each subdirectory.
    pub(crate) fn v1_in_directory(mount: &std::path::Path) -> Self {
        Self { trees: super::controllers(mount), unified: false, ..Self::in_directory(mount) }
    }
}
