//! The Redis example, and a client that remembers which of its writes were acknowledged.

use std::collections::HashSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use windlass_tests::http::url_host;
use windlass_tests::lab::{Lab, binary, eventually, expect};

use windlass_tests::namespace::Namespace;

/// The claim of the Redis pod.
pub(crate) const CLAIM: &str = "data-redis-0";
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/example");
const TIMEOUT: Duration = Duration::from_secs(2);

/// The Redis StatefulSet, and a client that writes to it until this is dropped.
pub(crate) struct Redis<'a> {
    ns: &'a Namespace,
    acknowledged: Arc<Mutex<Vec<u32>>>,
}

impl<'a> Redis<'a> {
    pub(crate) fn start(ns: &'a Namespace, node: &str) -> Result<Self> {
        load_image(&ns.lab)?;
        let redis = Self { ns, acknowledged: Arc::default() };
        redis.place(node)?;
        ns.kubectl("create service nodeport outside --tcp=6379")?;
        ns.kubectl("set selector service outside app=redis")?;
        let port = ns.kubectl("get service outside -o jsonpath={.spec.ports[0].nodePort}")?;
        let host = ns.kubectl("get node cp1 -o jsonpath={.status.addresses[0].address}")?;
        let address: SocketAddr = format!("{}:{port}", url_host(&host)).parse()?;
        let acknowledged = Arc::downgrade(&redis.acknowledged);
        std::thread::spawn(move || {
            for number in 0.. {
                let is_written = push(address, number).is_ok();
                let Some(list) = acknowledged.upgrade() else { return };
                list.lock().expect("nobody panics with it").extend(is_written.then_some(number));
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        Ok(redis)
    }

    /// Sets the node of the next pod, and leaves the present one alone.
    pub(crate) fn place(&self, node: &str) -> Result<()> {
        let pinned = format!("      nodeSelector: {{kubernetes.io/hostname: {node}}}\n      containers:");
        let manifest = std::fs::read_to_string(Path::new(EXAMPLE).join("redis.yaml"))?
            .replace("      containers:", &pinned)
            .replace("  serviceName:", "  updateStrategy: {type: OnDelete}\n  serviceName:");
        self.ns.lab.apply(&self.ns.name, &manifest)?;
        let generations =
            "get statefulset redis -o jsonpath={.metadata.generation}/{.status.observedGeneration}";
        eventually("the controller to observe the new generation", || {
            let both = self.ns.kubectl(generations)?;
            both.split_once('/').context("no generations").and_then(|(wanted, seen)| expect(seen, wanted))
        })
    }

    pub(crate) fn restarts(&self) -> Result<String> {
        self.ns.kubectl("get pod redis-0 -o jsonpath={.status.containerStatuses[0].restartCount}")
    }

    /// Waits for new writes, then checks that Redis has all that were ever acknowledged.
    pub(crate) fn assert_nothing_lost(&self, after: &str) -> Result<()> {
        let so_far = || self.acknowledged.lock().map(|list| list.clone()).unwrap_or_default();
        let enough = so_far().len() + 20;
        let written = eventually(&format!("writes after {after}"), || {
            Some(so_far()).filter(|list| list.len() >= enough).context("too few writes were acknowledged")
        })?;
        let stored =
            eventually("the list", || self.ns.kubectl("exec redis-0 -- redis-cli -e lrange log 0 -1"))?;
        let stored: HashSet<u32> = stored.lines().map(str::parse).collect::<Result<_, _>>()?;
        let lost: Vec<_> = written.iter().filter(|number| !stored.contains(number)).collect();
        ensure!(lost.is_empty(), "lost after {after}: {lost:?}");
        Ok(())
    }
}

impl Drop for Redis<'_> {
    fn drop(&mut self) {
        let _ = self.ns.kubectl("delete statefulset redis --wait=false");
    }
}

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
