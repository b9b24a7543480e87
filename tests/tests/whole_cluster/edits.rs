//! Changes of first choices through the cluster file.

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_tests::lab::{eventually, expect, rejected};

use crate::redis;
use crate::site::Site;

#[test]
fn a_database_keeps_its_writes_through_edits_killed_runs_and_a_host_that_is_off() -> Result<()> {
    Site::boot(1, 1)?.run(&[
        ("the first run starts over with another range", start_over),
        ("Redis starts", |site| {
            site.lab().kubectl("cordon worker1")?;
            redis::deploy(site, "cp1")
        }),
        ("a worker misses an edit, and catches up", worker_catches_up),
        ("the data moves to another disk", move_data),
        ("the hosts swap their roles", swap_roles),
        ("the pod network gets WireGuard", encrypt),
    ])
}

#[test]
fn two_control_planes_and_a_witness_survive_the_loss_of_one() -> Result<()> {
    Site::boot(2, 1)?.run(&[
        ("three hosts join, over one connection each", |site| {
            site.host("worker1")["role"] = json!("witness");
            site.apply("--yes")?;
            expect(&site.shell("cp1", "grep -c Accepted /var/log/sshd.log")?, "1")?;
            expect(&site.lab().kubectl("get nodes -o name")?, "node/cp1\nnode/cp2")
        }),
        ("the witness follows an upgrade and a rotation", |site| {
            let upgrade = format!("upgrade --all --from {}", site.release("next", None)?);
            expect(&site.lab().wladm_on("cp1", &upgrade)?, "Hosts upgraded: cp1,cp2,worker1")?;
            site.lab().wladm_on("cp1", "certs rotate-ca").map(drop)
        }),
        ("a control plane is lost, and no rollback costs the quorum", |site| {
            site.lab().wladm("node stop cp2")?;
            eventually("a write", || site.lab().kubectl("label --overwrite node/cp1 survived=yes"))?;
            rejected(site.lab().wladm_on("cp1", "upgrade --rollback"), &["would lose its quorum"])?;
            expect(&site.releases("cp1")?, "next")
        }),
    ])
}

fn start_over(site: &mut Site) -> Result<()> {
    site.lab().wladm("node stop worker1")?;
    rejected(site.apply("--yes"), &["--new-cluster"])?;
    rejected(site.apply("--yes --new-cluster"), &["worker1, so it is skipped"])?;
    site.start("worker1")?;

    site.shell("worker1", "ip route add 10.244.9.0/24 dev eth0")?;
    rejected(site.apply("--yes"), &["overlaps 10.244.9.0/24"])?;
    site.file["config"]["podRanges"] = json!(["10.245.0.0/16"]);
    site.apply("--yes")?;
    site.ensure_ready()
}

fn worker_catches_up(site: &mut Site) -> Result<()> {
    site.lab().wladm("node stop worker1")?;
    site.file["config"]["extraFlags"] = json!({ "kubelet": ["--max-pods=77"] });
    site.host("worker1")["labels"] = json!({ "rack": "2" });
    redis::write_during(site, || {
        site.kill_apply_at("Configuring cp1")?;
        rejected(site.apply("--yes"), &["worker1, so it is skipped"])?;
        site.start("worker1")?;
        rejected(site.apply("--check"), &["on worker1: its labels or taints differ"])?;
        site.apply("--yes")
    })?;
    eventually("no difference", || site.apply("--check"))?;
    eventually("the new capacity", || {
        expect(&site.lab().kubectl("get nodes -o jsonpath={.items[*].status.capacity.pods}")?, "77 77")
    })
}

fn move_data(site: &mut Site) -> Result<()> {
    let before = redis::writes(site)?;
    site.host("cp1")["dataDir"] = json!("/var/lib/disk");
    ensure!(site.apply("--dry-run")?.contains("Interrupts all pods of this host"));
    // A step outlives its connection, but not a power cut.
    site.kill_apply_at("Copying the data")?;
    site.lab().wladm("node stop cp1")?;
    site.start("cp1")?;
    site.apply("--yes")?;
    ensure!(eventually("Redis", || redis::writes(site))? == before);
    site.shell("cp1", "ls -d /var/lib/disk/volumes/pvc-*").map(drop)
}

fn swap_roles(site: &mut Site) -> Result<()> {
    site.host("cp1")["role"] = json!("worker");
    site.host("worker1")["role"] = json!("control-plane");
    redis::write_during(site, || {
        site.kill_apply_at("Removing the store member")?;
        site.apply("--yes")
    })?;
    expect(
        &site.lab().kubectl("get nodes -o name -l node-role.kubernetes.io/control-plane")?,
        "node/worker1",
    )?;
    site.shell("cp1", "test ! -e /etc/windlass/pki/ca.key").map(drop)
}

fn encrypt(site: &mut Site) -> Result<()> {
    site.file["config"]["podNetwork"] = json!("wireguard");
    redis::write_during(site, || site.apply("--yes"))?;
    site.shell("cp1", "ip link show windlass-wg")?;
    eventually("no difference", || site.apply("--check")).map(drop)
}
