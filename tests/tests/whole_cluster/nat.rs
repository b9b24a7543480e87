//! A worker behind a NAT router that forwards one port, for SSH.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use windlass_tests::lab::{eventually, expect};

use crate::redis;
use crate::site::Site;

pub(crate) const HOST: &str = "worker1";
const PRIVATE_ADDRESS: &str = "198.51.100.2";
const ROUTER_ADDRESS: &str = "198.51.100.1";

/// Gives the interface and address of the newly booted [`HOST`] to a router, which is a namespace within that host.
pub(crate) fn install_router(site: &mut Site) -> Result<()> {
    let public = site.address(HOST)?;
    let script = format!(
        "router() {{ nsenter --net=/run/netns/router \"$@\"; }}
         ip netns add router
         ip link set eth0 netns router
         ip link add eth0 up type veth peer name inside netns router
         router ip address add {public}/24 dev eth0
         router ip address add {ROUTER_ADDRESS}/24 dev inside
         for link in eth0 inside; do router ip link set $link up; done
         echo 1 | router tee /proc/sys/net/ipv4/ip_forward
         router nft 'table ip router {{
             chain out {{ type nat hook postrouting priority 100; oifname eth0 masquerade random; }}
             chain ssh {{ type nat hook prerouting priority -100; tcp dport 2222 dnat to {PRIVATE_ADDRESS}:22; }}
         }}'
         ip address add {PRIVATE_ADDRESS}/24 dev eth0
         ip route add default via {ROUTER_ADDRESS}"
    );
    site.shell(HOST, &script)?;
    site.host(HOST)["ssh"] = json!(format!("ssh://deployer@{public}:2222"));
    Ok(())
}

/// Uses everything for which an API server connects to the kubelet of [`HOST`], where Redis runs.
pub(crate) fn reach_kubelet(site: &mut Site) -> Result<()> {
    let lab = site.lab();
    expect(&lab.kubectl("get pod redis-0 -o jsonpath={.status.hostIP}")?, PRIVATE_ADDRESS)?;
    // A proxy learns of the NAT at its next check for drift.
    let log = eventually("the log", || lab.kubectl("logs redis-0"))?;
    ensure!(log.contains("Ready to accept connections"), "{log}");
    expect(&lab.kubectl("exec redis-0 -- redis-cli ping")?, "PONG")?;
    expect(&ping_through_port_forward(site)?, "PONG")?;
    eventually("metrics", || lab.kubectl(&format!("top node {HOST}")))?;
    eventually("a healthy cluster", || lab.wladm_on("cp1", "status")).map(drop)
}

fn ping_through_port_forward(site: &Site) -> Result<String> {
    let mut command = Command::new("kubectl");
    command.env("KUBECONFIG", site.lab().kubeconfig()).args(["port-forward", "redis-0", ":6379"]);
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no pipe")?).lines();
    // Forwarding from 127.0.0.1:PORT -> 6379
    let line = lines.next().and_then(Result::ok).unwrap_or_default();
    let port = line.split([' ', ':']).nth(3).context("kubectl forwards no port");
    let response = port.and_then(|port| redis::request_at("127.0.0.1", port, &["ping"]));
    child.kill()?;
    child.wait()?;
    response
}
