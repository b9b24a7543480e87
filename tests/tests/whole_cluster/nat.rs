//! A worker behind a NAT router that forwards one port, for SSH.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{eventually, expect, rejected};

use crate::network::{IpFamily, Layout, RemoteSite, Uplink};
use crate::redis;
use crate::site::Site;

pub(crate) const HOST: &str = "worker1";

/// [`HOST`] is behind NAT, and all other hosts are in the main site.
pub(crate) fn layout(family: IpFamily) -> Layout {
    Layout { family, remote_sites: vec![RemoteSite::new(Uplink::Nat, &[HOST])] }
}

/// Has [`HOST`] try to join the cluster of cp1, which has no WireGuard.
pub(crate) fn reject_join(site: &mut Site) -> Result<()> {
    let printed = site.lab().wladm_on("cp1", "token create")?;
    let join = printed.strip_prefix("wladm ").context("no join command")?;
    ensure_stopped(site, site.lab().wladm_on(HOST, join))
}

/// Applies the file without WireGuard, which sets up cp1 alone.
pub(crate) fn reject_apply(site: &mut Site) -> Result<()> {
    ensure_stopped(site, site.apply("--yes"))
}

fn ensure_stopped(site: &Site, result: Result<String>) -> Result<()> {
    rejected(result, &["preflight failed", "is behind NAT", "`podNetwork: wireguard`"])?;
    site.shell(HOST, "test ! -e /etc/windlass/host.json")?;

    let query = "kubectl --kubeconfig /etc/windlass/admin.conf get nodes,csr -o name";
    expect(&site.shell("cp1", query)?, "node/cp1")
}

/// Uses everything for which an API server connects to the kubelet of [`HOST`], where Redis runs.
pub(crate) fn reach_kubelet(site: &mut Site) -> Result<()> {
    let lab = site.lab();
    expect(&lab.kubectl("get pod redis-0 -o jsonpath={.status.hostIP}")?, &site.address(HOST).to_string())?;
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
    let response = port.and_then(|port| redis::request_at(([127, 0, 0, 1], port.parse()?).into(), &["ping"]));
    child.kill()?;
    child.wait()?;
    response
}
