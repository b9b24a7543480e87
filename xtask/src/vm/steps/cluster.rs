//! Installing the package, creating the cluster, restarting its services and removing it.

use anyhow::{Context, Result, ensure};

use super::{WAIT, keeping_containers, on_all, running_pods};
use crate::vm::guest::Guest;

/// Runs the install script on the directory with this release's packages.
pub(super) const INSTALL: &str = "sh /root/dist/install.sh /root/dist";

pub(in crate::vm) fn wait_for_boot(guests: &[Guest]) -> Result<()> {
    guests.iter().try_for_each(|guest| {
        guest.wait_for_boot(None)?;
        guest.run("systemctl is-system-running --wait || systemctl --failed").map(drop)
    })
}

pub(in crate::vm) fn boot(guests: &[Guest]) -> Result<()> {
    wait_for_boot(guests)?;
    on_all(guests, |guest| {
        guest.run("systemctl is-system-running; test -e /sys/fs/cgroup/cgroup.controllers")?;
        println!("{}", guest.run("echo $(hostname): Debian $(cat /etc/debian_version), $(uname -srm)")?);
        guest.run("tar -xf /dev/vdb -C /root; sync").map(drop)
    })
}

pub(in crate::vm) fn install(guests: &[Guest]) -> Result<()> {
    on_all(guests, |guest| {
        guest.run(INSTALL)?;
        guest.expect_none("enabled units", "find /etc/systemd/system -name 'windlass-*'")
    })
}

pub(in crate::vm) fn create(guests: &[Guest]) -> Result<()> {
    init_and_join(guests, "/root/cluster.yaml")
}

pub(super) fn init_and_join(guests: &[Guest], config: &str) -> Result<()> {
    let printed = guests[0].run(&format!("wladm init --config {config} {WAIT}"))?;
    println!("{printed}");
    let mut commands = printed.lines().map(str::trim).filter(|line| line.starts_with("wladm join "));
    let join =
        commands.find(|line| !line.contains("--control-plane")).context("init printed no join command")?;
    for worker in &guests[1..] {
        println!("{}", worker.run(&format!("{join} {WAIT}"))?);
    }
    Ok(())
}

/// Neither installing the package again nor restarting the worker's services restarts a container.
pub(in crate::vm) fn restart_services(guests: &[Guest]) -> Result<()> {
    let (control, worker) = (&guests[0], &guests[1]);
    keeping_containers(guests, || {
        let services = "systemctl show --property=MainPID 'windlass-*' | sort";
        let before = worker.run(services)?;
        worker.run("dpkg --install /root/dist/*.deb")?;
        ensure!(worker.run(services)? == before, "installing the package again restarted a service");

        worker.run("systemctl restart windlass-{containerd,agent,kubelet,proxy}")?;
        control.poll(&format!("wlctl exec $({}) -- true", running_pods("client", Some(worker)))).map(drop)
    })
}

/// No service has exited since it was last started, although emulation starves it of CPU.
pub(in crate::vm) fn expect_no_restarts(guests: &[Guest]) -> Result<()> {
    let list = "systemctl show --property=Id,NRestarts 'windlass-*' | awk -v RS= '/NRestarts=[1-9]/'";
    guests.iter().try_for_each(|guest| guest.expect_none("restarted services", list))
}

pub(in crate::vm) fn reset(guests: &[Guest]) -> Result<()> {
    guests.iter().rev().try_for_each(|guest| guest.run(&format!("wladm reset --yes {WAIT}")).map(drop))?;
    on_all(guests, |guest| {
        // firewalld keeps the empty chains of a deleted policy until it reloads.
        guest.run("[ ! -d /etc/firewalld ] || firewall-cmd --reload")?;
        for (what, list) in [
            // Docker's container keeps its shim, its network namespace and its veth.
            (
                "processes",
                "ps -e -o comm= -o args= | awk '/^(windlass-|kubelet|wladm|dns-standby|containerd-shim|pause|httpd)/ && !/-namespace moby/'",
            ),
            (
                "units",
                "systemctl list-units --all --no-legend 'windlass-*' 'kubepods*' --state=active,activating,failed",
            ),
            ("unit files", "find /etc/systemd -name '*windlass*'"),
            ("mounts", "awk '$2 ~ /windlass|kubelet|netns\\// && $2 !~ /^.run.docker/' /proc/mounts"),
            ("nftables rules", "nft list ruleset 2>&1 | awk 'tolower($0) ~ /windlass/'"),
            (
                "firewalld files",
                "[ ! -d /etc/firewalld ] || grep -rlE 'windlass|10\\.244\\.' /etc/firewalld --exclude='*.old' || [ $? = 1 ]",
            ),
            (
                "veth and VXLAN devices",
                "ip -oneline link show type veth | awk '!/master docker0/'; ip -brief link show type vxlan",
            ),
            (
                "keys or data",
                "for path in /etc/windlass /var/lib/windlass; do [ ! -e $path ] || \
                 find $path -type f ! -path \"$path/backups/*\" ! -path \"$path/volumes/*\"; done",
            ),
        ] {
            guest.expect_none(what, list)?;
        }
        Ok(())
    })?;
    on_all(guests, |guest| guest.run("dpkg --purge windlass; test ! -e /usr/bin/wladm").map(drop))
}
