//! Kubelet features that need two NUMA nodes, swap, cgroup v2 or a journal. The kubelet's settings are in
//! xtask/guest/numa-kubelet.conf, and the pods in xtask/guest/numa.yaml.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::cluster::init_and_join;
use super::workloads::wait_until_ready;
use crate::vm::guest::Guest;

const KUBELET: &str = "wlctl get --raw /api/v1/nodes/guest1/proxy";
const PAGE_BYTES: u64 = 4096;
/// The memory request of the pod `burstable`.
const REQUEST_BYTES: u64 = 512 << 20;

pub(in crate::vm) fn create(guests: &[Guest]) -> Result<()> {
    guests[0].expect("cat /sys/devices/system/node/node*/cpulist", "0-1\n2-3")?;
    guests[0].run("install -D -m 644 -t /etc/kubelet.conf.d /root/numa-kubelet.conf")?;
    init_and_join(guests, "/root/numa-cluster.yaml")
}

/// Without the topology manager `wide` would run, and the first container of `aligned` would get CPU 1.
pub(in crate::vm) fn align(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    guest.run("wlctl wait node/guest1 --for=condition=Ready --timeout=500s")?;
    guest.poll(
        "test -z \"$(wlctl get node guest1 -o 'jsonpath={.spec.taints[*].effect}' | grep NoExecute)\"",
    )?;
    apply(guest, "wide")?;
    guest.poll("wlctl get pod wide -o 'jsonpath={.status.phase}' | grep -E 'Running|Failed'")?;
    guest.expect("wlctl get pod wide -o 'jsonpath={.status.reason}'", "TopologyAffinityError")?;
    apply(guest, "aligned")?;
    wait_until_ready(guest, "aligned")?;
    guest.expect(
        "for c in first second; do wlctl exec aligned -c $c -- cat /sys/fs/cgroup/cpuset.cpus; done",
        "2\n3",
    )
}

/// A Burstable container gets its share of swap and uses it; a Guaranteed one gets none.
pub(in crate::vm) fn swap(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    let bytes = |name: &str| -> Result<u64> {
        Ok(guest.run(&format!("awk '/^{name}:/ {{print $2}}' /proc/meminfo"))?.parse::<u64>()? << 10)
    };
    let swap = bytes("SwapTotal")?;
    guest
        .expect("wlctl get node guest1 -o 'jsonpath={.status.nodeInfo.swap.capacity}'", &swap.to_string())?;
    apply(guest, "burstable")?;
    wait_until_ready(guest, "burstable")?;
    guest.expect("wlctl exec burstable -- cat /sys/fs/cgroup/memory.oom.group", "0")?;

    let share = REQUEST_BYTES * swap / bytes("MemTotal")? / PAGE_BYTES * PAGE_BYTES;
    let limits = format!("{share}\n40000 50000");
    let uid = guest.run("wlctl get pod burstable -o 'jsonpath={.metadata.uid}'")?.replace('-', "_");
    let cgroup =
        format!("/sys/fs/cgroup/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod{uid}.slice");
    // systemd writes its own idea of the limits again when it reloads.
    guest.expect(&format!("systemctl daemon-reload; cat {cgroup}/{{memory.swap,cpu}}.max"), &limits)?;
    guest.expect("wlctl exec burstable -- cat /sys/fs/cgroup/{memory.swap,cpu}.max", &limits)?;
    guest.expect("wlctl exec aligned -c first -- cat /sys/fs/cgroup/memory.swap.max", "0")?;

    guest.run("wlctl exec burstable -- dd if=/dev/zero of=/dev/shm/file bs=1M count=16")?;
    // The write fails once nothing is left to reclaim.
    guest
        .poll(&format!(
            "cd {cgroup}; echo 64M >memory.reclaim || true; test $(<memory.swap.current) -gt 8000000"
        ))
        .map(drop)
}

/// `/stats/summary` has `psi` and `swap` for the node, a pod and its container.
pub(in crate::vm) fn summary(guests: &[Guest]) -> Result<()> {
    let summary: Value = serde_json::from_str(&guests[0].run(&format!("{KUBELET}/stats/summary"))?)?;
    let mut pods = summary["pods"].as_array().into_iter().flatten();
    let pod = pods.find(|pod| pod["podRef"]["name"] == "burstable").context("the summary lacks the pod")?;
    for stats in [&summary["node"], pod, &pod["containers"][0]] {
        ensure!(stats["swap"]["swapUsageBytes"].as_u64() > Some(0), "no swap usage in {stats:#}");
        for resource in ["cpu", "memory", "io"] {
            let psi = &stats[resource]["psi"];
            let has = |field| psi["some"][field].is_number() && psi["full"][field].is_number();
            ensure!(
                ["total", "avg10", "avg60", "avg300"].into_iter().all(has),
                "incomplete {resource}.psi in {stats:#}"
            );
        }
    }
    ensure!(summary["node"]["swap"]["swapAvailableBytes"].is_u64(), "the node has no swapAvailableBytes");
    Ok(())
}

/// `/logs/?query=` returns a unit's journal, filtered by `pattern`.
pub(in crate::vm) fn query_journal(guests: &[Guest]) -> Result<()> {
    let guest = &guests[0];
    let query = format!("{KUBELET}'/logs/?query=windlass-kubelet'");
    guest.run(&format!("{query} | grep 'connected to the container runtime'"))?;
    let found = guest.run(&format!("{query}'&pattern=selected.the.cgroup'"))?;
    ensure!(
        found.contains("selected the cgroup driver") && !found.contains("connected to"),
        "the pattern selected:\n{found}"
    );
    Ok(())
}

fn apply(guest: &Guest, pod: &str) -> Result<()> {
    // The ServiceAccount of a new cluster may still be missing.
    guest.poll(&format!("wlctl apply -f /root/numa.yaml -l pod={pod}")).map(drop)
}
