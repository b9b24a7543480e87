//! Reboots and power cuts.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::{running_pods, wait_until_healthy};
use crate::vm::guest::Guest;

/// How many writes must be acknowledged before the power cut.
const MIN_WRITES: usize = 200;
/// Four clients that create ConfigMaps, each until its first error. Each keeps its responses.
const WRITERS: &str = r#"cd /run/writers
for client in 1 2 3 4; do
    curl -s --no-buffer --fail --fail-early --max-time 60 --cacert ca.crt --cert admin.crt --key admin.key \
        --json '{"metadata":{"generateName":"write-"},"data":{"key":"value"}}' \
        'https://192.168.77.11:6443/api/v1/namespaces/writes/configmaps?fieldManager=[1-100000]' >$client.json &
done
wait
"#;
const ACKNOWLEDGED: &str = r#"grep -ohE '"name": ?"write-[a-z0-9]+"' /run/writers/*.json | cut -d'"' -f4"#;

/// Reboots both guests: the worker first, while the API server is still there to record how its pods ended.
pub(in crate::vm) fn reboot(guests: &[Guest]) -> Result<()> {
    let (control, worker) = (&guests[0], &guests[1]);
    let shut_down = |guest: &Guest| {
        guest.poll("systemd-inhibit --list --no-legend | grep -i kubelet")?;
        let pods = control.run(&running_pods("web", Some(guest)))?;
        ensure!(!pods.is_empty(), "no replica of the example runs on {}", guest.name);
        let boot = guest.wait_for_boot(None)?;
        guest.run("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot")?;
        Ok((boot, pods))
    };
    let expect_graceful_end = |pods: &str| {
        pods.lines().try_for_each(|pod| {
            // A pod that exits with 0 has Succeeded and no reason of its own.
            let status = r#"{.status.conditions[?(@.type=="DisruptionTarget")].reason} {.status.containerStatuses[0].state.terminated.exitCode}"#;
            control.poll(&format!("wlctl get pod {pod} -o 'jsonpath={status}' >/run/status; cat /run/status; grep -qx 'TerminationByKubelet 0' /run/status")).map(drop)
        })
    };
    let (worker_boot, pods) = shut_down(worker)?;
    expect_graceful_end(&pods)?;
    let (control_boot, pods) = shut_down(control)?;
    control.wait_for_boot(Some(&control_boot))?;
    worker.wait_for_boot(Some(&worker_boot))?;
    expect_graceful_end(&pods)
}

/// Cuts the power of all hosts. What wladm had reported as done is on their disks, so they come back by themselves.
pub(in crate::vm) fn cut(guests: &[Guest]) -> Result<()> {
    cut_and_boot(guests)?;
    wait_until_healthy(guests)
}

/// Cuts the control plane's power while clients on the worker write. Every acknowledged write survives.
pub(in crate::vm) fn cut_under_writes(guests: &[Guest]) -> Result<()> {
    let (control, worker) = (&guests[0], &guests[1]);
    control.run("wlctl create namespace writes")?;
    worker.run("mkdir /run/writers")?;
    for name in ["ca.crt", "admin.crt", "admin.key"] {
        worker
            .write(&format!("/run/writers/{name}"), &control.read(&format!("/etc/windlass/pki/{name}"))?)?;
    }
    worker.write("/run/writers/run", WRITERS.as_bytes())?;
    worker.run("systemd-run --quiet --unit writers bash /run/writers/run")?;
    worker.poll(&format!("test $({ACKNOWLEDGED} | wc -l) -ge {MIN_WRITES}"))?;
    worker.run("systemctl is-active writers")?;
    cut_and_boot(&guests[..1])?;
    worker.poll("! systemctl is-active writers")?;

    let acknowledged = worker.run(ACKNOWLEDGED)?;
    let stored = control.poll("wlctl get configmaps -n writes -o name | cut -d/ -f2")?;
    let stored: BTreeSet<_> = stored.lines().collect();
    let lost: Vec<_> = acknowledged.lines().filter(|name| !stored.contains(name)).collect();
    ensure!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
    println!("All {} acknowledged writes are stored.", acknowledged.lines().count());
    Ok(())
}

/// Cuts the power, boots again, and checks that the page cache was really lost.
fn cut_and_boot(guests: &[Guest]) -> Result<()> {
    guests
        .iter()
        .try_for_each(|guest| guest.run("echo cached >$(mktemp /root/unsynced.XXXXXX)").map(drop))?;
    guests.iter().try_for_each(|guest| guest.machine.power_off())?;
    guests.iter().try_for_each(|guest| guest.machine.power_on())?;
    guests.iter().try_for_each(|guest| {
        guest.wait_for_boot(None)?;
        guest.expect_none("a write that was never synced", "find /root -name 'unsynced.*' -size +0")
    })
}
