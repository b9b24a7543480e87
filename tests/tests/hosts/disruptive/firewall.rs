//! `init` and `join` on hosts that run ufw and dnsmasq.

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::Lab;

use crate::{ROOT, join_command, rejected};

const DNSMASQ: &str = "dnsmasq --conf-file=/dev/null --pid-file --log-facility=/dev/null --no-resolv";

#[test]
fn a_cluster_works_beside_ufw_and_dnsmasq_once_its_ports_are_open() -> Result<()> {
    let packages = std::env::var("WINDLASS_TEST_FIREWALLS").context("run ./deploy/test")?;
    let guard = Lab::empty("firewall", "--workers 1 --isolated --subnet 10.240.2.0/24")?;
    let (lab, state) = (&guard.lab, tempfile::tempdir()?);
    let ufw = |host: &str, command: &str| {
        let installed =
            format!("{ROOT}/proxy/tests/host/installed.sh {packages} {}/{host}", state.path().display());
        lab.wladm(&format!("exec {host} -- {installed} ufw {command}"))
    };
    for host in ["cp1", "worker1"] {
        ufw(host, "allow 10250/tcp")?;
        ufw(host, "--force enable")?;
        ensure!(lab.wladm(&format!("exec {host} -- iptables -S FORWARD"))?.contains("-P FORWARD DROP"));
        lab.wladm(&format!("exec {host} -- {DNSMASQ}"))?;
    }
    lab.wladm_on("cp1", "init")?;
    let join = join_command(lab, "cp1", "")?;
    rejected(lab.wladm_on("worker1", &join), &[":6443", "firewall"])?;
    ufw("cp1", "prepend allow 6443/tcp")?;
    lab.wladm_on("worker1", &join)?;
    let status = lab.wladm_on("worker1", "status")?;
    ensure!(status.matches("passed").count() == 6 && status.contains("to 1 other"), "{status}");
    guard.finish(Ok(()))
}
