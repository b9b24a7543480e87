//! Steps that a lab cannot take: NFS volumes, and resize and eviction on cgroup v2. The pods are in
//! xtask/guest/workloads.yaml.

use anyhow::{Context, Result};

use crate::vm::guest::Guest;

const APPLY: &str = "wlctl apply -f /root/workloads.yaml";

/// Runs the steps on the control plane, which must have the example's image.
pub(in crate::vm) fn run(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    nfs(guest).context("NFS")?;
    resize(guest).context("resize")?;
    evict(guest).context("eviction")
}

/// A file written through one pod is on the server, and its replacement reads it through both kinds of volume.
fn nfs(guest: &Guest) -> Result<()> {
    // The ServiceAccount of a new cluster may still be missing.
    guest.poll(APPLY)?;
    // The pod comes before the export, so its first mount fails.
    let events = "wlctl get events --field-selector involvedObject.name=nfs,reason=FailedMount";
    println!("{}", guest.poll(&format!("{events} | grep 'cannot mount .*mount.nfs'"))?);
    guest.run(
        "mkdir -m 777 /srv/export; exportfs -o rw,sync,no_root_squash,no_subtree_check 192.168.77.11:/srv/export",
    )?;
    wait_until_ready(guest, "nfs")?;
    guest.run("wlctl exec nfs -- sh -c 'echo kept >/claim/file'")?;
    let remove = || {
        guest.run("wlctl delete pod nfs")?;
        guest.expect("awk '$3 ~ /^nfs4?$/' /proc/mounts", "")?;
        guest.expect("cat /srv/export/file", "kept")
    };
    remove()?;

    guest.run(APPLY)?;
    wait_until_ready(guest, "nfs")?;
    guest.expect("wlctl exec nfs -- cat /claim/file /inline/file", "kept\nkept")?;
    guest.run("wlctl exec nfs -- grep '/claim nfs4 rw,.*vers=4.1' /proc/mounts")?;
    guest.run("wlctl exec nfs -- grep '/inline nfs4 ro,' /proc/mounts")?;
    remove()
}

/// The limits of the container's cgroup and of the pod's follow a resize in both directions, without a restart.
fn resize(guest: &Guest) -> Result<()> {
    wait_until_ready(guest, "limited")?;
    let uid = guest.run(&field(".metadata.uid"))?.replace('-', "_");
    let cgroup = format!("/sys/fs/cgroup/kubepods.slice/kubepods-pod{uid}.slice");
    for (millicores, mebibytes) in [(700, 128), (400, 48)] {
        let size = format!(r#"{{"cpu":"{millicores}m","memory":"{mebibytes}Mi"}}"#);
        let container = format!(r#"{{"name":"main","resources":{{"requests":{size},"limits":{size}}}}}"#);
        let patch = format!(r#"{{"spec":{{"containers":[{container}]}}}}"#);
        guest.run(&format!(
            "cd /etc/windlass/pki; curl -sS --fail-with-body --cacert ca.crt --cert admin.crt --key admin.key \
             -X PATCH -H 'Content-Type: application/strategic-merge-patch+json' -d '{patch}' \
             https://192.168.77.11:6443/api/v1/namespaces/default/pods/limited/resize"
        ))?;
        let shown = field(".status.containerStatuses[0].resources.limits");
        guest.poll(&format!("{shown} | grep {millicores}m | grep {mebibytes}Mi"))?;
        let limits = format!("{} 100000\n{}", millicores * 100, mebibytes << 20);
        guest.expect("wlctl exec limited -- cat /sys/fs/cgroup/{cpu,memory}.max", &limits)?;
        // systemd writes its own idea of the limits again when it reloads.
        guest.expect(&format!("systemctl daemon-reload; cat {cgroup}/{{cpu,memory}}.max"), &limits)?;
    }
    guest.expect(&field(".status.containerStatuses[0].restartCount"), "0")
}

/// A pod that exceeds the `sizeLimit` of its emptyDir is evicted, and its files are removed.
fn evict(guest: &Guest) -> Result<()> {
    // In the background, because the eviction could end the command.
    guest.run("wlctl exec limited -- sh -c 'head -c 4000000 /dev/zero >/scratch/file 2>&1 &'")?;
    guest.poll(&format!("{} | grep -x Failed", field(".status.phase")))?;
    guest.expect(&field(".status.reason"), "Evicted")?;
    guest.run(&format!("{} | grep 'EmptyDir volume \"scratch\" exceeds'", field(".status.message")))?;
    guest.poll("test -z \"$(find /var/lib/kubelet/pods -name scratch)\"")?;
    guest.run("wlctl delete pod limited").map(drop)
}

/// A command that prints a field of the pod `limited`.
fn field(path: &str) -> String {
    format!("wlctl get pod limited -o 'jsonpath={{{path}}}'")
}

pub(super) fn wait_until_ready(guest: &Guest, pod: &str) -> Result<()> {
    guest.run(&format!("wlctl wait pod/{pod} --for=condition=Ready --timeout=500s")).map(drop)
}
