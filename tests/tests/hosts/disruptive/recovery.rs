//! Both hosts of a cluster get new addresses, and its store exceeds its quota. wladm alone brings it back.

use std::path::Path;

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, eventually, expect};

use crate::{config, join_command, rejected, renumber, retired_bindings};

const NETWORK: &str = "10.240.0";

/// One test, because its steps share a lab of their own.
#[test]
fn a_cluster_recovers_from_new_addresses_and_an_exceeded_quota() -> Result<()> {
    let guard = Lab::empty("recovery", &format!("--workers 1 --isolated --subnet {NETWORK}.0/24"))?;
    let (lab, directory) = (&guard.lab, tempfile::tempdir()?);
    lab.wladm_on("cp1", &format!("init --config {}", quota(directory.path(), 8_000_000, "")?))?;
    use_cp1(lab)?;
    lab.wladm_on("worker1", &join_command(lab, "cp1", "")?)?;

    a_worker_moves_once_that_is_allowed(lab)?;
    a_link_that_is_down_is_not_replaced_by_another(lab)?;
    the_only_control_plane_moves(lab)?;
    an_exceeded_quota_is_cleared_or_raised(lab, directory.path())?;
    an_archive_without_the_hosts_node_is_restored(lab)?;

    // The flag parses, but the API server exits.
    let failing = quota(directory.path(), 80_000_000, ", apiserver: [--token-auth-file=/nonexistent]")?;
    let result = lab.wladm_on("cp1", &format!("config apply {failing}"));
    guard.finish(rejected(result, &["the apiserver keeps exiting", "in force again"]))
}

fn a_worker_moves_once_that_is_allowed(lab: &Lab) -> Result<()> {
    renumber(lab, "worker1", NETWORK, 21, 78)?;
    let allow = format!("address allow worker1 {NETWORK}.78");
    rejected(lab.wladm_on("worker1", "address change"), &["Denied", &allow])?;
    rejected(lab.wladm_on("worker1", "status"), &[&allow])?;
    rejected(lab.wladm_on("cp1", &format!("address allow worker1 {NETWORK}.11")), &["control plane"])?;
    lab.wladm_on("cp1", &allow)?;
    eventually("the agent to move the worker", || {
        ensure!(
            lab.wladm_on("worker1", "status")?.contains(&format!("{NETWORK}.78")),
            "it has the old address"
        );
        reach_kubelet(lab, "worker1")
    })
}

/// As when a VPN stops, and the host keeps its way to the internet.
fn a_link_that_is_down_is_not_replaced_by_another(lab: &Lab) -> Result<()> {
    let ip = |arguments: &str| lab.wladm(&format!("exec cp1 -- ip {arguments}"));
    ip("link add lan0 up type bridge")?;
    ip("address add 198.51.100.11/24 dev lan0")?;
    ip(&format!("address del {NETWORK}.11/24 dev eth0"))?;
    ip("route replace default via 198.51.100.1")?;

    for command in ["address change", "init"] {
        rejected(lab.wladm_on("cp1", command), &["bring the interface eth0 back", "--address IP"])?;
    }

    ip("link delete lan0")?;
    ip(&format!("address add {NETWORK}.11/24 dev eth0"))?;
    ip(&format!("route replace default via {NETWORK}.1")).map(drop)
}

fn the_only_control_plane_moves(lab: &Lab) -> Result<()> {
    lab.kubectl("create configmap kept")?;
    renumber(lab, "cp1", NETWORK, 11, 77)?;
    rejected(lab.wladm_on("cp1", &format!("init --address {NETWORK}.77")), &["wladm address change"])?;
    lab.wladm_on("cp1", "address change")?;
    ensure!(lab.wladm_on("cp1", "address change")?.contains("already has"), "a second run changed the host");
    use_cp1(lab)?;
    lab.kubectl("get configmap kept")?;
    lab.wladm_on("worker1", &format!("address reconnect {NETWORK}.77"))?;
    eventually("the kubernetes Service to have the new endpoint alone", || {
        let endpoints =
            lab.kubectl("get endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[*]}")?;
        expect(&endpoints, &format!("{NETWORK}.77"))
    })?;
    reach_kubelet(lab, "cp1")
}

fn an_exceeded_quota_is_cleared_or_raised(lab: &Lab, directory: &Path) -> Result<()> {
    let file = directory.join("ballast");
    std::fs::write(&file, "x".repeat(700_000))?;
    let create = |name: &str| lab.kubectl(&format!("create configmap {name} --from-file={}", file.display()));
    let fill = |prefix: &str| {
        let result = (0..20).try_for_each(|number| create(&format!("{prefix}{number}")).map(drop));
        rejected(result.map(|()| String::new()), &["space exceeded"])
    };
    fill("a")?;
    rejected(lab.wladm_on("cp1", "store status"), &["NOSPACE", "wladm store recover"])?;
    lab.kubectl("delete configmap a0 a1 a2 a3")?;
    lab.wladm_on("cp1", "store recover")?;
    create("after-recovery")?;

    fill("b")?;
    lab.wladm_on("cp1", &format!("config apply {}", quota(directory, 80_000_000, "")?))?;
    create("after-raising")?;
    lab.wladm_on("cp1", "store status").map(drop)
}

/// Such is any archive from before the host joined.
fn an_archive_without_the_hosts_node_is_restored(lab: &Lab) -> Result<()> {
    lab.kubectl("delete node cp1")?;
    retired_bindings::create(lab)?;
    lab.wladm_on("cp1", "backup --output /run/archive")?;

    lab.wladm_on("cp1", "restore /run/archive --yes")?;
    retired_bindings::ensure_deleted(lab)?;
    reach_kubelet(lab, "cp1")
}

/// Writes a configuration with the store's quota and `more` extra flags, and returns its path.
fn quota(directory: &Path, bytes: u64, more: &str) -> Result<String> {
    config(directory, &format!("extraFlags: {{store: [--quota-backend-bytes={bytes}]{more}}}"))
}

fn use_cp1(lab: &Lab) -> Result<()> {
    lab.set_kubeconfig(&lab.wladm_on("cp1", "kubeconfig admin --group system:masters")?)
}

/// Fails unless the API server reaches the kubelet at the Node's address, and accepts its certificate.
fn reach_kubelet(lab: &Lab, node: &str) -> Result<()> {
    lab.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/healthz")).map(drop)
}
