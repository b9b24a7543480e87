//! The Redis example keeps every acknowledged write.

use std::collections::HashSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{Lab, binary, eventually, expect};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/example");
const TIMEOUT: Duration = Duration::from_secs(5);

fn load_image(lab: &Lab) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    let mut build = Command::new(Path::new(EXAMPLE).join("redis/build"));
    ensure!(build.env("WLADM", binary("wladm")).arg(archive.path()).status()?.success(), "the build failed");
    lab.wladm(&format!("image load {}", archive.path().display())).map(drop)
}

/// Succeeds if Redis acknowledges the write.
fn push(address: SocketAddr, number: u32) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("AUTH an-example-not-a-secret\r\nRPUSH log {number}\r\n").as_bytes())?;
    let response = BufReader::new(stream).lines().nth(1).context("the connection was closed")??;
    ensure!(response.starts_with(':'), "{response}");
    Ok(())
}

/// Waits for new writes, then checks that Redis has all that were ever acknowledged.
fn nothing_is_lost(lab: &Lab, acknowledged: &Mutex<Vec<u32>>, after: &str) -> Result<()> {
    let so_far = || acknowledged.lock().map(|list| list.clone()).unwrap_or_default();
    let enough = so_far().len() + 20;
    let written = eventually(&format!("writes after {after}"), || {
        Some(so_far()).filter(|list| list.len() >= enough).context("too few")
    })?;
    let stored =
        eventually("the list", || lab.kubectl("-n database exec redis-0 -- redis-cli -e lrange log 0 -1"))?;
    let stored: HashSet<u32> = stored.lines().map(str::parse).collect::<Result<_, _>>()?;
    let lost: Vec<_> = written.iter().filter(|number| !stored.contains(number)).collect();
    ensure!(lost.is_empty(), "lost after {after}: {lost:?}");
    Ok(())
}

fn disturb(lab: &Lab, acknowledged: &Mutex<Vec<u32>>) -> Result<()> {
    let on = |arguments: &str| lab.kubectl(&format!("-n database {arguments}"));
    let restarts = || on("get pod redis-0 -o jsonpath={.status.containerStatuses[0].restartCount}");
    nothing_is_lost(lab, acknowledged, "the start")?;
    on("delete pod redis-0")?;
    nothing_is_lost(lab, acknowledged, "the pod's deletion")?;
    lab.kill("worker1", "kubelet")?;
    nothing_is_lost(lab, acknowledged, "the kubelet's death")?;
    expect(&restarts()?, "0")?;
    lab.wladm("node stop worker1")?;
    lab.wladm("node start worker1")?;
    eventually("a new container", || expect(&restarts()?, "1"))?;
    nothing_is_lost(lab, acknowledged, "the power cut")
}

mod disruptive {
    use super::*;

    #[test]
    fn redis_keeps_its_writes_through_pod_deletion_kubelet_kill_and_power_cut() -> Result<()> {
        let lab = Lab::open()?;
        lab.namespace("database")?;
        load_image(&lab)?;
        let on = |arguments: &str| lab.kubectl(&format!("-n database {arguments}"));
        let manifest = std::fs::read_to_string(Path::new(EXAMPLE).join("redis.yaml"))?;
        let pinned = "      nodeSelector: {kubernetes.io/hostname: worker1}\n      containers:";
        lab.apply("database", &manifest.replace("      containers:", pinned))?;
        on("create service nodeport outside --tcp=6379")?;
        on("set selector service outside app=redis")?;
        on("rollout status statefulset/redis --timeout=180s")?;
        let port = on("get service outside -o jsonpath={.spec.ports[0].nodePort}")?;
        let node = lab.kubectl("get node cp1 -o jsonpath={.status.addresses[0].address}")?;
        let address: SocketAddr = format!("{node}:{port}").parse()?;

        let (acknowledged, stop) = (Mutex::new(Vec::new()), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                    if push(address, number).is_ok() {
                        acknowledged.lock().expect("nobody panics with it").push(number);
                    }
                    std::thread::sleep(Duration::from_millis(10));
                }
            });
            let outcome = disturb(&lab, &acknowledged);
            stop.store(true, Ordering::Relaxed);
            outcome
        })?;

        let volume = on("get pvc data-redis-0 -o jsonpath={.spec.volumeName}")?;
        let directory = lab.kubectl(&format!("get pv {volume} -o jsonpath={{.spec.local.path}}"))?;
        lab.wladm(&format!("exec worker1 -- test -d {directory}/appendonlydir"))?;
        lab.kubectl("delete namespace database --wait=false")?;
        eventually("the volume to go", || {
            expect(&lab.kubectl(&format!("get pv {volume} --ignore-not-found -o name"))?, "")
        })?;
        lab.wladm(&format!("exec worker1 -- test ! -e {directory}")).map(drop)
    }
}
