//! A lab beside Docker and firewalld. Its user has sudo, a strict umask, and the binaries in a directory outside PATH.

use anyhow::{Context, Result};

use super::CONTAINERS;
use crate::vm::guest::Guest;

const LAB: &str = "sudo ~/usr/bin/wladm lab --name vm";
const EXAMPLE: &str = "~/usr/share/windlass/example";
/// With a configuration, the control plane takes pods. A second node would starve both on one emulated CPU.
const CONFIG: &str = "{apiVersion: wladm/v1, kind: ClusterConfig, disable: [ingress]}";
/// A network namespace on the lab's bridge, in place of a second node.
const ADD_NEIGHBOUR: &str = "ip netns add neighbour
    ip link add neighbour up master wlbr-vm type veth peer name eth0 netns neighbour
    ip -n neighbour address add 10.211.7.99/24 dev eth0; ip -n neighbour link set eth0 up";
const WAIT: &str = "--timeout 1500";
/// Prints the firewall's settings. Docker orders its rules differently after a reload.
const FIREWALL: &str =
    "{ firewall-cmd --list-all-zones; iptables -w -S | sort; find /etc/firewalld -type f | sort; }";

pub(in crate::vm) fn create_user(guests: &[Guest]) -> Result<()> {
    let script = "id dev || useradd --create-home --shell /bin/bash dev
         echo 'dev ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/dev; echo \"127.0.1.1 $(hostname)\" >>/etc/hosts
         dpkg-deb --fsys-tarfile /root/dist/*.deb | runuser -u dev -- tar -xC /home/dev ./usr";
    guests[0].run(script).map(drop)
}

/// Docker gets the containerd image store, which is the default from version 29 on.
pub(in crate::vm) fn prepare_docker(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.write("/etc/docker/daemon.json", br#"{"features": {"containerd-snapshotter": true}}"#)?;
    // Docker drops forwarded packets only if it has turned forwarding on itself.
    guest.run("sysctl net.ipv4.ip_forward=0; systemctl restart docker")?;

    guest.run(&as_user(&format!(
        "~/usr/bin/wladm image build {EXAMPLE}/web --tag example/web:1 --output built.tar
         sudo docker load <built.tar; sudo docker save example/web:1 >web.tar
         sudo docker run --detach --restart always --publish 8088:8080 example/web:1 httpd -f -p 8080 -h /etc"
    )))?;
    reach_docker(guest)?;
    guest
        .run(&format!("{FIREWALL} >/root/firewall; grep -x -- '-P FORWARD DROP' /root/firewall; sync"))
        .map(drop)
}

/// The lab does not load br_netfilter, and the command that it suggests works.
pub(in crate::vm) fn up(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    // `modprobe --remove` would also unload the bridge module, and so delete Docker's bridge.
    guest.run("test ! -e /sys/module/br_netfilter || rmmod br_netfilter")?;
    let printed = guest.run(&as_user(&format!(
        "echo '{CONFIG}' >lab.yaml
         {LAB} up --config lab.yaml --isolated --subnet 10.211.7.0/24 --workers 0 --kubeconfig ~/.kube/config \
         --node-monitor-grace-period 600 {WAIT}"
    )))?;
    println!("{printed}");

    let suggested = printed.lines().find_map(|line| line.strip_prefix("Try: ")).context("nothing to try")?;
    guest.run(&as_user(&format!("{suggested} | grep cp1")))?;
    guest.run(&as_user("test -r /var/lib/windlass/vm/kubeconfig"))?;
    guest.run("test ! -e /sys/module/br_netfilter").map(drop)
}

pub(in crate::vm) fn start_example(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    start_after_reboot(guest)?;
    guest.run(&as_user(&format!("{LAB} image load web.tar")))?;
    // Under emulation, a probe takes longer than its default timeout.
    guest.run(&as_user(&format!(
        r"sed -E 's/replicas: 3/replicas: 1/; s/( *)periodSeconds: 2/\1timeoutSeconds: 30/' {EXAMPLE}/web.yaml |
          ~/usr/bin/wlctl apply -f -"
    )))?;
    reach_example(guest)?;

    guest.expect(
        &format!("cat /proc/$({CONTAINERS} --oldest)/attr/current"),
        "cri-containerd.apparmor.d (enforce)",
    )?;
    guest.expect_none("files of root's in the user's home", "find /home/dev -user root -o -group root")
}

/// With br_netfilter, which Docker may load, the traffic between nodes passes both firewalls.
pub(in crate::vm) fn restart_firewalld(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    start_after_reboot(guest)?;
    guest.run("modprobe br_netfilter")?;
    // Beside a node on one emulated CPU, a reload would take longer than D-Bus waits.
    guest.run("systemctl set-property --runtime system.slice CPUWeight=1000")?;

    for command in ["firewall-cmd --reload", "systemctl restart firewalld"] {
        guest.run(command)?;
        guest.poll("firewall-cmd --zone=trusted --query-interface=wlbr-vm")?;
        reach_example(guest)?;
    }
    reach_docker(guest)
}

pub(in crate::vm) fn stop_and_start(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    let printed = guest.run(&as_user(&format!("{LAB} stop")))?;
    let start = printed.split('`').nth(1).context("`lab stop` suggested no command")?;

    guest.run(&as_user(&format!("{start} {WAIT}")))?;
    reach_example(guest)
}

pub(in crate::vm) fn down(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.run(&as_user(&format!("{LAB} down")))?;

    guest.run(&format!("{FIREWALL} | diff /root/firewall -"))?;
    guest.expect_none(
        "the lab's rules or links",
        "{ nft list ruleset; ip link; } 2>&1 | awk '/wlbr|windlass/'",
    )?;
    reach_docker(guest)
}

/// `--resume` boots the guest again, which stops the lab.
fn start_after_reboot(guest: &Guest) -> Result<()> {
    guest.run(&as_user(&format!("test -e /sys/class/net/wlbr-vm || {LAB} start {WAIT}"))).map(drop)
}

/// The example responds to the machine and across the bridge, and the node reaches the machine.
fn reach_example(guest: &Guest) -> Result<()> {
    let address = guest.poll(&as_user(
        "~/usr/bin/wlctl get service web -o 'jsonpath={.status.loadBalancer.ingress[0].ip}' | grep .",
    ))?;
    let curl = format!("curl -fsS --max-time 20 http://{address}/ | grep 'greeting: Hello from Windlass'");
    guest.poll(&curl)?;

    guest.run(&format!("test -e /run/netns/neighbour || {{ {ADD_NEIGHBOUR}; }}"))?;
    guest.poll(&format!("ip netns exec neighbour {curl}"))?;
    guest.run(&as_user(&format!("{LAB} exec cp1 -- bash -c ': </dev/tcp/10.211.7.1/6443'"))).map(drop)
}

fn reach_docker(guest: &Guest) -> Result<()> {
    guest.poll("curl -fsS --max-time 20 http://192.168.77.11:8088/passwd | grep ^nobody").map(drop)
}

/// Wraps a script so that it runs as the user, in the home directory.
fn as_user(script: &str) -> String {
    let quoted = script.replace('\'', r"'\''");
    format!(
        "setpriv --reuid dev --regid dev --init-groups --reset-env bash -eo pipefail -c 'cd; umask 077; {quoted}'"
    )
}
