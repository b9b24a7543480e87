//! Measures how long writes from a worker pause when one of three control planes fails.

use std::fs::File;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use client::kubeconfig::Kubeconfig;
use client::{Client, Config};
use k8s_openapi::api::core::v1::ConfigMap;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use crate::lab::{self, Flags, Lab, Measurements};

const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum duration of a fault, and the time that a host gets to rejoin.
const WINDOW: Duration = Duration::from_secs(6);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Fault {
    /// The verbs of `wladm lab node` that begin and end it.
    Host(&'static str, &'static str),
    FrozenStore,
}

const FAULTS: [(&str, Fault); 3] = [
    ("store member frozen", Fault::FrozenStore),
    ("host partitioned", Fault::Host("cut", "heal")),
    ("host powered off", Fault::Host("stop", "start")),
];

impl Fault {
    fn set(self, lab: &Lab, host: &str, is_active: bool) -> Result<()> {
        match self {
            Self::Host(begin, end) => lab.node(if is_active { begin } else { end }, host),
            Self::FrozenStore => {
                let signal = if is_active { Signal::SIGSTOP } else { Signal::SIGCONT };
                Ok(kill(Pid::from_raw(lab.pid(host, "store")?.try_into()?), signal)?)
            }
        }
    }
}

/// Measures and prints the table.
pub(crate) async fn run(flags: &Flags) -> Result<()> {
    lab::compare(flags, &std::env::temp_dir(), measure).await
}

async fn measure(lab: &Lab) -> Result<Measurements> {
    let directory = tempfile::tempdir()?;
    let kubeconfig = directory.path().join("kubeconfig");
    let virtual_ip = lab.start_ha_cluster(&kubeconfig)?;
    let config = Kubeconfig::read(&kubeconfig)?.config(None)?;
    let writer = |server| Writer::start(lab.pid("worker1", "agent")?, Config { server, ..config.clone() });
    let mut writers = [
        ("the agent", writer("https://127.0.0.1:6444".to_owned())?),
        ("the virtual IP", writer(format!("https://{virtual_ip}:6443"))?),
    ];
    let mut measured = Vec::new();
    for (name, fault) in FAULTS {
        let mut longest = [Duration::ZERO; 2];
        // Failing every host includes the store's leader, the virtual IP's holder and the agent's server.
        for host in ["cp1", "cp2", "cp3"] {
            sleep(WINDOW).await;
            for (endpoint, writer) in &mut writers {
                writer.longest_pause().await.with_context(|| format!("before {name}, {host}: {endpoint}"))?;
            }
            fault.set(lab, host, true)?;
            sleep(WINDOW).await;
            for ((endpoint, writer), longest) in writers.iter_mut().zip(&mut longest) {
                let pause =
                    writer.longest_pause().await.with_context(|| format!("{name}, {host}: {endpoint}"))?;
                eprintln!("{name}, {host}: {pause:.2?} through {endpoint}");
                *longest = pause.max(*longest);
            }
            fault.set(lab, host, false)?;
        }
        for ((endpoint, _), longest) in writers.iter().zip(longest) {
            measured.push((format!("{name}: longest pause through {endpoint}, s"), longest.as_secs_f64()));
        }
    }
    Ok(measured)
}

/// Creates ConfigMaps at a fixed rate, each on a new connection, until it is dropped.
struct Writer {
    /// When each write was acknowledged, or why it failed.
    results: UnboundedReceiver<Result<Instant>>,
    last_success: Instant,
}

impl Writer {
    /// Writes from the network namespace of the process `pid`.
    fn start(pid: u32, config: Config) -> Result<Self> {
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        let (sender, results) = unbounded_channel();
        std::thread::spawn(move || {
            if let Err(error) = write_until_closed(&namespace, &config, &sender) {
                let _ = sender.send(Err(error));
            }
        });
        Ok(Self { results, last_success: Instant::now() })
    }

    /// Waits for a new success, and returns the longest time between two since the previous call.
    async fn longest_pause(&mut self) -> Result<Duration> {
        let (called, mut longest, mut last_error) = (Instant::now(), Duration::ZERO, String::new());
        while self.last_success < called {
            let result = self.results.recv().await.filter(|_| called.elapsed() < FAILOVER_TIMEOUT);
            match result.with_context(|| format!("no write succeeds: {last_error}"))? {
                Ok(time) => longest = longest.max(time - std::mem::replace(&mut self.last_success, time)),
                Err(error) => last_error = format!("{error:#}"),
            }
        }
        Ok(longest)
    }
}

fn write_until_closed(
    namespace: &File,
    config: &Config,
    results: &UnboundedSender<Result<Instant>>,
) -> Result<()> {
    setns(namespace, CloneFlags::CLONE_NEWNET).context("cannot enter the worker's network namespace")?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        while !results.is_closed() {
            let (client, results) = (Client::new(config)?, results.clone());
            tokio::spawn(async move { results.send(write(client).await) });
            sleep(WRITE_INTERVAL).await;
        }
        Ok(())
    })
}

async fn write(client: Client) -> Result<Instant> {
    let mut object = ConfigMap::default();
    object.metadata.namespace = Some("default".to_owned());
    object.metadata.generate_name = Some("failover-".to_owned());
    timeout(WRITE_TIMEOUT, client.api::<ConfigMap>().create(&object)).await??;
    Ok(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pause_spans_failed_writes_and_lasts_until_the_next_success() {
        let ((sender, results), start, hour) =
            (unbounded_channel(), Instant::now(), Duration::from_secs(3600));
        let mut writer = Writer { results, last_success: start - WINDOW };
        for result in [Ok(start - WRITE_INTERVAL), Err(anyhow::anyhow!("refused")), Ok(start + hour)] {
            sender.send(result).unwrap();
        }
        assert_eq!(writer.longest_pause().await.unwrap(), hour + WRITE_INTERVAL);
    }
}
