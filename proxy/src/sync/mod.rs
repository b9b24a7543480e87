//! The sync loop: takes the pending changes, renders rules and routes, and applies them. Changes that arrive meanwhile
//! are batched into the next sync. The counterpart of kube-proxy's SyncLoop and `BoundedFrequencyRunner`, without a
//! minimum sync period.

mod balancers;
mod builder;
mod network;
mod stale_entries;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{EventType, Recorder};
use ipnet::IpNet;
use jiff::Timestamp;
use parking_lot::Mutex;
use process::Drain;
use process::health::Check;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::{debug, info, warn};

use crate::balancer::{self, Balancers, Failover, HeldAddresses, Snapshot};
use crate::cluster::{Cluster, Pending};
use crate::conntrack::ConntrackArgs;
use crate::firewall::{self, Accepted};
use crate::metrics::Metrics;
use crate::netlink::Socket;
use crate::nft::{Kernel, NftError};
use crate::pods::fallback::{self, Paths, Probes};
use crate::pods::host_ports::UdpHostPorts;
use crate::pods::links::Links;
use crate::pods::topology::Topology;
use crate::pods::{Nodes, PodNetwork, attachments, wireguard};
use crate::policy::gate::OpenLinks;
use crate::policy::inherited;
use crate::problems::{Kind, Problem, RULES_REJECTED};
use crate::reserved::ReservedArgs;
use crate::rules::Rules;
use crate::services::{Draw, FrontendDigests, HealthPorts};
use crate::sysctl;

pub use crate::cluster::NOT_SYNCED;

/// The interval of the check for drift in the kernel's state.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed sync is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the pods table waits for the pod list, which another API server may never permit.
const POD_LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Events expire after an hour, so those that still hold are repeated.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// The node's settings, from the flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name of this node's object.
    pub node: String,
    /// The ranges of all pods, if they are known beforehand.
    pub cluster_ranges: Vec<IpNet>,
    /// The addresses at which this node serves cluster DNS.
    pub dns: Vec<SocketAddr>,
    /// The directory from which the container runtime reads its CNI configuration.
    pub cni_folder: PathBuf,
    /// The directory in which the IPAM plugin records its allocations.
    pub cni_state: PathBuf,
}

/// The node's network: its desired state, and the sockets that apply it.
#[derive(Debug)]
pub struct NodeNetwork {
    settings: Settings,
    rules: Rules,
    kernel: Arc<Mutex<Kernel>>,
    socket: Socket,
    nodes: Nodes,
    pod_network: PodNetwork,
    topology: Topology,
    wireguard_key_file: PathBuf,
    conntrack: ConntrackArgs,
    shapes_traffic: bool,
    holds_addresses: bool,
    translates_dns: bool,
    /// Flows to cluster DNS may have begun while the kernel had no rule to translate them.
    has_untranslated_dns: bool,
    has_checksum_offload: bool,
    routes_check: Option<Check>,
    cni_check: Option<Check>,
    /// The check of the host's firewall, or `Some(None)` to remove the accept rules.
    firewall: Option<Option<Check>>,
    accepted: watch::Sender<Accepted>,
    probes: watch::Sender<Probes>,
    paths: watch::Sender<Paths>,
    failover: Failover,
    state_directory: Option<PathBuf>,
    saved_ranks: Option<Snapshot>,
    balancers: Balancers,
    held: watch::Sender<HeldAddresses>,
    frontends: FrontendDigests,
    host_ports: UdpHostPorts,
    health: HealthPorts,
    links: Option<Links>,
    /// The links that are open in the kernel; `None` until this run has installed the policies.
    open_links: Option<OpenLinks>,
    /// The runtime may have its CNI configuration: new pods would not escape a policy.
    ready_for_pods: bool,
    drain: Drain,
    /// When the first sync started. Until then the kernel keeps the previous run's state.
    first_sync: Option<Instant>,
    /// Whether this run has taken over the pods table.
    has_pods_table: bool,

    /// Routes or addresses could not be applied, and must be retried.
    needs_retry: bool,
    reserved: ReservedArgs,
    recorder: Option<Recorder>,
    /// When all current problems were last reported.
    reported: Instant,
}

impl NodeNetwork {
    /// Opens the kernel's interfaces in the current network namespace.
    pub fn open(settings: Settings, drain: &Drain) -> Result<Self, NftError> {
        let socket =
            Socket::route().map_err(|error| NftError::Missing(format!("no route socket: {error}")))?;
        Ok(Self {
            rules: Rules::new(settings.cluster_ranges.clone(), &settings.dns),
            kernel: Arc::new(Mutex::new(Kernel::open()?)),
            socket,
            nodes: Nodes::of(&[], &settings.node),
            pod_network: PodNetwork::default(),
            topology: Topology::default(),
            wireguard_key_file: PathBuf::new(),
            conntrack: ConntrackArgs::default(),
            shapes_traffic: false,
            holds_addresses: true,
            translates_dns: false,
            has_untranslated_dns: true,
            has_checksum_offload: true,
            routes_check: None,
            cni_check: None,
            firewall: None,
            accepted: watch::Sender::default(),
            probes: watch::Sender::default(),
            paths: watch::Sender::default(),
            failover: Failover::default(),
            state_directory: None,
            saved_ranks: None,
            balancers: Balancers::default(),
            held: watch::Sender::default(),
            frontends: FrontendDigests::default(),
            host_ports: UdpHostPorts::default(),
            health: HealthPorts::default(),
            links: None,
            open_links: None,
            ready_for_pods: false,
            drain: drain.clone(),
            first_sync: None,
            has_pods_table: false,

            needs_retry: false,
            reserved: ReservedArgs::default(),
            recorder: None,
            reported: Instant::now(),
            settings,
        })
    }

    /// Syncs until the drain. Rules, routes and addresses stay afterwards, so traffic keeps flowing.
    pub async fn run(mut self, cluster: Cluster, metrics: Metrics, health: Check) {
        let drain = self.drain.clone();
        health.fail(NOT_SYNCED);
        self.adopt_balancers();
        let guard = balancer::guard_yielding(self.held.subscribe(), cluster.clone(), self.failover.clone());
        drain.spawn_until_drain("load-balancer-addresses", guard);
        let mut taken = self.failover.taken.subscribe();
        let failover = self.failover.clone().run(self.held.subscribe(), cluster.clone());
        drain.spawn_until_drain("load-balancer-failover", failover);
        tokio::select! {
            () = drain.draining() => return,
            () = cluster.synced() => {}
            () = self.hold_adopted() => {}
        }
        if let Some(results) = self.links.as_ref().map(|links| links.results.clone()) {
            let cluster = cluster.clone();
            drain.spawn_until_drain("cni-cache", async move {
                if let Err(error) = attachments::watch(results, || cluster.recheck_policies()).await {
                    warn!(%error, every = ?VERIFY_INTERVAL, "cannot watch the CNI cache; polling it instead");
                }
            });
        }
        let mut verify = interval(VERIFY_INTERVAL);
        verify.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut paths, mut has_host_tasks) = (self.paths.subscribe(), false);
        while !drain.is_draining() {
            let outcome = tokio::select! {
                () = drain.draining() => return,
                () = cluster.changed() => self.sync(&cluster, &metrics).await,
                _ = verify.tick() => self.verify(&cluster, &metrics).await,
                _ = taken.changed() => self.verify(&cluster, &metrics).await,
                _ = paths.changed() => self.verify(&cluster, &metrics).await,
            };
            if self.first_sync.is_some() && !std::mem::replace(&mut has_host_tasks, true) {
                self.spawn_host_tasks();
            }
            match outcome {
                Ok(()) => health.pass(),
                Err(error) => {
                    warn!(%error, "sync of the nftables rules failed; retrying");
                    health.fail(error.with_remedy());
                    metrics.failures.inc();
                    self.invalidate();
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Starts the tasks that would undo an earlier run's work if they began before the Nodes are known.
    fn spawn_host_tasks(&mut self) {
        if self.pod_network == PodNetwork::Auto {
            self.drain.spawn_until_drain(
                "direct-routes",
                fallback::run(self.probes.subscribe(), self.paths.clone()),
            );
        }
        let (Some(check), accepted) = (self.firewall.take(), self.accepted.subscribe()) else { return };
        self.drain.spawn_until_drain("firewall", async move {
            if let Some(check) = check {
                firewall::run(accepted, check).await;
            } else if let Err(error) = blocking(firewall::remove).await {
                warn!(%error, "cannot remove the accept rules of an earlier run from the host's firewall");
            }
        });
    }

    /// Marks the kernel's rules as unknown after an error, so that the next sync replaces them.
    pub fn invalidate(&mut self) {
        self.rules.invalidate();
    }

    /// The former name of [`Self::invalidate`].
    #[deprecated(since = "0.3.0", note = "renamed to `invalidate`")]
    pub fn distrust(&mut self) {
        self.invalidate()
    }

    /// Applies the pending changes to the kernel.
    pub async fn sync(&mut self, cluster: &Cluster, metrics: &Metrics) -> Result<(), NftError> {
        let started = Instant::now();
        let is_first = self.first_sync.is_none();
        if is_first {
            self.rules.reserve(self.reserved.clone());
            self.rules.configure(Draw::supported(&mut self.kernel.lock()), self.translates_dns);
            self.adopt_fallbacks();
            self.remove_unused_wireguard();
        }
        // Checked first: if the pod list arrived after the changes were taken, the table would lack its host ports.
        let first_sync = *self.first_sync.get_or_insert(started);
        self.has_pods_table |= cluster.pods_known() || first_sync.elapsed() > POD_LIST_TIMEOUT;
        let mut pending = cluster.take_pending();
        if pending.policies || is_first {
            self.read_attachments(false);
        }
        metrics.queued();
        if pending.nodes {
            let (Settings { node, cluster_ranges, .. }, is_routed) =
                (&self.settings, self.pod_network != PodNetwork::None);
            let objects = cluster.nodes.list();
            let (nodes, mut problems) = Nodes::checked(&objects, node, cluster_ranges, is_routed);
            wireguard::report_unproved(&objects, &cluster.wireguard_peers(), &mut problems);
            self.nodes = nodes;
            self.rules.problems.replace(Kind::Node, problems);
            self.plan(cluster);
        }
        let is_full_sync = self.rules.update(cluster, &pending, &self.nodes);
        if pending.nodes || pending.services.contains(&crate::cluster::api_service()) {
            publish(&self.accepted, self.rules.accepted());
        }
        if self.has_pods_table {
            self.rules.enable_pods_table();
        }
        let affected = self.rules.take_affected();
        // The set of load-balancer addresses that may be held can change with the affected Services.
        pending.nodes |= !affected.is_empty();
        pending.services.extend(affected);
        let mut applied = self.apply().await;
        if applied.is_err() && self.quarantine_culprits(cluster).await {
            metrics.failures.inc();
            applied = self.apply().await;
        }
        self.report(metrics);
        pending.nodes |= applied.is_ok() && self.become_ready(cluster).await;
        // Routes and addresses do not depend on nftables.
        self.update_network(cluster, &pending);
        if let Err(error) = applied {
            cluster.requeue(pending);
            return Err(error);
        }
        self.rules.problems.forget_released();
        metrics.synced(started.elapsed(), is_full_sync);
        metrics.service_changes.inc_by(pending.service_changes);
        metrics.endpoint_changes.inc_by(pending.endpoint_changes);
        for triggered in &pending.causes {
            let since = Timestamp::now().duration_since(*triggered);
            metrics.programming.observe(since.as_secs_f64().max(0.0));
        }
        let waited = pending.since.map(|since| since.elapsed());
        debug!(services = pending.services.len(), took = ?started.elapsed(), since_change = ?waited, "synced the nftables rules");
        self.delete_stale_entries(cluster, &pending, metrics).await;
        self.delete_stale_host_port_flows(cluster, &pending, metrics).await;
        Ok(())
    }

    /// After a rejected transaction, leaves out the objects that caused it. Returns whether it found any.
    async fn quarantine_culprits(&mut self, cluster: &Cluster) -> bool {
        let (suspects, kernel) = (self.rules.suspects(cluster), self.kernel.clone());
        let search =
            tokio::task::spawn_blocking(move || suspects.culprits(|commands| kernel.lock().check(commands)));
        let culprits = search.await.unwrap_or_default();
        if culprits.is_empty() {
            return false;
        }
        self.rules.quarantine(culprits, cluster, &self.nodes);
        true
    }

    /// Reads the pods' attachments, and returns whether they changed.
    fn read_attachments(&mut self, periodic: bool) -> bool {
        let Some(links) = &mut self.links else { return false };
        links
            .read(&mut self.socket, periodic)
            .inspect_err(|error| warn!(%error, "cannot read the routes to pods"))
            .is_ok_and(|found| self.rules.set_attachments(Some(found)))
    }

    /// Returns true once, when the rules are complete enough for the runtime to attach pods.
    async fn become_ready(&mut self, cluster: &Cluster) -> bool {
        if self.ready_for_pods {
            return false;
        }
        if self.open_links.is_none() && self.pod_network != PodNetwork::None {
            if !cluster.policies_forbidden().await {
                return false;
            }
            warn!("no permission to list NetworkPolicies: only rules installed earlier apply, if any");
        }
        self.conntrack.apply();
        self.ready_for_pods = true;
        true
    }

    async fn apply(&mut self) -> Result<(), NftError> {
        let transaction = self.rules.take_changes();
        if transaction.is_empty() {
            return Ok(());
        }
        let links = self.rules.open_links().filter(|links| Some(*links) != self.open_links.as_ref()).cloned();
        if let Some(desired) = links.clone() {
            let (kernel, before) = (self.kernel.clone(), self.open_links.clone());
            if let Err(error) =
                blocking(move || inherited::delete_flows(&kernel, before.as_ref(), &desired)).await
            {
                warn!(%error, "cannot delete the conntrack entries of reused pod addresses");
            }
        }
        let kernel = self.kernel.clone();
        let applied = tokio::task::spawn_blocking(move || kernel.lock().apply(&transaction)).await;
        applied.unwrap_or_else(|error| Err(NftError::Refused(error.to_string())))?;
        self.open_links = links.or(self.open_links.take());
        if std::mem::take(&mut self.has_untranslated_dns) && self.translates_dns {
            self.delete_untranslated_dns_flows().await;
        }
        Ok(())
    }

    /// Repairs drift in rules, routes, addresses and sysctls, and retries what failed.
    pub async fn verify(&mut self, cluster: &Cluster, metrics: &Metrics) -> Result<(), NftError> {
        if self.first_sync.is_none() {
            return Ok(());
        }
        self.revisit_problems(cluster, metrics);
        if self.read_attachments(true) || !self.ready_for_pods || !self.has_pods_table {
            cluster.recheck_policies();
        }
        let (kernel, names) = (self.kernel.clone(), self.rules.names());
        let intact =
            tokio::task::spawn_blocking(move || kernel.lock().is_intact(&names)).await.unwrap_or(false);
        if !intact {
            info!("the proxy's nftables tables may have been changed externally; replacing them");
            self.has_untranslated_dns = true;
            self.rules.invalidate();
        }
        // No Node changes when an interface gets another MTU or prefix.
        if self.plan(cluster) || self.needs_retry {
            let nodes = Pending { nodes: true, ..Pending::default() };
            self.update_network(cluster, &nodes);
        } else if let Err(error) = self.set_routes().and(self.set_addresses()) {
            self.record_failure(&error);
        }
        let started = Instant::now();
        self.apply().await?;
        // The pods table guards the loopback address, which this opens.
        if self.has_pods_table && self.pod_network != PodNetwork::None {
            sysctl::route_localnet(true);
        }
        if !intact {
            metrics.synced(started.elapsed(), true);
        }
        Ok(())
    }

    /// Reports the problems that are new.
    fn report(&mut self, metrics: &Metrics) {
        for (kind, object, Problem { reason, message }) in self.rules.problems.take_events() {
            warn!(kind = kind.name(), namespace = object.namespace, name = object.name, reason, "{message}");
            let is_local = matches!(kind, Kind::Pod | Kind::NetworkPolicy) || reason == RULES_REJECTED;
            if let Some(recorder) = self.recorder.as_ref().filter(|_| is_local || self.nodes.is_reporter()) {
                recorder.event(object, EventType::Warning, reason, message);
            }
        }
        for kind in Kind::ALL {
            metrics.set_rejected(kind.name(), self.rules.problems.count(kind));
        }
    }

    /// Repeats old events, and queues the objects whose back-off has ended.
    fn revisit_problems(&mut self, cluster: &Cluster, metrics: &Metrics) {
        if self.reported.elapsed() > EVENT_REPEAT_INTERVAL {
            self.reported = Instant::now();
            self.rules.problems.repeat();
            self.report(metrics);
        }
        let released = self.rules.problems.release_expired(Instant::now());
        for (kind, key) in self.rules.problems.due(Instant::now()).chain(&released) {
            let mut pending = Pending::default();
            match kind {
                Kind::Service => pending.services.extend([key.clone()]),
                Kind::Pod => pending.pods.extend([key.clone()]),
                Kind::NetworkPolicy => pending.policies = true,
                Kind::Node => pending.nodes = true,
            }
            cluster.requeue(pending);
        }
    }
}

/// Notifies the receivers only if the value differs.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|present| std::mem::replace(present, value) != *present);
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
