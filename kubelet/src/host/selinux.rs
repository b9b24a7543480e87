//! The host's SELinux mode, and the labels of the directories that the kubelet shares with the runtime and with pods.

use std::path::Path;

use rustix::fs::{XattrFlags, setxattr};
use tracing::warn;

const ENFORCE: &str = "/sys/fs/selinux/enforce";

/// A type that both the reference policy and container-selinux have. A new file takes its directory's type.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Label {
    /// For the runtime alone.
    State,
    /// For the runtime to write containers' output to.
    Logs,
    /// For containers too. Upstream: `KubeletPluginsDirSELinuxLabel`.
    Shared,
}

/// Whether the host has SELinux, enforcing or permissive.
pub(crate) fn is_enabled() -> bool {
    Path::new(ENFORCE).exists()
}

/// Whether SELinux denies what its policy does not allow.
pub(crate) fn is_enforcing() -> bool {
    std::fs::read_to_string(ENFORCE).is_ok_and(|mode| mode.trim() == "1")
}

impl Label {
    /// Labels a directory, but not its contents, if the host has SELinux.
    pub(crate) fn apply_if_enabled(self, directory: &Path) {
        if is_enabled() {
            self.apply(directory);
        }
    }

    /// A failure is only logged: a policy without the type does not confine containers either.
    pub(super) fn apply(self, directory: &Path) {
        let label = match self {
            Self::State => "system_u:object_r:container_var_lib_t:s0",
            Self::Logs => "system_u:object_r:container_log_t:s0",
            Self::Shared => "system_u:object_r:container_file_t:s0",
        };
        if let Err(error) = setxattr(directory, "security.selinux", label.as_bytes(), XattrFlags::empty()) {
            warn!(%error, directory = %directory.display(), label, "cannot set the SELinux label; confined containers may be denied access");
        }
    }
}
