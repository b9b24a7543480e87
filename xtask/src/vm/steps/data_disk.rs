//! A host whose `dataDir` is on a second disk, through a shutdown and a boot without that disk.

use anyhow::{Result, ensure};

use super::{WAIT, cluster, cluster_file, wait_until_healthy};
use crate::vm::guest::Guest;

/// The guests' default timeout for a device is too long to wait for.
const MOUNT: &str = "mkfs.ext4 -qF -L data /dev/vdd; mkdir -p /mnt/data
    echo 'LABEL=data /mnt/data ext4 defaults,nofail,x-systemd.device-timeout=90 0 0' >>/etc/fstab
    systemctl daemon-reload; mount /mnt/data";
const WRITE_FILE: &str = "cat >/root/site.yaml <<FILE
apiVersion: wladm/v1
kind: Cluster
hosts:
- {name: guest1, role: control-plane, address: 192.168.77.11, dataDir: /mnt/data/windlass}
config:
$(sed '1,2d; s/^/  /' /root/cluster.yaml)
FILE";

pub(in crate::vm) fn write_volume(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.run("wlctl apply -f /root/stateful.yaml")?;
    guest.poll("wlctl exec stateful-0 -- sh -c 'echo kept >/data/file'").map(drop)
}

pub(in crate::vm) fn move_data(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.run(&format!("mountpoint -q /mnt/data || {{ {MOUNT}; }}"))?;
    guest.run(WRITE_FILE)?;
    cluster_file::authorize_ssh(guests)?;
    println!("{}", guest.run(&format!("wladm apply -f /root/site.yaml --yes {WAIT}"))?);

    for service in ["store", "containerd", "kubelet"] {
        guest.run(&format!(
            "systemctl show --property=Requires windlass-{service} | grep -w mnt-data.mount"
        ))?;
    }
    expect_recovery(guests)
}

/// systemd unmounts the disk after all that uses it has ended, and starts nothing before the disk is back.
pub(in crate::vm) fn reboot(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    restart(guests)?;

    let unmount = guest.run("journalctl --boot -1 --output cat --unit mnt-data.mount | tail -n 5")?;
    ensure!(unmount.contains("Unmounted"), "the disk was not unmounted:\n{unmount}");

    expect_recovery(guests)?;
    // The API server starts before containerd has made its directories.
    guest.expect_none(
        "containerd's sockets within reach of the API server",
        "cd /proc/$(systemctl show --value --property=MainPID windlass-apiserver)/root
         find run/containerd run/windlass/containerd -type s",
    )?;
    cluster::expect_no_restarts(guests)
}

/// systemd stops the services with the mount, and the agent starts them when it is back.
pub(in crate::vm) fn remount(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.run(
        "systemctl stop mnt-data.mount || umount --lazy /mnt/data; ! systemctl is-active windlass-store",
    )?;
    guest.run("sleep 30; mountpoint -q /mnt/data || mount /mnt/data")?;
    expect_recovery(guests)
}

/// The services wait without restarts, `status` names the disk, and mounting it is enough.
pub(in crate::vm) fn boot_without_disk(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    // Under another label, the disk is missing as far as fstab is concerned.
    guest.run("e2label /dev/vdd absent")?;
    restart(guests)?;

    let status = guest.run("if wladm status; then exit 1; fi")?;
    println!("{status}");
    ensure!(status.contains("/mnt/data"), "status does not name the disk");
    guest.expect_none("files below the mount point", "ls -A /mnt/data")?;
    guest.run("! systemctl is-active windlass-store")?;
    let restarts = "systemctl show --property=Id,NRestarts windlass-{store,containerd,kubelet} | awk -v RS= '/NRestarts=[1-9]/'";
    guest.expect_none("restarted services", restarts)?;

    guest.run("e2label /dev/vdd data; udevadm trigger --settle /dev/vdd; mountpoint -q /mnt/data || mount /mnt/data")?;
    expect_recovery(guests)
}

fn restart(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    let boot = guest.wait_for_boot(None)?;
    guest.run("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot")?;

    guest.wait_for_boot(Some(&boot))?;
    cluster::wait_for_boot(guests)
}

fn expect_recovery(guests: &[Guest]) -> Result<()> {
    wait_until_healthy(guests)?;
    guests[0].poll("wlctl exec stateful-0 -- grep -x kept /data/file").map(drop)
}
