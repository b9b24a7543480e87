//! Operations on the host that know nothing of pods: files, commands, processes and kernel settings.

pub(crate) mod checkpoint;
pub(crate) mod command;
pub(crate) mod data_directories;
pub(crate) mod files;
pub(crate) mod grpc;
pub(crate) mod iptables;
pub(crate) mod oom;
pub(crate) mod pidfd;
pub(crate) mod selinux;
pub(crate) mod sock_diag;
pub(crate) mod tree;
pub(crate) mod tunables;
pub(crate) mod watchdog;

use std::path::Path;

/// A path as a string field of a gRPC message.
pub(crate) fn path_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
