//! A cluster of one lab host, and what Windlass's processes cost on it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use client::discovery::Discovery;
use client::kubeconfig::Kubeconfig;
use client::{Client, Config, Protocol};
use tokio::time::sleep;

use super::cases::Template;
use crate::cost;
use crate::lab::Lab;
use crate::objects::create_all;

const SERVICES: [&str; 9] = [
    "store",
    "apiserver",
    "scheduler",
    "controller-manager",
    "kubelet",
    "proxy",
    "agent",
    "ingress",
    "ingress-controller",
];
/// The processes are at rest when they take no more than `REST_CPU` seconds of CPU time in `REST_WINDOW`.
const REST_WINDOW: Duration = Duration::from_secs(1);
const REST_CPU: f64 = 0.03;
const MAX_REST_WAIT: Duration = Duration::from_secs(20);
/// The work that filling the cluster leaves behind is no part of what one more object costs.
const MAX_BACKLOG_WAIT: Duration = Duration::from_secs(90);

pub(super) struct Host {
    pub(super) client: Client,
    /// The name and PID of each service.
    processes: Vec<(&'static str, u32)>,
}

/// A value for each service.
pub(super) struct Usage(Vec<(&'static str, f64)>);

impl Host {
    /// Starts the cluster, and waits until it is at rest.
    pub(super) async fn start(lab: &Lab) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let kubeconfig = directory.path().join("kubeconfig");
        lab.start_cluster(0, &kubeconfig)?;

        let config = Kubeconfig::read(&kubeconfig)?.config(None)?;
        let client = Client::new(&Config { protocol: Protocol::Rest, ..config })?;
        let processes = SERVICES.into_iter().map(|service| Ok((service, lab.pid("cp1", service)?)));
        let host = Self { client, processes: processes.collect::<Result<_>>()? };
        host.rest().await?;
        Ok(host)
    }

    /// Creates one object of each template, and waits until the host is at rest.
    pub(super) async fn set_up(&self, templates: &[Template]) -> Result<()> {
        if templates.is_empty() {
            return Ok(());
        }

        let served = Discovery::read(&self.client).await?;
        let objects = templates.iter().map(|template| template.instance(&served, 0));
        create_all(&self.client, objects.collect::<Result<Vec<_>>>()?).await?;
        self.rest().await
    }

    /// Creates a template's objects with these numbers, and waits until the host is at rest.
    pub(super) async fn fill(&self, template: &Template, indexes: impl Iterator<Item = u16>) -> Result<()> {
        let served = Discovery::read(&self.client).await?;
        let objects = indexes.map(|index| template.instance(&served, index));
        create_all(&self.client, objects.collect::<Result<Vec<_>>>()?).await?;
        rest(|| Ok(self.cpu_seconds()?.total()), MAX_BACKLOG_WAIT).await
    }

    /// Waits until the processes are at rest. If they stay busy, that counts towards what is measured.
    pub(super) async fn rest(&self) -> Result<()> {
        rest(|| Ok(self.cpu_seconds()?.total()), MAX_REST_WAIT).await
    }

    /// The CPU time of the services, with that of their children that have exited, such as nft.
    pub(super) fn cpu_seconds(&self) -> Result<Usage> {
        self.usage(|pid| Ok(cost::cpu_seconds(pid)? + cost::children_cpu_seconds(pid)?))
    }

    pub(super) fn resident_mebibytes(&self) -> Result<Usage> {
        self.usage(cost::memory)
    }

    fn usage(&self, of: impl Fn(u32) -> Result<f64>) -> Result<Usage> {
        let read = |&(service, pid): &(&'static str, u32)| {
            Ok((service, of(pid).with_context(|| format!("{service} has exited"))?))
        };
        self.processes.iter().map(read).collect::<Result<_>>().map(Usage)
    }
}

impl Usage {
    pub(super) fn total(&self) -> f64 {
        self.0.iter().map(|(_, value)| value).sum()
    }

    /// The growth since an earlier reading, times `factor`. Each service's share is logged under `name`.
    pub(super) fn report_since(&self, before: &Self, factor: f64, name: &str) -> f64 {
        let share = |((service, after), (_, before)): (&(&str, f64), &(&str, f64))| {
            format!("{service} {:.1}", (after - before) * factor)
        };
        eprintln!("{name}: {}", Vec::from_iter(self.0.iter().zip(&before.0).map(share)).join(", "));
        (self.total() - before.total()) * factor
    }
}

/// Waits until a total of CPU seconds has nearly stopped growing, or until the timeout.
pub(super) async fn rest(cpu_seconds: impl Fn() -> Result<f64>, timeout: Duration) -> Result<()> {
    let started_at = Instant::now();
    while started_at.elapsed() < timeout {
        let before = cpu_seconds()?;
        sleep(REST_WINDOW).await;
        if cpu_seconds()? - before <= REST_CPU {
            return Ok(());
        }
    }
    eprintln!("not at rest after {timeout:?}");
    Ok(())
}
