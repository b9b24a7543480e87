//! `init`, `join`, `status` and the agent notice when pods are cut off, although the hosts are not.

use std::path::Path;

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, eventually, expect};

use super::backup;
use crate::{config, join_command, rejected};

/// One test, because its steps share a lab of their own.
#[test]
fn a_node_whose_pods_are_cut_off_is_not_healthy() -> Result<()> {
    let guard = Lab::empty("health", "--workers 1 --isolated --subnet 10.226.0.0/24")?;
    let lab = &guard.lab;
    let directory = tempfile::tempdir()?;
    lab.wladm_on("cp1", "preflight")?;
    rejected(lab.wladm_on("cp1", "init --snapshotter stargz"), &["no snapshotter stargz"])?;
    lab.wladm("exec cp1 -- test ! -e /etc/windlass/host.json")?;
    lab.wladm_on("cp1", &format!("init --config {}", config(directory.path(), &backup::prepare(lab)?)?))?;
    lab.set_kubeconfig(&lab.wladm_on("cp1", "kubeconfig admin --group system:masters")?)?;
    let join = join_command(lab, "cp1", "")?;
    // The settings that a token cannot read may define it.
    lab.wladm_on("worker1", &format!("{} --snapshotter stargz", join.replacen("join", "preflight", 1)))?;
    lab.wladm_on("worker1", &join)?;
    let status = lab.wladm_on("worker1", "status")?;
    ensure!(status.matches("passed").count() == 6 && status.contains("to 1 other"), "{status}");

    a_forward_chain_that_drops_is_named_everywhere(lab, &join)?;
    a_dropped_pod_range_is_noticed(lab)?;
    a_host_that_cannot_start_pods_is_named_everywhere(lab, directory.path())?;
    guard.finish(backup::a_volume_outlives_its_node(lab))
}

fn nft(lab: &Lab, command: &str) -> Result<()> {
    lab.wladm(&format!("exec worker1 -- nft {command}")).map(drop)
}

fn wait_for_condition(lab: &Lab, kind: &str, expected: &str) -> Result<()> {
    let path = format!(r#"{{.status.conditions[?(@.type=="{kind}")].reason}}"#);
    eventually("the worker's condition", || {
        // Each `status` makes the agent run a round, whatever the result.
        let _ = lab.wladm_on("worker1", "status");
        expect(&lab.kubectl(&format!("get node worker1 -o jsonpath={path}"))?, expected)
    })
}

/// The proxy adds accept rules to iptables' chains, but not to another program's own table.
fn a_forward_chain_that_drops_is_named_everywhere(lab: &Lab, join: &str) -> Result<()> {
    nft(lab, "add table inet fault")?;
    nft(lab, "add chain inet fault pass { type filter hook forward priority 0 ; policy drop ; }")?;
    let remedy = "nft insert rule inet fault pass ip saddr 10.244.0.0/16 accept";
    rejected(lab.wladm_on("worker1", &format!("{join} --timeout 20")), &[remedy, "--skip-checks"])?;
    lab.wladm_on("worker1", &format!("{join} --skip-checks"))?;
    wait_for_condition(lab, "PodNetworkProblem", "FirewallDropsPodTraffic")?;
    rejected(lab.wladm_on("cp1", "status"), &["on worker1: ", remedy])?;
    let metrics = lab.wladm("exec worker1 -- curl -fsS http://127.0.0.1:10243/metrics")?;
    let is_failing = |line: &str| line.starts_with("windlass_health_check_failing{") && line.ends_with(" 1");
    ensure!(metrics.lines().any(is_failing), "{metrics}");
    eventually("the event", || {
        ensure!(
            lab.kubectl("get events -o jsonpath={.items[*].reason}")?.contains("FirewallDropsPodTraffic")
        );
        Ok(())
    })?;
    nft(lab, "delete table inet fault")?;
    wait_for_condition(lab, "PodNetworkProblem", "CheckPassed")
}

/// The rule also matches what comes out of a tunnel, so VXLAN is no way around it.
fn a_dropped_pod_range_is_noticed(lab: &Lab) -> Result<()> {
    let range = lab.kubectl("get node cp1 -o jsonpath={.spec.podCIDR}")?;
    nft(lab, "add table inet fault")?;
    nft(lab, "add chain inet fault pass { type filter hook forward priority 0 ; }")?;
    nft(lab, &format!("add rule inet fault pass ip saddr {range} drop"))?;
    rejected(lab.wladm_on("worker1", "status"), &["cannot reach the pods of cp1"])?;
    nft(lab, "delete table inet fault")?;
    eventually("both hosts to be healthy", || {
        lab.wladm_on("worker1", "status")?;
        lab.wladm_on("cp1", "status").map(drop)
    })
}

fn a_host_that_cannot_start_pods_is_named_everywhere(lab: &Lab, directory: &Path) -> Result<()> {
    let on_worker = |command: &str| lab.wladm(&format!("exec worker1 -- {command}"));
    let foreign = "00-foreign.conflist";
    let network = r#"{"cniVersion": "0.3.1", "name": "other", "plugins": [{"type": "bridge"}]}"#;
    std::fs::write(directory.join(foreign), network)?;
    on_worker("mount --bind -o ro /var/log/pods /var/log/pods")?;
    on_worker(&format!("cp {} /etc/cni/net.d", directory.join(foreign).display()))?;

    wait_for_condition(lab, "HostProblem", "ServiceNotReady")?;
    for host in ["worker1", "cp1"] {
        rejected(lab.wladm_on(host, "status"), &["cannot write to /var/log/pods: Read-only", foreign])?;
    }

    on_worker("umount /var/log/pods")?;
    on_worker(&format!("rm /etc/cni/net.d/{foreign}"))?;

    let archive = "/var/lib/windlass/images/broken.tar";
    on_worker(&format!("install -D {} {archive}", directory.join(foreign).display()))?;
    wait_for_condition(lab, "HostProblem", "AddonFailed")?;
    rejected(lab.wladm_on("cp1", "status"), &["images/broken.tar on worker1"])?;

    on_worker(&format!("rm {archive}"))?;
    wait_for_condition(lab, "HostProblem", "CheckPassed")?;
    ensure!(lab.wladm_on("worker1", "status")?.contains("a sandbox was created and removed"));
    expect(&on_worker("find /var/lib/kubelet/pods /var/log/pods -mindepth 1")?, "")
}
