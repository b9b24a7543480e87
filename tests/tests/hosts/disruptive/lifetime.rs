//! The life cycle of an HA cluster on two subnets, while a client checks every acknowledged write.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use windlass_tests::lab::{Lab, binary, eventually, expect};

use crate::writer::{Writer, ensure_stored};
use crate::{ROOT, config, example_image, join_command, rejected};

const CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];
const WORKERS: [&str; 2] = ["worker1", "worker2"];
const CONFIG: &str = "virtualIP: 10.235.0.100\ntaintControlPlanes: true\n";

#[test]
fn a_cluster_grows_and_outlives_its_control_planes() -> Result<()> {
    let flags =
        "--control-planes 3 --workers 2 --isolated --subnet 10.235.0.0/24 --worker-subnet 10.236.0.0/24";
    let (guard, directory) = (Lab::empty("lifetime", flags)?, tempfile::tempdir()?);
    let lab = &guard.lab;
    lab.wladm_on("cp1", &format!("init --config {}", config(directory.path(), CONFIG)?))?;
    log_in(lab, "cp1")?;
    let writer = Writer::start(lab, "early");
    writer.assert_survives(lab, "growing", || {
        for (hosts, flags) in [(&CONTROL_PLANES[1..], "--control-plane"), (&WORKERS[..], "")] {
            let join = join_command(lab, "cp1", flags)?;
            hosts.iter().try_for_each(|host| lab.wladm_on(host, &join).map(drop))?;
        }
        Ok(())
    })?;
    wait_until_healthy(lab)?;
    lab.wladm(&format!("image load {}", example_image(directory.path())?))?;
    eventually("the example", || lab.kubectl(&format!("apply -f {ROOT}/deploy/example/web.yaml")))?;
    runs_example(lab, 3)?;
    let containers = containers(lab)?;

    partition_and_freeze_a_host(lab, &writer)?;
    replace_a_host(lab, &writer)?;
    writer.assert_survives(lab, "the CAs rotate", || {
        lab.wladm_on("cp1", "certs rotate-ca")?;
        log_in(lab, "cp1")?;
        lab.wladm_on("cp1", "certs rotate-ca --finish").map(drop)
    })?;
    writer.assert_survives(lab, "all hosts upgrade", || upgrade(lab, directory.path()))?;
    restore_from_nothing(lab, writer, directory.path())?;
    expect(&self::containers(lab)?, &containers)?;
    // The workers follow the restored cluster: they start what it asks for.
    guard.finish(runs_example(lab, 5))
}

/// Gets credentials for the virtual IP.
fn log_in(lab: &Lab, host: &str) -> Result<()> {
    lab.set_kubeconfig(&lab.wladm_on(host, "kubeconfig admin --group system:masters")?)
}

fn wait_until_healthy(lab: &Lab) -> Result<()> {
    eventually("three voters and five Ready nodes", || {
        let status = lab.wladm_on("cp1", "status")?;
        ensure!(status.matches("voter").count() == 3 && status.matches(" Ready").count() == 5, "{status}");
        Ok(())
    })
}

/// Scales the example, which runs on the workers, and checks that a control plane reaches it across the router.
fn runs_example(lab: &Lab, replicas: usize) -> Result<()> {
    eventually("the example's pods", || {
        lab.kubectl(&format!("scale deployment web --replicas={replicas}"))?;
        lab.kubectl("rollout status deployment/web --timeout=60s")
    })?;
    eventually("the example's page", || {
        let address = lab.kubectl("get service web -o jsonpath={.spec.clusterIP}")?;
        let page = lab.wladm(&format!("exec cp1 -- timeout 10 busybox wget -qO- http://{address}/"))?;
        ensure!(page.contains("web-"), "{page}");
        Ok(())
    })
}

/// The running containers of the workers, as their runtimes list them.
fn containers(lab: &Lab) -> Result<String> {
    let mut tasks = Vec::new();
    for worker in WORKERS {
        let listed = lab.wladm(&format!(
            "exec {worker} -- ctr --address /run/windlass/containerd/containerd.sock -n k8s.io tasks list"
        ))?;
        tasks.extend(listed.lines().filter(|line| line.contains("RUNNING")).map(str::to_owned));
    }
    ensure!(!tasks.is_empty(), "no container runs");
    tasks.sort();
    Ok(tasks.join("\n"))
}

/// The control plane that holds the virtual IP, and so the writer's connections.
fn holder(lab: &Lab) -> Result<String> {
    let query = "-n kube-system get lease windlass-virtual-ip -o jsonpath={.spec.holderIdentity} --request-timeout=10s";
    eventually("a holder of the virtual IP", || lab.kubectl(query))
}

fn partition_and_freeze_a_host(lab: &Lab, writer: &Writer) -> Result<()> {
    let host = holder(lab)?;
    writer.assert_survives(lab, "a host is cut off", || lab.wladm(&format!("node cut {host}")).map(drop))?;
    workers_reach_the_api(lab)?;
    lab.wladm(&format!("node heal {host}"))?;
    wait_until_healthy(lab)?;

    let host = holder(lab)?;
    writer.assert_survives(lab, "a host is frozen", || signal_services(lab, &host, "-STOP"))?;
    workers_reach_the_api(lab)?;
    signal_services(lab, &host, "-CONT")?;
    wait_until_healthy(lab)
}

/// Checks that each worker reaches the API through its local load balancer, whichever server that used before.
fn workers_reach_the_api(lab: &Lab) -> Result<()> {
    for worker in WORKERS {
        let wlctl = binary("wlctl");
        let get = format!("{} --kubeconfig /etc/windlass/kubelet.conf get node {worker}", wlctl.display());
        eventually("a worker to reach the API server", || {
            lab.wladm(&format!("exec {worker} -- timeout 20 {get}"))
        })?;
    }
    Ok(())
}

fn signal_services(lab: &Lab, host: &str, signal: &str) -> Result<()> {
    let status: Vec<Value> = serde_json::from_str(&lab.wladm("status -o json")?)?;
    let services = status.iter().find(|one| one["name"] == host).and_then(|one| one["services"].as_array());
    let pids =
        services.context("no such host")?.iter().filter_map(|one| Some(one["pid"].as_u64()?.to_string()));
    ensure!(Command::new("kill").arg(signal).args(pids).status()?.success(), "cannot signal {host}");
    Ok(())
}

fn replace_a_host(lab: &Lab, writer: &Writer) -> Result<()> {
    let lost = holder(lab)?;
    let survivor = CONTROL_PLANES.into_iter().find(|host| *host != lost).context("no other host")?;
    writer
        .assert_survives(lab, "a host is destroyed", || lab.wladm(&format!("node wipe {lost}")).map(drop))?;
    rejected(lab.wladm_on(survivor, "status"), &[&format!("the API server of {lost}")])?;
    writer.assert_survives(lab, "the host is replaced", || {
        lab.wladm(&format!("node start {lost}"))?;
        let join = join_command(lab, survivor, "--control-plane")?;
        rejected(lab.wladm_on(&lost, &join), &[&format!("wladm node remove {lost}")])?;
        lab.wladm_on(survivor, &format!("node remove {lost} --force"))?;
        lab.wladm_on(&lost, &join).map(drop)
    })?;
    wait_until_healthy(lab)
}

fn upgrade(lab: &Lab, directory: &Path) -> Result<()> {
    for name in ["store", "apiserver", "scheduler", "controller-manager", "kubelet", "proxy"] {
        let name = format!("windlass-{name}");
        std::os::unix::fs::symlink(binary(&name), directory.join(name))?;
    }
    for host in CONTROL_PLANES.into_iter().chain(WORKERS) {
        wait_until_healthy(lab)?;
        lab.wladm_on(host, &format!("upgrade --from {}", directory.display()))?;
    }
    Ok(())
}

fn restore_from_nothing(lab: &Lab, writer: Writer, directory: &Path) -> Result<()> {
    let (archive, damaged) = (directory.join("whole.backup"), directory.join("damaged.backup"));
    wait_until_healthy(lab)?;
    lab.kubectl(
        r#"run lost --image=absent --image-pull-policy=Never --overrides={"spec":{"nodeName":"cp3"}}"#,
    )?;
    let before_backup = writer.acknowledged();
    lab.wladm_on("cp2", &format!("backup --output {}", archive.display()))?;
    drop(writer);
    for host in CONTROL_PLANES {
        lab.wladm(&format!("node wipe {host}"))?;
        lab.wladm(&format!("node start {host}"))?;
    }

    let mut bytes = std::fs::read(&archive)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, bytes)?;
    rejected(lab.wladm_on("cp1", &format!("restore {}", damaged.display())), &["damaged"])?;
    lab.wladm("exec cp1 -- test ! -e /etc/windlass/host.json -a ! -e /var/lib/windlass/store")?;

    let absent = format!("restore {} --snapshotter stargz", archive.display());
    rejected(lab.wladm_on("cp1", &absent), &["nothing was changed", "no snapshotter stargz"])?;
    lab.wladm_on("cp1", &format!("restore {}", archive.display()))?;
    ensure_stored(lab, &before_backup)?;
    rejected(lab.kubectl("get pod lost"), &["NotFound"])?;
    Writer::start(lab, "late").assert_survives(lab, "control planes join the restored one", || {
        let join = join_command(lab, "cp1", "--control-plane")?;
        CONTROL_PLANES[1..].iter().try_for_each(|host| lab.wladm_on(host, &join).map(drop))
    })?;
    wait_until_healthy(lab)
}
