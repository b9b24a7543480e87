//! Killed commands, bad releases and configurations, and lost hosts.

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_tests::lab::{eventually, expect, rejected};

use crate::site::Site;

#[test]
fn control_planes_change_together_or_not_at_all() -> Result<()> {
    Site::boot(2, 1)?.run(&[
        ("a killed apply goes on", killed_apply),
        ("a bad configuration is taken back", bad_configuration),
        ("a bad release is taken back", bad_release),
    ])
}

#[test]
fn a_worker_neither_orders_nor_stalls_an_upgrade() -> Result<()> {
    Site::boot(1, 2)?.run(&[
        ("three hosts from file to Ready", |site| site.apply("--yes").map(drop)),
        ("a worker gives no orders", worker_gives_no_orders),
        ("bad settings are taken back", bad_settings),
        ("a configuration stops at the second failing worker", misconfigured_worker),
        ("an upgrade reverts a failing worker", failing_worker),
        ("a killed upgrade goes on, past a dead worker", dead_worker),
        ("a removed worker has no valid client certificate", removed_worker),
    ])
}

fn killed_apply(site: &mut Site) -> Result<()> {
    site.host("cp1")["dataDir"] = json!("/var/lib/disk");
    rejected(site.apply(""), &["--yes"])?;
    ensure!(site.apply("--dry-run")?.contains("cp1: install, and create the cluster"));
    site.shell("cp1", "test ! -e /etc/windlass/host.json")?;
    site.kill_apply_at("Uploading")?;
    site.kill_apply_at("cp1: Waiting for the API server")?;
    // A step outlives its connection, but not a power cut.
    site.kill_apply_at("worker1: Starting the container runtime")?;
    site.lab().wladm("node stop worker1")?;
    site.start("worker1")?;
    println!("{}", site.apply("--yes")?);
    ensure!(site.apply("")?.contains("Nothing to do"));
    site.shell("cp1", "test -e /var/lib/disk/store/identity.json").map(drop)
}

fn bad_configuration(site: &mut Site) -> Result<()> {
    let (lab, file) = (site.lab(), site.path("config.yaml"));
    // Only cp1 can listen there.
    let flags = format!(
        "{{kubelet: [--max-pods=77], scheduler: ['--ops-bind-address={}:10259']}}",
        site.address("cp1")
    );
    std::fs::write(&file, format!("apiVersion: wladm/v1\nkind: ClusterConfig\nextraFlags: {flags}"))?;
    let result = lab.wladm_on("cp1", &format!("config apply --all {file}"));
    rejected(result, &["stopped at cp2", "scheduler", "Hosts rolled back: cp1,cp2"])?;
    eventually("the earlier capacity", || {
        expect(&lab.kubectl("get nodes -o jsonpath={.items[*].status.capacity.pods}")?, "110 110 110")
    })?;
    ensure!(site.apply("")?.contains("Nothing to do"));
    Ok(())
}

fn bad_release(site: &mut Site) -> Result<()> {
    let bad = site.release("bad", Some("cp2"))?;
    let result = site.lab().wladm_on("cp1", &format!("upgrade --all --from {bad}"));
    rejected(result, &["stopped at cp2", "kubelet keeps exiting", "Hosts rolled back: cp1"])?;
    expect(&site.releases("cp1 cp2 worker1")?, "first first first")?;
    rejected(
        site.apply(&format!("--yes --from {bad}")),
        &["kubelet keeps exiting", "cp1 was rolled back too"],
    )?;
    expect(&site.releases("cp1 cp2 worker1")?, "first first first")
}

fn worker_gives_no_orders(site: &mut Site) -> Result<()> {
    rejected(site.lab().wladm_on("worker1", "upgrade --all"), &["this host is a worker"])?;
    for (kubeconfig, object) in [
        ("kubelet", "secret/windlass-cluster"),
        ("proxy", "secret/windlass-cluster"),
        ("kubelet", "node/cp1"),
    ] {
        let write = format!(
            "kubectl --kubeconfig /etc/windlass/{kubeconfig}.conf -n kube-system annotate {object} a=b"
        );
        rejected(site.shell("worker1", &write), &["Forbidden"])?;
    }
    Ok(())
}

fn bad_settings(site: &mut Site) -> Result<()> {
    site.host("worker1")["defaultRuntime"] = json!("missing");
    rejected(site.apply("--yes"), &["missing", "earlier settings are in force again"])?;
    site.host("worker1")["defaultRuntime"].take();
    ensure!(site.apply("")?.contains("Nothing to do"));
    Ok(())
}

fn misconfigured_worker(site: &mut Site) -> Result<()> {
    let (lab, file) = (site.lab(), site.path("config.yaml"));
    // Only cp1 can listen there.
    let flags = format!("{{kubelet: [--max-pods=77, --address={}]}}", site.address("cp1"));
    std::fs::write(&file, format!("apiVersion: wladm/v1\nkind: ClusterConfig\nextraFlags: {flags}"))?;
    let (apply, revert) =
        (format!("config apply --all {file}"), "config apply --all /etc/windlass/previous-config.yaml");
    rejected(lab.wladm_on("cp1", &apply), &["earlier flags again", "--skip worker1", revert])?;
    eventually("the new capacity on cp1 alone", || {
        expect(&lab.kubectl("get nodes -o jsonpath={.items[*].status.capacity.pods}")?, "77 110 110")
    })?;
    lab.wladm_on("cp1", &format!("{apply} --skip worker1,worker2"))?;
    lab.wladm_on("cp1", revert).map(drop)
}

fn removed_worker(site: &mut Site) -> Result<()> {
    let server = format!("--server=https://{}:6443", site.address("cp1"));
    let read = |host, name| {
        site.shell(host, &format!("kubectl --kubeconfig /etc/windlass/{name}.conf {server} get --raw /api"))
    };
    read("worker2", "proxy")?;
    site.lab().wladm_on("cp1", "node remove worker2")?;
    for name in ["kubelet", "proxy"] {
        rejected(read("worker2", name), &["Unauthorized"])?;
        read("cp1", name)?;
    }
    Ok(())
}

fn failing_worker(site: &mut Site) -> Result<()> {
    let bad = site.release("bad", Some("worker2"))?;
    rejected(site.apply(&format!("--yes --from {bad}")), &["Rolled back: worker2"])?;
    rejected(site.lab().wladm_on("cp1", &format!("upgrade --all --from {bad}")), &["--skip worker2"])?;
    expect(&site.releases("cp1 worker1 worker2")?, "bad bad first")?;
    expect(&site.lab().wladm_on("cp1", "upgrade --all --rollback")?, "Hosts rolled back: worker1,cp1")?;
    expect(&site.releases("cp1 worker1 worker2")?, "first first first")
}

fn dead_worker(site: &mut Site) -> Result<()> {
    let (lab, next) = (site.lab().clone(), site.release("next", None)?);
    let upgrade = format!("upgrade --all --from {next}");
    lab.wladm("node stop worker1")?;
    site.kill_wladm_at("cp1", &upgrade, "Sending the binaries to worker1")?;
    rejected(lab.wladm_on("cp1", &upgrade), &["worker1 was skipped", "Hosts upgraded: worker2"])?;
    expect(&site.releases("cp1 worker2")?, "next next")?;
    lab.wladm_on("cp1", &format!("{upgrade} --skip worker1"))?;

    lab.kubectl("wait node/worker1 --for=condition=Ready=Unknown --timeout=180s")?;
    rejected(site.apply(&format!("--yes --from {next}")), &["cannot inspect worker1"])?;
    site.host("worker1")["state"] = json!("lost");
    site.apply(&format!("--yes --from {next}"))?;
    expect(&lab.kubectl("get nodes -o name")?, "node/cp1\nnode/worker2")
}
