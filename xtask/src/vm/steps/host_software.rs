//! Other software on the hosts: Docker, firewalld, the network managers and swap.

use std::fs;

use anyhow::{Result, ensure};

use super::{example, keeping_containers, on_all};
use crate::vm::guest::Guest;

/// Starts a container of Docker's with a published port, and opens the ports that docs/install/ports.md lists for a worker.
pub(in crate::vm) fn prepare(guests: &[Guest]) -> Result<()> {
    let (docker, firewalld) = (&guests[0], &guests[1]);
    docker.run(
        "mkdir -p /run/image/bin; cp /bin/busybox /run/image/bin; echo docker >/run/image/index.html
         tar -cC /run/image . | docker import - busybox
         docker run --detach --restart always --publish 8088:80 busybox busybox httpd -f -h /
         iptables -S FORWARD | grep -x -- '-P FORWARD DROP'; sync",
    )?;
    firewalld
        .run("firewall-cmd --permanent --add-port={10250/tcp,8472-8473/udp}; firewall-cmd --reload; sync")?;
    reach_docker(guests)
}

/// The cluster and Docker's container both work after each of these has rewritten its rules, addresses or routes.
pub(in crate::vm) fn restart(guests: &[Guest]) -> Result<()> {
    let (docker, firewalld) = (&guests[0], &guests[1]);
    keeping_containers(guests, || {
        docker.run("systemctl restart docker systemd-networkd; sysctl --system")?;
        firewalld.run("systemctl restart firewalld NetworkManager; nmcli --wait 300 connection up guest2")?;
        example::check(guests)?;
        example::ingress(guests)
    })?;
    reach_docker(guests)
}

/// The published port of Docker's container responds to the other host.
pub(in crate::vm) fn reach_docker(guests: &[Guest]) -> Result<()> {
    guests[1].poll("curl -fsS --max-time 20 http://192.168.77.11:8088/ | grep -x docker").map(drop)
}

/// When the kernel reclaims all that it can, a file in another tmpfs is swapped out and a Secret's is not.
pub(in crate::vm) fn swap(guests: &[Guest]) -> Result<()> {
    guests[0].run(
        "wlctl get secret canary || wlctl create secret generic canary --from-literal=key=canary-$((6*7))-secret
         wlctl patch daemonset client -p '{\"spec\":{\"template\":{\"spec\":{
             \"volumes\":[{\"name\":\"canary\",\"secret\":{\"secretName\":\"canary\"}}],
             \"containers\":[{\"name\":\"client\",\"volumeMounts\":[{\"name\":\"canary\",\"mountPath\":\"/canary\"}]}]}}}}'
         wlctl rollout status daemonset/client --timeout=500s",
    )?;
    on_all(guests, |guest| {
        guest.run("grep -rl canary-$((6*7))-secre[t] /var/lib/kubelet/{pods,memory}; echo canary-$((6*7))-public >/dev/shm/canary")?;
        // The write fails once nothing is left to reclaim, or goes on for as long as the services page their code in.
        guest.run("timeout 300 sh -c 'echo 3G >/sys/fs/cgroup/system.slice/memory.reclaim' || true")?;
        let swap = String::from_utf8_lossy(&fs::read(guest.machine.file("swap"))?).into_owned();
        ensure!(swap.contains("canary-42-public"), "{} has not swapped the other file out", guest.name);
        ensure!(!swap.contains("canary-42-secret"), "the swap of {} has the Secret", guest.name);
        Ok(())
    })
}
