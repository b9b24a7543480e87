//! Three control planes with a damaged store member, a full disk, and new addresses for all.

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, eventually};

use crate::{join_command, rejected};

const NETWORK: &str = "10.240.1";
const DATA: &str = "/var/lib/windlass/store";

/// One test, because its steps share a lab of their own.
#[test]
fn control_planes_recover_from_lost_data_a_full_disk_and_new_addresses() -> Result<()> {
    let flags = format!("--control-planes 3 --workers 0 --isolated --subnet {NETWORK}.0/24");
    let guard = Lab::empty("members", &flags)?;
    let lab = &guard.lab;
    lab.wladm(&format!("exec cp2 -- mount --mkdir -t tmpfs -o size=400m store {DATA}"))?;
    lab.wladm_on("cp1", "init")?;
    let join = join_command(lab, "cp1", "--control-plane")?;
    lab.wladm_on("cp2", &join)?;
    lab.wladm_on("cp3", &join)?;
    connect(lab, "cp1")?;
    lab.kubectl("create configmap kept")?;

    a_full_disk_is_reported_until_it_has_space(lab)?;
    a_member_that_lost_its_data_is_rebuilt(lab)?;
    all_move_at_once(lab)?;
    connect(lab, "cp3")?;
    guard.finish(lab.kubectl("delete configmap kept while-full").map(drop))
}

fn a_full_disk_is_reported_until_it_has_space(lab: &Lab) -> Result<()> {
    rejected(lab.wladm(&format!("exec cp2 -- cp --sparse=never /dev/zero {DATA}/ballast")), &["No space"])?;
    // If cp2 leads, its failed write starts an election.
    let marker = "{apiVersion: v1, kind: ConfigMap, metadata: {name: while-full}}";
    eventually("a leader with free space", || lab.apply("default", marker))?;
    rejected(lab.wladm_on("cp2", "status"), &["disk", "free"])?;
    lab.wladm(&format!("exec cp2 -- rm {DATA}/ballast"))?;
    wait_until_healthy(lab, "cp2")
}

fn a_member_that_lost_its_data_is_rebuilt(lab: &Lab) -> Result<()> {
    lab.wladm(&format!("exec cp3 -- find {DATA} -type f -exec shred --iterations=1 --size=4096 {{}} +"))?;
    lab.wladm("node stop cp3")?;
    lab.wladm("node start cp3")?;
    rejected(lab.wladm_on("cp3", "status"), &["store"])?;
    lab.wladm_on("cp3", "store rebuild")?;
    ensure!(lab.wladm(&format!("exec cp3 -- ls {DATA}"))?.contains("replaced-"), "the damaged data is gone");
    wait_until_healthy(lab, "cp3")
}

fn all_move_at_once(lab: &Lab) -> Result<()> {
    for number in 1..=3 {
        crate::renumber(lab, &format!("cp{number}"), NETWORK, 10 + number, 70 + number)?;
    }
    std::thread::scope(|scope| {
        let first = scope.spawn(|| lab.wladm_on("cp1", "address change"));
        for host in ["cp2", "cp3"] {
            lab.wladm_on(host, &format!("address change --peer cp1={NETWORK}.71"))?;
        }
        first.join().expect("the thread does not panic")
    })?;
    ["cp1", "cp2", "cp3"].into_iter().try_for_each(|host| wait_until_healthy(lab, host))
}

fn connect(lab: &Lab, host: &str) -> Result<()> {
    lab.set_kubeconfig(&lab.wladm_on(host, "kubeconfig admin --group system:masters")?)
}

fn wait_until_healthy(lab: &Lab, host: &str) -> Result<()> {
    eventually("a healthy host", || lab.wladm_on(host, "status").map(drop))
}
