//! Puts the parts together.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use client::kubeconfig::Kubeconfig;
use client::{Client, Informer, Recorder};
use k8s_openapi::api::core::v1::{Pod, Service};
use process::{Drain, Health};
use tokio::sync::Notify;
use tonic::Code;
use tracing::{info, warn};

use crate::cgroups::{Cgroups, Driver};
use crate::cluster::Cluster;
use crate::cri::message::VersionRequest;
use crate::cri::{self, Remote, Runtime};
use crate::events::Events;
use crate::images::{Images, collect};
use crate::node::{Facts, Reporter, keep_lease, machine, watch_runtime};
use crate::pods::{Ledger, Pods, Shared, relist};
use crate::settings::Settings;
use crate::volumes::Volumes;
use crate::volumes::watches::Watches;
use crate::{certificates, housekeeping, metrics, oom, server, shutdown, static_pods};

const OPS_PORT: u16 = 10248;
const RUNTIME_RETRY: Duration = Duration::from_millis(250);

/// Starts everything; it runs until the drain.
pub(crate) async fn start(mut settings: Settings, drain: &Drain) -> anyhow::Result<()> {
    settings.may_lower_oom_score = oom::may_lower_score();
    for problem in settings.config_warnings.iter().map(String::as_str).chain(settings.ineffective()) {
        warn!("{problem}");
    }
    // The runtime would resolve relative paths against its own working directory.
    for directory in [&mut settings.root_dir, &mut settings.pod_logs_dir, &mut settings.cert_dir] {
        *directory = std::path::absolute(&*directory).context("cannot find the working directory")?;
    }
    std::fs::create_dir_all(&settings.root_dir)
        .with_context(|| format!("cannot create {}", settings.root_dir.display()))?;
    let health = Health::new();
    settings.ops.serve(([127, 0, 0, 1], OPS_PORT).into(), health.clone(), drain).await?;
    settings.api.kubeconfig = certificates::start(&settings, drain)?;
    let client = settings.api.client("kubelet")?;
    let runtime: Arc<dyn Runtime> = Arc::new(Remote::new(settings.runtime_socket()));
    let facts = facts(&settings, &*runtime).await?;
    let own = Informer::<Pod>::new(&client).fields(&format!("spec.nodeName={}", facts.name));
    let ledger = Ledger::new(client.clone(), own.cache());
    let cgroups = cgroups(&settings, &*runtime).await?;
    let shared =
        shared(settings.clone(), client.clone(), runtime.clone(), facts.clone(), ledger, cgroups, drain)?;
    let pods = Pods::new(shared, drain);
    let news = Arc::new(Notify::new());

    if let Some(folder) = &settings.pod_manifest_path {
        static_pods::start(&pods, folder.clone(), drain);
    }
    let watched = pods.clone();
    let cache = own.on_change(move |change| watched.changed(change)).start(drain);
    drain.spawn_until_drain("relist", relist(pods.clone(), cache.clone(), drain.clone()));
    let check = health.check("pods");
    drain.spawn_until_drain("first list of pods", async move {
        cache.synced().await;
        check.pass();
    });

    let (rung, woken) = (news.clone(), pods.clone());
    let changed = move || {
        rung.notify_one();
        woken.wake_all();
    };
    let interval = settings.node_status_update_frequency;
    drain.spawn_until_drain(
        "runtime health",
        watch_runtime(runtime.clone(), facts.clone(), interval, changed),
    );
    drain.spawn_until_drain("lease", keep_lease(client.clone(), facts.name.clone()));
    if !settings.shutdown_grace_period.is_zero() {
        drain.spawn_until_drain(
            "shutdown",
            shutdown::Manager { pods: pods.clone(), news: news.clone() }.run(),
        );
    }
    let events = pods.shared().events.clone();
    let reporter =
        Reporter { client: client.clone(), runtime, facts, settings: settings.clone(), events, news };
    drain.spawn_until_drain("node status", reporter.run());
    let collector = collect::Collector::sparing(settings.pod_infra_container_image.clone());
    drain.spawn_until_drain("housekeeping", housekeeping::run(pods.clone(), collector));
    server::serve(pods, client, &settings, health, drain).await
}

fn shared(
    settings: Settings,
    client: Client,
    runtime: Arc<dyn Runtime>,
    node: Facts,
    ledger: Ledger,
    cgroups: Cgroups,
    drain: &Drain,
) -> anyhow::Result<Arc<Shared>> {
    metrics::NODE_NAME.with_label_values(&[&node.name]).set(1);
    let cluster: Arc<dyn Cluster> = Arc::new(client.clone());
    Ok(Arc::new(Shared {
        events: Events::new(Recorder::new(&client, "kubelet", &node.name, drain)),
        images: Images::new(runtime.clone(), cluster.clone()).with_records_in(&settings.root_dir)?,
        volumes: Volumes::new(cluster.clone(), &settings.root_dir),
        watches: Watches::new(Some(client.clone()), drain),
        services: Informer::<Service>::new(&client).start(drain),
        settings,
        runtime,
        cluster,
        cgroups,
        node,
        ledger,
    }))
}

/// Makes the cgroups of the QoS classes with the runtime's driver, or with `--cgroup-driver` if it names none.
async fn cgroups(settings: &Settings, runtime: &dyn Runtime) -> anyhow::Result<Cgroups> {
    let of_runtime = match cri::config::cgroup_driver(runtime).await {
        // A guess for a runtime that is only restarting could be wrong for as long as we run.
        Err(error) if matches!(error.code, Code::Unavailable | Code::DeadlineExceeded) => {
            return Err(error).context("cannot ask the runtime for its cgroup driver");
        }
        Err(error) => {
            warn!(%error, "the runtime does not tell its cgroup driver");
            None
        }
        Ok(driver) => driver,
    };
    let driver = of_runtime.or(settings.cgroup_driver).unwrap_or(Driver::Cgroupfs);
    if settings.cgroup_driver.is_some_and(|wanted| wanted != driver) {
        warn!(?driver, "--cgroup-driver (cgroupDriver) is overruled: the runtime uses another driver");
    }
    info!(?driver, from_runtime = of_runtime.is_some(), "cgroup driver");
    let cgroups = Cgroups::detect(&settings.cgroup_root, driver);
    cgroups
        .start()
        .await
        .with_context(|| format!("cannot make the cgroups of pods with the {driver:?} driver"))?;
    Ok(cgroups)
}

/// Finds out about the node, as soon as the runtime answers.
async fn facts(settings: &Settings, runtime: &dyn Runtime) -> anyhow::Result<Facts> {
    let mut told = false;
    let version = loop {
        match runtime.version(VersionRequest { version: "0.1.0".to_owned() }).await {
            Ok(version) => break version,
            Err(error) if !std::mem::replace(&mut told, true) => {
                warn!(%error, socket = %settings.runtime_socket().display(), "waiting for the container runtime");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RUNTIME_RETRY).await;
    };
    info!(name = version.runtime_name, version = version.runtime_version, "container runtime");
    let mut addresses: Vec<_> = settings.node_ip.iter().map(ToString::to_string).collect();
    if addresses.is_empty() {
        let server = Kubeconfig::read(&settings.api.kubeconfig)?.config(None)?.server;
        let place = server.split("://").last().unwrap_or_default().trim_end_matches('/').to_owned();
        let address =
            machine::address_towards(&place).context("cannot tell this node's address; give --node-ip")?;
        addresses.push(address.to_string());
    }
    let capacity = machine::capacity(&settings.root_dir, settings.max_pods);
    Ok(Facts {
        name: settings.node_name(),
        addresses,
        allocatable: machine::allocatable(&capacity),
        capacity,
        memory: i64::try_from(machine::memory() << 10).unwrap_or(i64::MAX),
        runtime: version.runtime_name,
        runtime_version: version.runtime_version,
        health: Arc::default(),
        shutdown: shutdown::Shutdown::default(),
    })
}
