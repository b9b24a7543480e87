//! A node's view of the file system: this machine's binaries, its own configuration and state.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::mount::{MsFlags, mount};
use wladm_host::machine::ETC;
use wladm_host::node::runtime::cni::LAB_OVERLAY_WORK;

use super::cgroups::{self, Cgroup};
use super::volume::Volume;

/// Directories of which a node has its own: it does not see what this machine has there.
pub(crate) const PRIVATE_DIRECTORIES: [&str; 5] = ["/proc", "/run", "/sys", "/var/lib", "/var/log"];
/// containerd runs containers unconfined unless it finds AppArmor here.
const SECURITYFS: &str = "/sys/kernel/security";

/// Whether what a node writes to this path is written to the same path on this machine.
pub(crate) fn is_shared(path: &Path) -> bool {
    !PRIVATE_DIRECTORIES.iter().chain(&["/etc", "/opt/cni"]).any(|own| path.starts_with(own))
}

/// The directories that a node's file system is made of.
#[derive(Debug)]
pub(crate) struct RootLayout {
    /// Holds the node's own `etc`, `var/lib` and `var/log`.
    pub root: PathBuf,
    /// The work directory of overlayfs, beside `root`.
    pub work: PathBuf,
}

/// The source of a bind mount. It is opened before anything is mounted, as mounts hide each other.
struct BindSource(File);

impl BindSource {
    fn open(path: &Path) -> Result<Self> {
        File::open(path).map(Self).with_context(|| format!("cannot open {}", path.display()))
    }

    fn bind(&self, target: &Path) -> Result<()> {
        self.bind_with(target, MsFlags::MS_REC)
    }

    fn bind_with(&self, target: &Path, flags: MsFlags) -> Result<()> {
        let source = PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()));
        mount(Some(&source), target, None::<&str>, MsFlags::MS_BIND | flags, None::<&str>)
            .with_context(|| format!("cannot mount on {}", target.display()))
    }
}

/// Mounts the node's file system. Call it in a new mount namespace, inside the node's other namespaces except the PID
/// namespace.
pub(crate) fn mount_root(layout: &RootLayout, group: &Cgroup, volumes: &[Volume]) -> Result<()> {
    // No mount may propagate to this machine's namespace.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    for part in ["etc", "var/lib", "var/log"] {
        fs::create_dir_all(layout.root.join(part))?;
    }
    fs::create_dir_all(&layout.work)?;
    let (library, logs) =
        (BindSource::open(&layout.root.join("var/lib"))?, BindSource::open(&layout.root.join("var/log"))?);
    // If this machine is itself a node, the lab's node must not see its /etc/windlass.
    let own_state = layout.root.join(&ETC[1..]);
    let own_state = Path::new(ETC).exists().then(|| {
        fs::create_dir_all(&own_state)?;
        BindSource::open(&own_state)
    });
    let groups = group
        .directories()
        .map(|(hierarchy, directory)| Ok((hierarchy.mount.clone(), BindSource::open(&directory)?)))
        .collect::<Result<Vec<_>>>()?;
    let sources =
        volumes.iter().map(|volume| BindSource::open(&volume.source)).collect::<Result<Vec<_>>>()?;

    let layers = format!(
        "lowerdir=/etc,upperdir={},workdir={}",
        layout.root.join("etc").display(),
        layout.work.display()
    );
    mount(Some("overlay"), "/etc", Some("overlay"), MsFlags::empty(), Some(layers.as_str())).with_context(
        || {
            format!(
                "cannot mount a node's overlay on /etc: {} must be on ext4, xfs or btrfs",
                layout.root.display()
            )
        },
    )?;
    // CNI add-ons install binaries there. A machine with a read-only /opt has no mount point.
    if fs::create_dir_all("/opt/cni").is_ok() {
        let [upper, work] = ["/opt/cni", LAB_OVERLAY_WORK].map(|path| layout.root.join(&path[1..]));
        [&upper, &work].into_iter().try_for_each(fs::create_dir_all)?;
        let layers = format!("lowerdir=/opt/cni,upperdir={},workdir={}", upper.display(), work.display());
        fresh("overlay", "/opt/cni", &layers)?;
    }
    if let Some(source) = own_state {
        source?.bind(Path::new(ETC))?;
    }
    library.bind(Path::new("/var/lib"))?;
    logs.bind(Path::new("/var/log"))?;
    fresh("tmpfs", "/run", "mode=755")?;
    fs::create_dir_all("/run/lock")?;
    // A new sysfs shows the node's own network interfaces; it hides the cgroups and securityfs.
    let links = links(Path::new(cgroups::ROOT));
    let has_apparmor = Path::new(SECURITYFS).join("apparmor").exists();
    let security = has_apparmor.then(|| BindSource::open(Path::new(SECURITYFS))).transpose()?;
    fresh("sysfs", "/sys", "")?;
    if let Some(source) = security {
        source.bind(Path::new(SECURITYFS))?;
    }
    mount_groups(&groups, &links)?;
    for (volume, source) in volumes.iter().zip(sources) {
        mount_volume(volume, &source).with_context(|| format!("--volume {}", volume.target.display()))?;
    }
    // Mounts that the kubelet and containers make must reach each other.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SHARED, None::<&str>)?;
    Ok(())
}

fn mount_volume(volume: &Volume, source: &BindSource) -> Result<()> {
    fs::create_dir_all(&volume.target)?;
    if !volume.read_only {
        return source.bind(&volume.target);
    }
    // Not recursive: mounts below the directory would stay writable.
    source.bind_with(&volume.target, MsFlags::empty())?;
    source.bind_with(&volume.target, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY)
}

fn mount_groups(groups: &[(PathBuf, BindSource)], links: &[(PathBuf, PathBuf)]) -> Result<()> {
    if let [(target, unified)] = groups
        && target == Path::new(cgroups::ROOT)
    {
        return unified.bind(target);
    }
    fresh("tmpfs", cgroups::ROOT, "mode=755")?;
    for (target, group) in groups {
        fs::create_dir_all(target)?;
        group.bind(target)?;
    }
    // As cpu -> cpu,cpuacct, where controllers share a hierarchy.
    for (link, target) in links {
        symlink(target, link)?;
    }
    Ok(())
}

fn links(directory: &Path) -> Vec<(PathBuf, PathBuf)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.path(), fs::read_link(entry.path()).ok()?))).collect()
}

/// Mounts a new file system of that kind.
pub(crate) fn fresh(kind: &str, target: &str, options: &str) -> Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some(kind), target, Some(kind), flags, Some(options))
        .with_context(|| format!("cannot mount {kind} on {target}"))
}
