//! Another Kubernetes on this host. Kubelets share their directories and cgroups, so each deletes the other's pods,
//! and an uninstaller's `rm -rf /var/lib/kubelet` empties the volumes that are mounted there.

use std::collections::BTreeSet;
use std::path::Path;

use defaults::path::{KUBELET_ROOT, POD_LOGS};

use super::{Findings, Proposal};
use crate::files::below;
use crate::node::pod_traces;

/// A way to install Kubernetes.
pub struct Distribution {
    pub name: &'static str,
    /// Any of these shows that it is installed, even while it is stopped. `uninstall` removes them all.
    markers: &'static [&'static str],
    uninstall: &'static str,
}

/// The first match counts.
const DISTRIBUTIONS: [Distribution; 7] = [
    Distribution {
        name: "k3s",
        markers: &["/etc/systemd/system/k3s-agent.service"],
        uninstall: "k3s-agent-uninstall.sh",
    },
    Distribution {
        name: "k3s",
        markers: &[
            "/etc/systemd/system/k3s.service",
            "/var/lib/rancher/k3s/agent",
            "/var/lib/rancher/k3s/server",
        ],
        uninstall: "k3s-uninstall.sh",
    },
    Distribution {
        name: "RKE2",
        markers: &[
            "/var/lib/rancher/rke2/agent",
            "/etc/systemd/system/multi-user.target.wants/rke2-server.service",
            "/etc/systemd/system/multi-user.target.wants/rke2-agent.service",
        ],
        uninstall: "rke2-uninstall.sh",
    },
    Distribution {
        name: "k0s",
        markers: &[
            "/etc/systemd/system/k0scontroller.service",
            "/etc/systemd/system/k0sworker.service",
            "/var/lib/k0s/kubelet",
        ],
        uninstall: "k0s stop; k0s reset",
    },
    Distribution {
        name: "MicroK8s",
        markers: &["/etc/systemd/system/snap.microk8s.daemon-kubelite.service"],
        uninstall: "snap remove microk8s",
    },
    Distribution {
        name: "kubeadm",
        markers: &["/etc/kubernetes/kubelet.conf"],
        uninstall: "kubeadm reset && systemctl disable --now kubelet",
    },
    Distribution {
        name: "kubelet",
        markers: &["/etc/systemd/system/multi-user.target.wants/kubelet.service"],
        uninstall: "systemctl disable --now kubelet",
    },
];

/// The distribution that is installed on the host below `root`, and the path that shows it.
pub fn installed(root: &Path) -> Option<(&'static Distribution, &'static str)> {
    DISTRIBUTIONS.iter().find_map(|distribution| {
        let marker =
            distribution.markers.iter().find(|marker| below(root, marker).symlink_metadata().is_ok())?;
        Some((distribution, *marker))
    })
}

/// Checks a host that is not part of a cluster yet. A witness runs no kubelet, so it can share its host.
pub(super) fn examine(root: &Path, proposal: &Proposal) -> Findings {
    if proposal.settings.witness {
        return Findings::default();
    }
    if let Some((Distribution { name, uninstall, .. }, marker)) = installed(root) {
        return Findings::from(vec![format!(
            "this host belongs to another cluster ({name}, see {marker}), and the two would delete each other's \
             pods and volumes. First copy that cluster's volumes to a safe place, as uninstalling may delete them. \
             Then run `{uninstall}` on this host as root. Only then install Windlass"
        )]);
    }

    let mut findings = Findings::default();
    let kubelet = proposal.config.kubelet_root();
    let is_foreign = |uid: &str| !pod_traces::is_admitted(&below(root, &kubelet), uid);
    if let Some((uid, pids)) = pod_traces::running(root).iter().find(|(uid, _)| is_foreign(uid)) {
        findings.problems.push(format!(
            "pods of another cluster run on this host, such as {uid} with the process {}. First copy that \
             cluster's volumes to a safe place. Then uninstall it, and reboot",
            crate::text::comma_separated(pids.first())
        ));
    }

    for kubelet in BTreeSet::from([kubelet.as_path(), Path::new(KUBELET_ROOT)]) {
        if pod_traces::directories(&below(root, kubelet)).iter().any(|(uid, _)| is_foreign(uid)) {
            let pods = kubelet.join("pods");
            let aside = kubelet.with_added_extension("old-pods");
            findings.problems.push(format!(
                "{} holds pods of another cluster, whose files the kubelet would delete. First copy that cluster's \
                 volumes to a safe place. Then uninstall it, and reboot. If the directory remains, run \
                 `{}` on this host",
                pods.display(),
                command!("mv -T {} {}", pods.display(), aside.display())
            ));
        }
    }

    // k3s's uninstaller and `kubeadm reset` leave the logs.
    if findings.problems.is_empty() && pod_traces::logs(root).iter().any(|(uid, _)| is_foreign(uid)) {
        findings
            .warnings
            .push(format!("the kubelet will delete the logs of an earlier cluster in {POD_LOGS}"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "3f0c1a52-7b1e-4c55-9d40-5a6e2b8c9d01";

    #[test]
    fn a_host_with_another_clusters_installation_or_pods_is_rejected() {
        for (files, expected) in [
            ("/var/lib/rancher/k3s/agent/a", "problem: `k3s-uninstall.sh`"),
            (
                "/var/lib/rancher/k3s/agent/a /etc/systemd/system/k3s-agent.service",
                "problem: k3s-agent-uninstall",
            ),
            ("/var/lib/rancher/rke2/agent/a", "problem: `rke2-uninstall.sh`"),
            ("/etc/systemd/system/k0sworker.service", "problem: k0s reset"),
            ("/etc/kubernetes/kubelet.conf", "problem: kubeadm reset"),
            ("/var/lib/kubelet/pods/UID/etc-hosts", "problem: /var/lib/kubelet/pods holds"),
            ("/sys/fs/cgroup/memory/kubepods/besteffort/podUID/db/cgroup.procs", "problem: process 77"),
            (
                "/sys/fs/cgroup/kubepods.slice/kubepods-podU_ID.slice/a.scope/cgroup.procs",
                "problem: process 77",
            ),
            ("/var/log/pods/shop_db_UID/db/0.log", "warning: logs of an earlier cluster"),
            ("/sys/fs/cgroup/kubepods/podUID/cpu.max", ""),
            ("/sys/fs/cgroup/system.slice/docker-a.scope/kubepods/podUID/cgroup.procs", ""),
            ("/var/lib/rancher/k3s/storage/saved/table /var/lib/kubelet/pods/web.yaml", ""),
            ("/var/lib/kubelet/pods/UID/allocation.json /sys/fs/cgroup/kubepods/podUID/cgroup.procs", ""),
        ] {
            let root = tempfile::tempdir().unwrap();
            for file in files.replace("UID", UID).replace("U_ID", &UID.replace('-', "_")).split(' ') {
                crate::files::write_public(&below(root.path(), file), "77\n").unwrap();
            }

            let mut proposal = Proposal::example("");
            examine(root.path(), &proposal).assert(expected, files);
            proposal.settings.witness = true;
            examine(root.path(), &proposal).assert("", files);
        }
    }
}
