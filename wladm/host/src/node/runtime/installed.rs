//! What a host has installed that bears on containerd's configuration.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::gvisor;
use crate::command;
use crate::config::containerd::Handler;
use crate::config::containerd::schema::Version;
use crate::node::selinux;
use crate::node::supervisor::SERVICE_PATH;

/// The handlers that wladm discovers: name, the binary that shows it, and its shim if that is not runc's.
pub const KNOWN_RUNTIMES: [(&str, &str, Option<&str>); 3] = [
    ("crun", "crun", None),
    ("nvidia", "nvidia-container-runtime", None),
    ("runsc", "containerd-shim-runsc-v1", Some(gvisor::SHIM)),
];
/// Where NVIDIA's GPU Operator installs the container toolkit.
const NVIDIA_TOOLKIT: &str = "/usr/local/nvidia/toolkit";

/// The facts of a host from which its containerd's configuration is planned.
#[derive(Clone, Debug)]
pub(super) struct Installed {
    /// The binary that the service runs; `None` while the package is missing, which the preflight reports.
    pub containerd: Option<PathBuf>,
    pub version: Version,
    /// Those of [`KNOWN_RUNTIMES`] that the host has.
    pub runtimes: BTreeMap<String, Handler>,
    pub may_protect_processes: bool,
    pub has_cgroup_v2: bool,
    pub has_selinux: bool,
    pub has_container_policy: bool,
    /// Whether the host has a binary, by path or name.
    pub has_binary: fn(&str) -> bool,
}

impl Installed {
    pub(super) fn detect() -> Result<Self> {
        let containerd = find("containerd");
        Ok(Self {
            // Every later containerd reads the format of 1.6.
            version: containerd.as_deref().map_or(Ok((1, 6)), version)?,
            containerd,
            runtimes: runtimes(),
            may_protect_processes: may_protect_processes(),
            has_cgroup_v2: Path::new("/sys/fs/cgroup/cgroup.controllers").exists(),
            has_selinux: selinux::is_enabled(),
            has_container_policy: selinux::has_container_policy(),
            has_binary: |binary| find(binary).is_some(),
        })
    }
}

/// Finds a binary as a service would. An absolute path is only checked.
pub fn find(binary: &str) -> Option<PathBuf> {
    SERVICE_PATH.split(':').map(|directory| Path::new(directory).join(binary)).find(|path| path.is_file())
}

/// The directories in which containerd and the known runtimes may appear or be replaced.
pub fn directories() -> Vec<PathBuf> {
    let linked = find("containerd").and_then(|path| Some(path.canonicalize().ok()?.parent()?.to_owned()));
    SERVICE_PATH.split(':').chain([NVIDIA_TOOLKIT]).map(PathBuf::from).chain(linked).collect()
}

/// Those of [`KNOWN_RUNTIMES`] that this host has.
pub fn runtimes() -> BTreeMap<String, Handler> {
    let handler = |(name, binary, shim): (&str, &str, Option<&str>)| {
        let path = find(&format!("{NVIDIA_TOOLKIT}/{binary}")).or_else(|| find(binary))?;
        let binary = shim.is_none().then(|| path.display().to_string());
        Some((name.to_owned(), Handler { r#type: shim.map(str::to_owned), binary, ..Handler::default() }))
    };
    KNOWN_RUNTIMES.into_iter().filter_map(handler).collect()
}

/// The version of a `containerd` or `ctr` binary.
pub(super) fn version(binary: &Path) -> Result<Version> {
    let line = command::run(&binary.to_string_lossy(), &["--version"])?;
    parse_version(&line).with_context(|| format!("{} names no version: {}", binary.display(), line.trim()))
}

/// Parses `NAME PACKAGE VERSION REVISION`.
pub(super) fn parse_version(line: &str) -> Option<Version> {
    let mut numbers = line.split_whitespace().nth(2)?.trim_start_matches('v').split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Whether this machine allows a negative OOM score, tried on this process. Some forbid it even to root, and containerd
/// then needs `restrict_oom_score_adj`.
fn may_protect_processes() -> bool {
    let score = "/proc/self/oom_score_adj";
    let Ok(before) = fs::read_to_string(score) else { return false };
    let may = fs::write(score, "-999").is_ok();
    // If this fails, the process only stays protected.
    let _ = fs::write(score, before.trim());
    may
}
