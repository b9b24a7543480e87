//! Constructs and starts the kubelet's components. Upstream: `NewMainKubelet` and `Kubelet.Run`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use client::kubeconfig::Kubeconfig;
use client::{Client, EventType, Informer, Recorder};
use k8s_openapi::api::core::v1::{Pod, Service};
use process::{Drain, Health};
use tonic::Code;
use tracing::{info, warn};

use crate::cluster::Cluster;
use crate::cluster::events::Events;
use crate::cri::config::Driver;
use crate::cri::message::{StatusRequest, VersionRequest};
use crate::cri::{self, RemoteRuntime, Runtime};
use crate::devices::DeviceManager;
use crate::host::watchdog::{Heartbeat, Watchdog};
use crate::host::{data_directories, iptables, oom, selinux, tunables};
use crate::images::ImageManager;
use crate::managers::certificates::serving;
use crate::managers::node_status::lease::run_lease_controller;
use crate::managers::node_status::source::NodeSource;
use crate::managers::node_status::{NodeStatusUpdater, watch_runtime};
use crate::managers::{allocatable, certificates, eviction, housekeeping, shutdown, static_pods};
use crate::node::cgroups::{CgroupManager, CgroupOptions};
use crate::node::sandbox_health::SandboxHealth;
use crate::node::{NodeState, address, machine};
use crate::pods::{AllocationManager, PodWorkers, Shared, pleg, trial};
use crate::settings::{OPS_ADDRESS, Settings, SwapBehavior};
use crate::spec::swap::LimitedSwap;
use crate::volumes::watches::ObjectWatches;
use crate::volumes::{self, VolumeManager};
use crate::{metrics, plugins, server};

const RUNTIME_RETRY: Duration = Duration::from_millis(250);

/// Starts all components, which run until the drain.
pub(crate) async fn start(mut settings: Settings, drain: &Drain) -> anyhow::Result<()> {
    settings.check_swap(machine::has_swap()).map_err(anyhow::Error::msg)?;
    tunables::set_up(
        "/proc".as_ref(),
        settings.hardening.protect_kernel_defaults,
        settings.hardening.set_kernel_tunables,
    )
    .map_err(anyhow::Error::msg)?;
    settings.may_lower_oom_score = oom::may_lower_score();
    for problem in settings.config_warnings.iter().map(String::as_str).chain(settings.ineffective()) {
        warn!("{problem}");
    }
    // The runtime would resolve relative paths against its own working directory.
    for directory in [&mut settings.root_dir, &mut settings.pod_logs_dir, &mut settings.cert_dir] {
        *directory = std::path::absolute(&*directory).context("cannot find the working directory")?;
    }
    data_directories::set_up(&settings.root_dir, &settings.pod_logs_dir, selinux::is_enabled())?;
    let heartbeat = Heartbeat::default();
    let watchdog = Watchdog::from_environment(|name| std::env::var(name).ok());
    if let Some(watchdog) = watchdog.context("cannot use systemd's NOTIFY_SOCKET and WATCHDOG_USEC")? {
        drain.spawn_until_drain("watchdog", watchdog.run(heartbeat.clone()));
    }
    let health = Health::new();
    let sandboxes = SandboxHealth::default();
    let ops_routes =
        process::ops_routes(health.clone()).merge(server::sandbox_check::routes(sandboxes.clone()));
    settings.ops.serve_routes(OPS_ADDRESS, ops_routes, drain).await?;
    settings.api.kubeconfig = certificates::start(&settings, drain)?;
    let client = settings.api.client("kubelet")?;
    let runtime: Arc<dyn Runtime> =
        Arc::new(RemoteRuntime::new(settings.runtime_socket(), settings.root_dir.join("pods")));
    let node = NodeState { heartbeat, sandboxes, ..detect_node(&settings, &*runtime).await? };
    let own = Informer::<Pod>::new(&client)
        .without_managed_fields()
        .fields(&format!("spec.nodeName={}", node.name));
    let allocations = AllocationManager::new(client.clone(), own.cache());
    let shared = shared(settings.clone(), &client, runtime.clone(), node.clone(), allocations, drain).await?;
    let pods = PodWorkers::new(shared, drain);
    start_plugins(&pods, &client, drain)?;
    eviction::start(&pods, drain).await;

    if let Some(directory) = &settings.pod_manifest_path {
        static_pods::start(&pods, directory.clone(), drain);
    }
    let watched = pods.clone();
    let cache = own.on_change(move |change| watched.changed(change)).start(drain);
    drain.spawn_until_drain("relist", pleg::run(pods.clone(), cache.clone(), drain.clone()));
    if api::Gate::PodsAPI.is_enabled() {
        server::pods_api::serve(pods.clone(), cache.clone(), drain);
    }
    let check = health.check("pods");
    drain.spawn_until_drain("first list of pods", async move {
        cache.synced().await;
        check.pass();
    });

    let woken = pods.clone();
    let changed = move || {
        woken.shared().node.status_changed.notify_one();
        woken.wake_all();
    };
    let interval = settings.node_status_update_frequency;
    let cni_config = settings.pod_network_config.clone();
    let runtime_health = watch_runtime(runtime.clone(), node.clone(), interval, cni_config, changed);
    drain.spawn_until_drain("runtime health", runtime_health);
    let source = NodeSource::default();
    drain.spawn_until_drain("lease", run_lease_controller(client.clone(), node.name.clone(), source.clone()));
    if !settings.shutdown_delay().is_zero() {
        drain.spawn_until_drain("shutdown", shutdown::ShutdownManager { pods: pods.clone() }.run());
    }
    let reporter = NodeStatusUpdater { client: client.clone(), shared: pods.shared().clone(), source };
    drain.spawn_until_drain("node status", reporter.run());
    drain.spawn_until_drain("sandbox trials", trial::run(pods.clone()));
    drain.spawn_until_drain("housekeeping", housekeeping::run(pods.clone()));
    if settings.hardening.make_iptables_util_chains {
        drain.spawn_until_drain("iptables chains", iptables::maintain_iptables_chains());
    }
    if settings.hardening.rotate_server_certificates {
        let (name, directory) = (settings.node_name(), settings.cert_dir.clone());
        drain.spawn_until_drain("serving certificate", serving::rotate(client.clone(), name, directory));
    }
    server::serve(pods, client, &settings, health, drain).await
}

async fn shared(
    mut settings: Settings,
    client: &Client,
    runtime: Arc<dyn Runtime>,
    node: NodeState,
    allocations: AllocationManager,
    drain: &Drain,
) -> anyhow::Result<Arc<Shared>> {
    metrics::NODE_NAME.with_label_values(&[&node.name]).set(1);
    let (cgroups, driver) = cgroups(&settings, &*runtime, node.memory).await?;
    settings.configz["cgroupDriver"] = format!("{driver:?}").to_lowercase().into();
    let cluster: Arc<dyn Cluster> = Arc::new(client.clone());
    let root = &settings.root_dir;
    let (qps, burst) = (settings.hardening.event_qps, settings.hardening.event_burst);
    let images = ImageManager::new(runtime.clone(), cluster.clone())
        .with_max_pulls(settings.max_image_pulls())
        .with_records_in(root)?;
    let recorder = Recorder::with_rate(client, "kubelet", &node.name, qps, burst, drain);
    Ok(Arc::new(Shared {
        events: Events::to(move |object, kind, reason, message| match (kind, reason) {
            // `Started` or a warning follows, so that a container's events take one call.
            (EventType::Normal, "Pulled" | "Created") => recorder.deferred_event(object, reason, message),
            _ => recorder.event(object, kind, reason, message),
        }),
        images: images.with_providers(&settings.images, client.clone())?,
        volumes: Arc::new(VolumeManager::new(cluster.clone(), root)),
        devices: DeviceManager::start(
            &settings.devices,
            root,
            &node,
            client.clone(),
            runtime.clone(),
            drain,
        )?,
        watches: ObjectWatches::new(Some(client.clone()), drain),
        services: Informer::<Service>::new(client).without_managed_fields().start(drain),
        evictions: Default::default(),
        settings,
        runtime,
        cluster,
        cgroups,
        node,
        allocations,
    }))
}

/// Lets CSI drivers, device plugins and DRA drivers register. Comes before the first pod and the first status.
fn start_plugins(pods: &PodWorkers, client: &Client, drain: &Drain) -> anyhow::Result<()> {
    let shared = pods.shared();
    let mut watcher = plugins::PluginWatcher::new(&shared.settings.root_dir);
    let settings = shared.settings.clone();
    let start = volumes::Start {
        client: client.clone(),
        node: shared.node.name.clone(),
        flags: shared.settings.volumes.clone(),
        disk_threshold: Box::new(move |capacity| settings.eviction.disk_threshold(capacity)),
        events: shared.events.clone(),
        status_changed: shared.node.status_changed.clone(),
    };
    shared.volumes.start(start, &mut watcher, drain);
    shared.devices.serve(pods.clone());
    for (plugin_type, handler) in shared.devices.handlers() {
        watcher.handle(plugin_type, handler);
    }
    Ok(watcher.start(drain)?)
}

/// Creates the QoS cgroups with the runtime's driver, or with `--cgroup-driver` if it reports none.
async fn cgroups(
    settings: &Settings,
    runtime: &dyn Runtime,
    memory: i64,
) -> anyhow::Result<(CgroupManager, Driver)> {
    let of_runtime = match cri::config::cgroup_driver(runtime).await {
        // A guess made while the runtime restarts could stay wrong until the kubelet exits.
        Err(error) if matches!(error.code, Code::Unavailable | Code::DeadlineExceeded) => {
            return Err(error).context("cannot get the runtime's cgroup driver");
        }
        Err(error) => {
            warn!(%error, "the runtime does not report its cgroup driver");
            None
        }
        Ok(driver) => driver,
    };
    let driver = of_runtime.or(settings.cgroup_driver).unwrap_or(Driver::Cgroupfs);
    if settings.cgroup_driver.is_some_and(|wanted| wanted != driver) {
        warn!(?driver, "--cgroup-driver (cgroupDriver) is ignored: the runtime uses another driver");
    }
    info!(?driver, from_runtime = of_runtime.is_some(), "selected the cgroup driver");
    let wants_swap = settings.swap_behavior == SwapBehavior::LimitedSwap;
    let options = CgroupOptions {
        cpu_period: settings.cpu_cfs_quota_period.as_micros().try_into().expect("it is at most a second"),
        single_process_oom_kill: settings.single_process_oom_kill == Some(true),
        swap: wants_swap.then(|| LimitedSwap { memory, swap: machine::swap_capacity() }),
    };
    let cgroups = CgroupManager::detect(&settings.cgroup_root, driver, options);
    let started = cgroups.start().await;
    started.with_context(|| format!("cannot create the pod cgroups with the {driver:?} driver"))?;
    if wants_swap && cgroups.limited_swap().is_none_or(|node| node.swap == 0) {
        warn!("LimitedSwap has no effect: it needs cgroup v2, and swap that is on when the kubelet starts");
    }
    if settings.single_process_oom_kill == Some(false) && !cgroups.has_group_oom_kill() {
        warn!("--single-process-oom-kill=false (singleProcessOOMKill) has no effect on cgroup v1");
    }
    Ok((cgroups, driver))
}

/// Waits for the runtime, and detects the node's addresses, capacity and runtime features.
async fn detect_node(settings: &Settings, runtime: &dyn Runtime) -> anyhow::Result<NodeState> {
    let mut is_logged = false;
    let version = loop {
        match runtime.version(VersionRequest { version: "0.1.0".to_owned() }).await {
            Ok(version) => break version,
            Err(error) if !std::mem::replace(&mut is_logged, true) => {
                warn!(%error, socket = %settings.runtime_socket().display(), "waiting for the container runtime");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RUNTIME_RETRY).await;
    };
    info!(
        name = version.runtime_name,
        version = version.runtime_version,
        "connected to the container runtime"
    );
    let mut addresses: Vec<_> = settings.node_ip.iter().map(ToString::to_string).collect();
    if addresses.is_empty() {
        let server = Kubeconfig::read(&settings.api.kubeconfig)?.config(None)?.server;
        let address = address::detect(&server, &settings.node_name());
        let address = address.context("cannot detect this node's address; set --node-ip")?;
        addresses.push(address.to_string());
    }
    let mut capacity = machine::capacity(&settings.root_dir, settings.max_pods);
    capacity.retain(|name, _| settings.local_storage_capacity_isolation || name != "ephemeral-storage");
    let node = NodeState {
        name: settings.node_name(),
        addresses,
        allocatable: allocatable::compute(&capacity, settings).map_err(anyhow::Error::msg)?,
        capacity,
        memory: i64::try_from(machine::memory() << 10).unwrap_or(i64::MAX),
        runtime: version.runtime_name,
        runtime_version: Arc::new(version.runtime_version.into()),
        ..NodeState::default()
    };
    // Admission depends on the features, and pods may arrive before the first health check.
    match runtime.status(StatusRequest::default()).await {
        Ok(status) => _ = node.update_features(&status),
        Err(error) => warn!(%error, "CRI Status failed; runtime features are unknown until it succeeds"),
    }
    node.update_selinux(runtime).await;
    Ok(node)
}
