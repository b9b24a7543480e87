//! Which of a host's pods a reset may delete. Another cluster may have been installed beside this one.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use wladm_host::files;
use wladm_host::node::host::Host;
use wladm_host::node::pod_traces;
use wladm_host::node::preflight::other_cluster;
use wladm_host::node::runtime::Containerd;

/// Below containerd's state directory, the OCI bundle of each container that has a task.
const BUNDLES: &str = "io.containerd.runtime.v2.task/k8s.io";

/// The UIDs of the pods that are known to be this cluster's.
pub(super) struct OwnPods(BTreeSet<String>);

/// The pods whose files a reset deletes.
pub(super) enum Scope {
    /// Nothing suggests another cluster.
    All,
    Only(OwnPods),
}

impl OwnPods {
    /// Those that Windlass's kubelet has admitted, and those that any kubelet runs in the host's own containerd.
    pub(super) fn find(host: &Host) -> Self {
        let kubelet = host.path(host.cluster.config.kubelet_root());
        let bundles = Containerd::on(host)
            .into_iter()
            .flat_map(|own| files::entries(&host.path(own.state).join(BUNDLES)));
        let specs =
            Vec::from_iter(bundles.filter_map(|(_, bundle)| files::read(&bundle.join("config.json")).ok()));

        let is_own = |uid: &String| {
            pod_traces::is_admitted(&kubelet, uid) || specs.iter().any(|spec| spec.contains(uid))
        };
        Self(pod_traces::directories(&kubelet).into_iter().map(|(uid, _)| uid).filter(is_own).collect())
    }

    /// Kills the processes that outlived a runtime that was down. Fails until all have exited.
    pub(super) fn kill(&self, host: &Host) -> Result<()> {
        let own = pod_traces::running(&host.root).into_iter().filter(|(uid, _)| self.0.contains(uid));
        let pids = Vec::from_iter(own.flat_map(|(_, pids)| pids));

        for pid in &pids {
            // It may have exited.
            _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        ensure!(pids.is_empty(), "the processes {} do not exit", wladm_host::text::comma_separated(&pids));
        Ok(())
    }

    /// Decides once the runtime has removed its pods, when any that still run are another's.
    pub(super) fn into_scope(self, host: &Host) -> Scope {
        let is_shared = other_cluster::installed(&host.root).is_some()
            || pod_traces::running(&host.root).keys().any(|uid| !self.0.contains(uid));
        if is_shared { Scope::Only(self) } else { Scope::All }
    }
}

impl Scope {
    pub(super) fn includes(&self, uid: &str) -> bool {
        match self {
            Self::All => pod_traces::is_pod_uid(uid),
            Self::Only(own) => own.0.contains(uid),
        }
    }
}
