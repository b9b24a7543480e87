//! Three control planes and two workers, one behind NAT, from a file to a restore on new hosts.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use windlass_tests::lab::{eventually, expect};

use crate::network::IpFamily;
use crate::site::Site;
use crate::{disaster, nat, redis};

#[test]
fn a_file_becomes_a_cluster_that_changes_under_load_and_outlives_its_hosts() -> Result<()> {
    Site::boot_in(nat::layout(IpFamily::Ipv4), 3, 3)?.run(&[
        ("a sixth host serves S3", disaster::start_s3),
        ("five hosts from file to Ready", create_with_settings),
        ("a second run changes nothing", apply_again),
        ("Redis starts on the data directory", start_redis),
        ("logs and exec pass the NAT", nat::reach_kubelet),
        ("one command upgrades all hosts", upgrade),
        ("a changed file reconfigures them", reconfigure),
        ("all hosts are lost and restored", disaster::survive),
        ("logs and exec pass the NAT again", nat::reach_kubelet),
        ("a host leaves only when told to", remove),
        ("logs and exec outlive a control plane's certificates", nat::reach_kubelet),
    ])
}

pub(crate) fn create(site: &mut Site) -> Result<()> {
    site.file["config"]["podNetwork"] = json!("wireguard");
    site.file["config"]["taintControlPlanes"] = json!(true);
    site.host(nat::HOST)["dataDir"] = json!("/var/lib/disk");
    println!("{}", site.apply("--yes")?);
    site.ensure_ready()
}

fn create_with_settings(site: &mut Site) -> Result<()> {
    site.host("worker2")["labels"] = json!({ "disk": "ssd", "node-role.kubernetes.io/edge": "" });
    site.host("worker2")["taints"] = json!(["edge=true:NoSchedule"]);
    site.host("worker2")["snapshotter"] = json!("native");
    create(site)?;
    expect(
        &nodes(site, "disk=ssd,node-role.kubernetes.io/edge", r#"spec.taints[?(@.key=="edge")].value"#)?,
        "true",
    )?;
    site.shell("worker2", "grep 'snapshotter = .native' /etc/windlass/containerd.toml").map(drop)
}

fn apply_again(site: &mut Site) -> Result<()> {
    let processes =
        || site.hosts().iter().map(|host| site.lab().pid(host, "kubelet")).collect::<Result<Vec<_>>>();
    let (before, printed) = (processes()?, site.apply("--yes")?);
    ensure!(printed.contains("Nothing to do") && processes()? == before, "{printed}");
    expect(
        &site.lab().kubectl("get secrets -A --field-selector type=bootstrap.kubernetes.io/token -o name")?,
        "",
    )
}

pub(crate) fn start_redis(site: &mut Site) -> Result<()> {
    redis::deploy(site, nat::HOST)?;
    site.shell(nat::HOST, "find /var/lib/disk/volumes | grep appendonly").map(drop)
}

pub(crate) fn upgrade(site: &mut Site) -> Result<()> {
    let next = site.release("next", None)?;
    let hosts = site.hosts();
    let coordinator = hosts.iter().rfind(|name| name.starts_with("cp")).context("no control plane")?;
    // TCP would hide the packets that a recreated device loses.
    let devices =
        || hosts.iter().map(|host| site.shell(host, "ip link show windlass-wg")).collect::<Result<Vec<_>>>();
    let before = devices()?;
    redis::write_during(site, || site.lab().wladm_on(coordinator, &format!("upgrade --all --from {next}")))?;
    ensure!(devices()? == before, "a WireGuard device was recreated");
    expect(&site.releases(&hosts.join(" "))?, &vec!["next"; hosts.len()].join(" "))
}

fn reconfigure(site: &mut Site) -> Result<()> {
    site.lab().kubectl("label node worker2 foreign=kept")?;
    site.file["config"]["extraFlags"] = json!({ "kubelet": ["--max-pods=77"] });
    site.host("worker2")["labels"] = json!({ "rack": "2" });
    site.host("worker2")["taints"] = json!(["other:NoSchedule"]);
    redis::write_during(site, || site.apply(&format!("--yes --from {}", site.path("next"))))?;
    eventually("the new capacity", || {
        expect(&nodes(site, "", "status.capacity.pods")?, &["77"; 5].join(" "))
    })?;
    expect(&nodes(site, "rack=2,foreign,!disk,!node-role.kubernetes.io/edge", "spec.taints[*].key")?, "other")
}

fn remove(site: &mut Site) -> Result<()> {
    let listed = site.file.clone();
    site.file["hosts"].as_array_mut().map(Vec::pop);
    let printed = site.apply("--yes")?;
    ensure!(printed.contains("worker2 is not in the file") && printed.contains("Nothing to do"), "{printed}");
    site.file = listed;
    site.host("worker2")["state"] = json!("absent");
    site.host("cp3")["state"] = json!("absent");
    site.apply("--yes")?;
    expect(&nodes(site, "", "metadata.name")?, "cp1 cp2 worker1")?;
    ensure!(site.apply("--yes")?.contains("Nothing to do"));
    site.shell("worker2", "test ! -e /etc/windlass/host.json -a ! -e /var/lib/windlass/releases").map(drop)
}

fn nodes(site: &Site, selector: &str, field: &str) -> Result<String> {
    site.lab().kubectl(&format!("get nodes --selector={selector} -o jsonpath={{.items[*].{field}}}"))
}
