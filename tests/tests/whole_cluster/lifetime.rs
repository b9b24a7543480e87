//! Three control planes and two workers, when all goes well.

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_tests::lab::{eventually, expect};

use crate::redis;
use crate::site::Site;

const HOSTS: &str = "cp1 cp2 cp3 worker1 worker2";

#[test]
fn a_file_becomes_a_cluster_that_changes_under_load() -> Result<()> {
    Site::boot(3, 2)?.run(&[
        ("five hosts from file to Ready", create),
        ("a second run changes nothing", apply_again),
        ("Redis starts on the data directory", start_redis),
        ("one command upgrades all hosts", upgrade),
        ("a changed file reconfigures them", reconfigure),
        ("a host leaves only when told to", remove),
    ])
}

fn create(site: &mut Site) -> Result<()> {
    site.file["config"] = json!({ "taintControlPlanes": true });
    site.host("worker1")["dataDir"] = json!("/var/lib/disk");
    site.host("worker2")["labels"] = json!({ "disk": "ssd", "node-role.kubernetes.io/edge": "" });
    site.host("worker2")["taints"] = json!(["edge=true:NoSchedule"]);
    site.host("worker2")["snapshotter"] = json!("native");
    println!("{}", site.apply("--yes")?);
    expect(&nodes(site, "", r#"status.conditions[?(@.type=="Ready")].status"#)?, &["True"; 5].join(" "))?;
    expect(
        &nodes(site, "disk=ssd,node-role.kubernetes.io/edge", r#"spec.taints[?(@.key=="edge")].value"#)?,
        "true",
    )?;
    site.shell("worker2", "grep 'snapshotter = .native' /etc/windlass/containerd.toml").map(drop)
}

fn apply_again(site: &mut Site) -> Result<()> {
    let processes =
        || HOSTS.split(' ').map(|host| site.lab().pid(host, "kubelet")).collect::<Result<Vec<_>>>();
    let (before, printed) = (processes()?, site.apply("--yes")?);
    ensure!(printed.contains("Nothing to do") && processes()? == before, "{printed}");
    expect(
        &site.lab().kubectl("get secrets -A --field-selector type=bootstrap.kubernetes.io/token -o name")?,
        "",
    )
}

fn start_redis(site: &mut Site) -> Result<()> {
    redis::deploy(site, "worker1")?;
    site.shell("worker1", "find /var/lib/disk/volumes | grep appendonly").map(drop)
}

fn upgrade(site: &mut Site) -> Result<()> {
    let next = site.release("next", None)?;
    redis::write_during(site, || site.lab().wladm_on("cp2", &format!("upgrade --all --from {next}")))?;
    expect(&site.releases(HOSTS)?, &["next"; 5].join(" "))
}

fn reconfigure(site: &mut Site) -> Result<()> {
    site.lab().kubectl("label node worker2 foreign=kept")?;
    site.file["config"]["extraFlags"] = json!({ "kubelet": ["--max-pods=77"] });
    site.host("worker2")["labels"] = json!({ "rack": "2" });
    site.host("worker2")["taints"] = json!(["other:NoSchedule"]);
    redis::write_during(site, || apply_next(site))?;
    eventually("the new capacity", || {
        expect(&nodes(site, "", "status.capacity.pods")?, &["77"; 5].join(" "))
    })?;
    expect(&nodes(site, "rack=2,foreign,!disk,!node-role.kubernetes.io/edge", "spec.taints[*].key")?, "other")
}

fn remove(site: &mut Site) -> Result<()> {
    let listed = site.file.clone();
    site.file["hosts"].as_array_mut().map(Vec::pop);
    let printed = apply_next(site)?;
    ensure!(printed.contains("worker2 is not in the file") && printed.contains("Nothing to do"), "{printed}");
    site.file = listed;
    site.host("worker2")["state"] = json!("absent");
    site.host("cp3")["state"] = json!("absent");
    apply_next(site)?;
    expect(&nodes(site, "", "metadata.name")?, "cp1 cp2 worker1")?;
    ensure!(apply_next(site)?.contains("Nothing to do"));
    site.shell("worker2", "test ! -e /etc/windlass/host.json -a ! -e /var/lib/windlass/releases").map(drop)
}

fn apply_next(site: &Site) -> Result<String> {
    site.apply(&format!("--yes --from {}", site.path("next")))
}

fn nodes(site: &Site, selector: &str, field: &str) -> Result<String> {
    site.lab().kubectl(&format!("get nodes --selector={selector} -o jsonpath={{.items[*].{field}}}"))
}
