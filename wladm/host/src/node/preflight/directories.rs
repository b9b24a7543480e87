//! Whether the directories that settings name will still hold their data after a boot or a reset.

use std::path::{Component as PathComponent, Path, PathBuf};

use defaults::path::{KUBELET_ROOT, POD_LOGS};
use nix::sys::statvfs::statvfs;

use super::{Findings, Proposal};
use crate::config::{ClusterConfig, Component, ResticLocation};
use crate::files::{self, below};
use crate::machine::{ETC, PKI, STORE_DATA};
use crate::node::data_links::DEFAULT;
use crate::node::data_move::DataMove;
use crate::node::host::Host;
use crate::node::journal::JournalFile;
use crate::node::mounts::{self, MountTable};
use crate::node::supervisor::Supervisor;
use crate::node::{pod_traces, release};

/// Emptied at boot or by age; see file-hierarchy(7).
const TEMPORARY: [&str; 4] = ["/tmp", "/var/tmp", "/run", "/dev"];
/// A kubelet, a reset or another distribution's uninstaller deletes what is in these.
const DELETED: [&str; 9] = [
    ETC,
    STORE_DATA,
    "/var/lib/windlass/containerd",
    KUBELET_ROOT,
    POD_LOGS,
    "/var/log/containers",
    "/var/lib/rancher/k3s",
    "/var/lib/rancher/rke2",
    "/var/lib/k0s",
];
const WITHOUT_UNIX_PERMISSIONS: [&str; 8] =
    ["vfat", "msdos", "exfat", "ntfs", "fuseblk", "cifs", "smb3", "vboxsf"];
/// How the names end of the flags whose path a component reads.
const INPUT_FLAGS: [&str; 9] = [
    "file",
    "config",
    "-conf",
    "-certificate",
    "-key",
    "-authority",
    "config-dir",
    "bin-dir",
    "manifest-path",
];
/// How the names end of the flags whose path a component creates.
const OUTPUT_FLAGS: [&str; 2] = ["-dir", "log-path"];
/// What a new store member needs.
const STORE_BYTES: u64 = 300_000_000;

/// What a directory is for.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Data,
    Volumes,
    Backups,
    Repository,
    Pods,
    Binaries,
    /// Any other path in `extraFlags`.
    Flag,
}

/// A directory that a setting names, on the host below `root`.
pub(in crate::node) struct Directory<'a> {
    root: &'a Path,
    purpose: Purpose,
    given: PathBuf,
    resolved: PathBuf,
    mounts: MountTable,
}

/// Checks the directories that are new to the host.
pub(super) fn examine(root: &Path, proposal: &Proposal, installed: Option<&Host>) -> Findings {
    let mut parts = vec![match installed {
        Some(host) => changes(host, proposal),
        None => first_data_directory(root, proposal),
    }];

    for purpose in Purpose::configured(proposal) {
        let path = purpose.path(&proposal.config);
        let is_typed = proposal.changes(|config| purpose.path(config));
        let is_in_use =
            installed.is_some_and(|host| Purpose::configured(&Proposal::of(host, None)).contains(&purpose));
        if path == purpose.path(&ClusterConfig::default()) || is_in_use && !is_typed {
            continue;
        }

        let directory = Directory::new(root, purpose, &path);
        let mut findings = directory.examine();
        findings.notes.push(format!("Uses {} as {}.", directory.describe(), purpose.setting()));
        // Nobody can edit an archive's configuration, and a restore matters more than the next backup.
        let is_tolerated = !is_typed && purpose.is_for_backups();
        parts.push(if is_tolerated { findings.into_warnings() } else { findings });
    }
    parts.push(flag_paths(root, proposal, installed));
    parts.into_iter().collect()
}

/// A warning for each directory in use whose data a boot, a mount or a reset would take away.
pub fn directories_at_risk(host: &Host) -> Vec<String> {
    let configured = Purpose::configured(&Proposal::of(host, None)).into_iter();
    let chosen = configured
        .map(|purpose| (purpose, purpose.path(&host.cluster.config)))
        .filter(|(purpose, path)| *path != purpose.path(&ClusterConfig::default()));
    let all = host.settings.data_dir.clone().map(|path| (Purpose::Data, path)).into_iter().chain(chosen);

    all.filter_map(|(purpose, path)| {
        let directory = Directory::new(&host.root, purpose, &path);
        Some(directory.finding(&directory.risk()?))
    })
    .collect()
}

/// Warns if the services would not find their binaries after a boot.
pub(crate) fn bin_dir(host: &Host) -> Findings {
    let directory = Directory::new(&host.root, Purpose::Binaries, &host.binaries.directory);
    Findings::from(Vec::from_iter(directory.risk().map(|risk| directory.finding(&risk)))).into_warnings()
}

/// Checks the paths in extra flags that have no [`Purpose`] of their own. It only warns: other software may write a
/// file at boot, and a change with which a component does not start is undone.
fn flag_paths(root: &Path, proposal: &Proposal, installed: Option<&Host>) -> Findings {
    let mut findings = Findings::default();
    for (&component, flags) in
        proposal.config.extra_flags.iter().filter(|(component, _)| proposal.runs(**component))
    {
        let has_run = installed.is_some_and(|host| Proposal::of(host, None).runs(component));

        for (name, value) in flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split_once('=')) {
            let is_new = !has_run || proposal.changes(|config| config.extra_flag(component, name));
            let is_input = INPUT_FLAGS.iter().any(|end| name.ends_with(end));
            let is_path = !matches!(value, "" | "-")
                && (is_input || OUTPUT_FLAGS.iter().any(|end| name.ends_with(end)));
            let has_purpose =
                component == Component::Kubelet && matches!(name, "root-dir" | "local-volume-dir");
            if !is_new || !is_path || has_purpose {
                continue;
            }

            // wladm writes its own keys after these checks.
            let paths = value.split(',').map(|path| Path::new("/").join(path));
            for path in paths.filter(|path| has_run || !path.starts_with(PKI)) {
                let directory = Directory::new(root, Purpose::Flag, &path);
                let doubt = if is_input { directory.unreadable() } else { directory.unmounted() };
                let setting = format!("the {}'s --{name}", component.name());
                findings.warnings.extend(doubt.map(|doubt| format!("{setting} {} {doubt}", path.display())));
                findings.notes.push(format!("Uses {} as {setting}.", directory.describe()));
            }
        }
    }
    findings
}

fn first_data_directory(root: &Path, proposal: &Proposal) -> Findings {
    let given = proposal.settings.data_dir.as_deref();
    let directory = Directory::data(root, given.unwrap_or(Path::new(DEFAULT)));
    let mut findings = directory.examine();

    let is_small = directory.space().is_some_and(|space| space.available < STORE_BYTES);
    if findings.problems.is_empty() && proposal.control_plane && is_small {
        findings
            .problems
            .push(directory.finding("has less than the 300 MB that the store needs: free some space"));
    }

    let holds = |name: &str, part: &str| {
        files::entries(&below(root, directory.given.join(name))).iter().any(|(name, _)| name.contains(part))
    };
    if proposal.running.is_none() && (holds("volumes", "pvc-") || holds("backups", ".backup")) {
        findings.warnings.push(directory.finding(
            "holds volumes or backups of an earlier cluster. They stay, but only a restore of that cluster uses them",
        ));
    }

    // A host without a disk may run from memory on purpose.
    if given.is_none() {
        return findings.into_warnings();
    }
    findings.notes.push(format!("Keeps its data in {}.", directory.describe()));
    findings
}

/// Checks what becomes of the data in the directories that a node is to leave.
fn changes(host: &Host, proposal: &Proposal) -> Findings {
    let mut findings = Findings::default();
    let wanted = &proposal.settings.data_dir;

    // An interrupted move has filled its target, and is checked again once it is settled.
    if host.settings.data_dir != *wanted && !host.path(DataMove::PATH).exists() {
        let target = Directory::data(&host.root, wanted.as_deref().unwrap_or(Path::new(DEFAULT)));
        let mounts = process::mounts::points(host.path(process::mounts::MOUNT_INFO)).unwrap_or_default();
        match DataMove::plan(host, wanted.clone(), &mounts) {
            Ok(plan) => {
                findings.warnings = target.examine().warnings;
                findings.notes.push(format!("Moves {} to {}.", plan.describe_sources(), target.describe()));
            }
            Err(error) => findings.problems.push(format!("{error:#}")),
        }
    }

    let Some(running) = proposal.running.as_ref().filter(|_| !host.settings.witness) else { return findings };
    let left = |purpose: Purpose| {
        let [old, new] =
            [running, &proposal.config].map(|config| mounts::resolve(&host.root, &purpose.path(config)));
        (old != new).then_some(old)
    };
    if let Some(old) = left(Purpose::Volumes)
        && files::entries(&host.path(&old)).iter().any(|(name, _)| name.starts_with("pvc-"))
    {
        findings.problems.push(format!(
            "another --local-volume-dir would leave the volumes in {} behind: set it back, and move them with dataDir",
            old.display()
        ));
    }
    if let Some(old) = left(Purpose::Pods)
        && !pod_traces::directories(&host.path(&old)).is_empty()
    {
        findings.warnings.push(format!(
            "with another --root-dir, the emptyDir volumes of this host's pods stay behind in {}",
            old.display()
        ));
    }
    findings
}

impl Purpose {
    /// The directories of the cluster's configuration that a host uses.
    fn configured(proposal: &Proposal) -> Vec<Self> {
        let of_node = [Self::Volumes, Self::Pods].into_iter().filter(|_| !proposal.settings.witness);
        let of_control_plane =
            [Self::Backups, Self::Repository].into_iter().filter(|_| proposal.has_api_server());
        of_node.chain(of_control_plane).collect()
    }

    fn is_for_backups(self) -> bool {
        matches!(self, Self::Backups | Self::Repository)
    }

    fn setting(self) -> &'static str {
        match self {
            Self::Data => "the data directory",
            Self::Volumes => "the kubelet's --local-volume-dir",
            Self::Backups => "backup.directory",
            Self::Repository => "backup.restic.repository",
            Self::Pods => "the kubelet's --root-dir",
            Self::Binaries => "--bin-dir",
            Self::Flag => "extraFlags",
        }
    }

    fn path(self, config: &ClusterConfig) -> PathBuf {
        match self {
            Self::Data | Self::Binaries | Self::Flag => DEFAULT.into(),
            Self::Volumes => config.volume_directory(),
            Self::Backups => config.backup.directory.clone(),
            Self::Repository => match config.backup.restic.as_ref().map(|restic| &restic.repository.0) {
                Some(ResticLocation::Directory(path)) => path.clone(),
                Some(ResticLocation::Bucket(_)) | None => DEFAULT.into(),
            },
            Self::Pods => config.kubelet_root(),
        }
    }
}

/// The size of a filesystem, in bytes.
pub(in crate::node) struct Space {
    pub available: u64,
    pub total: u64,
}

impl<'a> Directory<'a> {
    /// A host's data directory.
    pub(in crate::node) fn data(root: &'a Path, path: &Path) -> Self {
        Self::new(root, Purpose::Data, path)
    }

    fn new(root: &'a Path, purpose: Purpose, path: &Path) -> Self {
        let mounts = MountTable::read(root, path);
        Self { root, purpose, given: path.to_owned(), resolved: mounts::resolve(root, path), mounts }
    }

    /// Reports the first reason against the directory, or else the first doubt.
    pub(in crate::node) fn examine(&self) -> Findings {
        match self.risk().or_else(|| self.obstacle()) {
            Some(problem) => vec![self.finding(&problem)].into(),
            None => {
                Findings::from(Vec::from_iter(self.doubt().map(|doubt| self.finding(&doubt)))).into_warnings()
            }
        }
    }

    pub(in crate::node) fn space(&self) -> Option<Space> {
        let disk = self.resolved.ancestors().find_map(|path| statvfs(&below(self.root, path)).ok())?;
        Some(Space {
            available: disk.blocks_available() * disk.fragment_size(),
            total: disk.blocks() * disk.fragment_size(),
        })
    }

    /// The path with its filesystem, in which a user recognizes the wrong disk.
    fn describe(&self) -> String {
        let path = self.resolved.display();
        let (Some(mount), Some(space)) = (self.mounts.holder(&self.resolved), self.space()) else {
            return path.to_string();
        };
        let point = mount.point.display();
        format!(
            "{path} ({} on {point}, {}, {} MiB free)",
            mount.source,
            mount.filesystem,
            space.available >> 20
        )
    }

    fn finding(&self, predicate: &str) -> String {
        format!("{} {} {predicate}", self.purpose.setting(), self.given.display())
    }

    fn unmounted(&self) -> Option<String> {
        let mount = self.mounts.unmounted(&self.resolved)?;
        let point = mount.point.display();
        Some(format!("belongs on {point}, which is not mounted: run `{}` on this host", mount.command))
    }

    /// Why a component would not find this path, now or after a boot.
    fn unreadable(&self) -> Option<String> {
        if !below(self.root, &self.given).exists() {
            let missing = "does not exist on this host: correct the path, or copy it here";
            return self.unmounted().or_else(|| Some(missing.to_owned()));
        }
        // Services write their files there at each boot, as systemd-resolved does its resolv.conf.
        self.risk().filter(|_| !self.resolved.starts_with("/run/systemd"))
    }

    /// How data that is written here would be lost.
    fn risk(&self) -> Option<String> {
        if let Some(risk) = self.unmounted() {
            return Some(risk);
        }
        // Pods are created anew after a boot.
        if self.purpose == Purpose::Pods {
            return None;
        }

        let mount = self.mounts.holder(&self.resolved);
        if let Some(mount) = mount.filter(|mount| mount.is_in_memory()) {
            return Some(format!(
                "is in memory ({} on {}), and is lost at the next boot: choose a directory on a mounted disk",
                mount.filesystem,
                mount.point.display()
            ));
        }

        // A disk that is mounted further down is not cleaned.
        let has_own_disk = |above: &str| {
            mount.and_then(|mount| mount.point.parent()).is_some_and(|parent| parent.starts_with(above))
        };
        if let Some(above) =
            TEMPORARY.iter().find(|above| self.resolved.starts_with(above) && !has_own_disk(above))
        {
            return Some(format!("is in {above}, where the system deletes files: choose another directory"));
        }

        // A component's own files may go when the host leaves the cluster.
        if self.purpose == Purpose::Flag {
            return None;
        }

        let mut deleted = DELETED.iter().chain(release::directories(Supervisor::Systemd));
        let above = deleted.find(|above| {
            self.given.starts_with(above)
                || self.resolved.starts_with(mounts::resolve(self.root, Path::new(above)))
        })?;
        Some(format!("is in {above}, which a reset or an uninstaller deletes: choose another directory"))
    }

    /// Why the directory cannot be used as it is.
    fn obstacle(&self) -> Option<String> {
        if self.given.components().any(|component| component == PathComponent::ParentDir) {
            return Some("has `..` in it: write the path without".to_owned());
        }
        let existing =
            self.given.ancestors().find(|path| below(self.root, path).symlink_metadata().is_ok())?;
        if !below(self.root, existing).is_dir() {
            return Some(format!(
                "cannot be created, as {} is a file or a link that leads nowhere: mount its disk, or correct the path",
                existing.display()
            ));
        }

        // Creating the parents would turn a typo or a missing disk into a directory on the wrong filesystem.
        if let Some(parent) = self.given.parent()
            && !below(self.root, parent).is_dir()
            && !self.given.starts_with(DEFAULT)
        {
            return Some(format!(
                "has no parent directory: correct the path, or mount its disk. If the path is right, run \
                 `{}` on this host",
                command!("mkdir -p {}", parent.display())
            ));
        }

        let mount = self.mounts.holder(&self.resolved)?;
        if mount.is_read_only {
            return Some(format!(
                "is on {}, which is read-only: choose another directory",
                mount.point.display()
            ));
        }
        let filesystem = mount.filesystem.as_str();
        (!self.purpose.is_for_backups() && WITHOUT_UNIX_PERMISSIONS.contains(&filesystem)).then(|| {
            format!("is on {filesystem}, which does not keep owners and modes: use ext4, XFS or btrfs")
        })
    }

    /// What suggests a slip, and may yet be intended.
    fn doubt(&self) -> Option<String> {
        let mount = self.mounts.holder(&self.resolved)?;
        let is_system = Path::new("/var/lib").starts_with(&mount.point);

        if is_system && ["/mnt", "/media"].iter().any(|disks| self.given.starts_with(disks)) {
            Some("is on the system's own disk, as no other is mounted there".to_owned())
        } else if !is_system && !self.mounts.returns_at_boot(mount) {
            Some(format!("is on {}, which /etc/fstab does not mount at boot", mount.point.display()))
        } else if !self.purpose.is_for_backups() && mount.is_remote() {
            Some(format!("is on {}: no other host may use the same directory", mount.filesystem))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    const MOUNTS: &str = "\
1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
2 1 0:2 / /run rw - tmpfs tmpfs rw
3 1 8:2 / /mnt/my\\040ssd rw - xfs /dev/sdb rw
4 2 8:3 / /run/media/usb rw - ext4 /dev/sdc rw
5 1 8:4 / /mnt/stick rw - exfat /dev/sdd rw
6 1 8:5 / /mnt/failed rw - ext4 /dev/sde ro,errors=remount-ro
7 1 9:0 / /mnt/zram rw - ext4 /dev/zram1 rw
8 1 0:3 / /mnt/auto rw - autofs systemd-1 rw";
    const FSTAB: &str = "\
#/dev/sdx /srv ext4 defaults
/dev/sdb /mnt/my\\040ssd/ xfs defaults
/dev/sdd /mnt/stick exfat defaults
/dev/sdf /mnt/absent ext4 nofail
/dev/sdg /mnt/auto ext4 noauto,x-systemd.automount";

    fn host(root: &Path) -> Host {
        let host = Host::example(root);
        for point in process::mounts::parse(MOUNTS.as_bytes())
            .map(|mount| mount.point)
            .chain(["/srv".into(), "/mnt/absent".into()])
        {
            fs::create_dir_all(host.path(point)).unwrap();
        }
        for (path, text) in [
            ("/proc/self/mountinfo", MOUNTS),
            ("/etc/fstab", FSTAB),
            ("/etc/systemd/system/data.mount", "[Mount]\nWhere=/data\n"),
        ] {
            files::write_public(&host.path(path), text).unwrap();
        }
        symlink(host.path("/run"), host.path("/link")).unwrap();
        symlink(host.path("/gone"), host.path("/dangling")).unwrap();
        host
    }

    #[test]
    fn a_data_directory_must_outlast_a_boot_on_a_new_host_and_in_a_move() {
        let root = tempfile::tempdir().unwrap();
        let host = host(root.path());

        for (path, expected) in [
            ("/srv/w", ""),
            ("/mnt/my ssd/w", ""),
            ("/run/media/admin/ssd/w", "problem: in memory"),
            ("/link/w", "problem: in memory"),
            ("/mnt/zram/w", "problem: in memory"),
            ("/tmp/w", "problem: the system deletes"),
            ("/var/tmp/w", "problem: the system deletes"),
            ("/mnt/typo/w", "problem: `mkdir -p /mnt/typo`"),
            ("/mnt/absent/w", "problem: `mount /mnt/absent`"),
            ("/mnt/auto", "problem: `mount /mnt/auto`"),
            ("/data", "problem: `systemctl start data.mount`"),
            ("/dangling", "problem: leads nowhere"),
            ("/etc/fstab/w", "problem: is a file"),
            ("/mnt/stick/w", "problem: owners and modes"),
            ("/mnt/failed/w", "problem: read-only"),
            ("/etc/windlass/w", "problem: a reset"),
            ("/var/lib/kubelet", "problem: a reset"),
            ("/mnt/typo", "warning: the system's own disk"),
            ("/run/media/usb/w", "warning: does not mount at boot"),
        ] {
            let mut proposal = Proposal::example("");
            proposal.settings.data_dir = Some(path.into());
            let existed = host.path(path).exists();

            examine(root.path(), &proposal, None).assert(expected, path);
            examine(root.path(), &proposal, Some(&host)).assert(expected, path);
            assert_eq!(host.path(path).exists(), existed, "{path}");
        }
    }

    #[test]
    fn a_directory_of_the_configuration_blocks_only_the_edit_that_sets_it() {
        let root = tempfile::tempdir().unwrap();
        let mut host = host(root.path());

        for (fields, when_set, when_joining) in [
            ("backup: {directory: /mnt/stick/b}", "", ""),
            ("backup: {directory: /run/b}", "problem: in memory", "warning: in memory"),
            ("backup: {directory: /var/lib/windlass/store/b}", "problem: a reset", "warning: a reset"),
            ("extraFlags: {kubelet: [--local-volume-dir=tmp/v]}", "problem: /tmp", "problem: /tmp"),
            (
                "extraFlags: {kubelet: [--root-dir=/mnt/absent]}",
                "problem: not mounted",
                "problem: not mounted",
            ),
        ] {
            let mut proposal =
                Proposal { running: Some(ClusterConfig::default()), ..Proposal::example(fields) };
            examine(root.path(), &proposal, Some(&host)).assert(when_set, fields);

            host.cluster.config = proposal.config.clone();
            proposal.running = Some(proposal.config.clone());
            examine(root.path(), &proposal, Some(&host)).assert("", fields);
            examine(root.path(), &proposal, None).assert(when_joining, fields);
            assert_eq!(directories_at_risk(&host).is_empty(), when_set.is_empty(), "{fields}");
        }
    }

    #[test]
    fn a_path_in_a_flag_is_checked_where_it_is_new() {
        let root = tempfile::tempdir().unwrap();
        let host = host(root.path());
        for path in ["/etc/windlass/audit.yaml", "/tmp/keys.yaml"] {
            files::write_public(&host.path(path), "").unwrap();
        }

        for (flags, expected) in [
            ("--audit-policy-file=/etc/windlass/audit.yaml, --audit-log-path=/var/log/a/b, --v=2", ""),
            ("--audit-policy-file=audit.yaml", "warning: --audit-policy-file /audit.yaml does not exist"),
            ("--encryption-provider-config=/tmp/keys.yaml", "warning: the system deletes"),
            ("--audit-log-path=/mnt/absent/log", "warning: `mount /mnt/absent`"),
        ] {
            let mut proposal = Proposal::example(&format!("extraFlags: {{apiserver: [{flags}]}}"));
            examine(root.path(), &proposal, Some(&host)).assert(expected, flags);

            proposal.running = Some(proposal.config.clone());
            examine(root.path(), &proposal, Some(&host)).assert("", flags);
            examine(root.path(), &proposal, None).assert(expected, flags);
            proposal.control_plane = false;
            examine(root.path(), &proposal, None).assert("", flags);
        }
    }

    #[test]
    fn binaries_in_memory_get_a_warning() {
        let root = tempfile::tempdir().unwrap();
        let mut host = host(root.path());
        for (path, expected) in [("/srv/bin", ""), ("/run/bin", "warning: --bin-dir /run/bin is in memory")] {
            host.binaries.directory = path.into();
            bin_dir(&host).assert(expected, path);
        }
    }

    #[test]
    fn volumes_are_not_left_behind_by_a_flag() {
        let root = tempfile::tempdir().unwrap();
        let host = host(root.path());
        let fields = "extraFlags: {kubelet: [--local-volume-dir=/srv/v]}";
        let proposal = Proposal { running: Some(ClusterConfig::default()), ..Proposal::example(fields) };

        examine(root.path(), &proposal, Some(&host)).assert("", "no volumes");
        fs::create_dir_all(host.volume_directory().join("pvc-1")).unwrap();
        examine(root.path(), &proposal, Some(&host)).assert("problem: behind", "a volume");
    }
}
