//! The sync loop: takes the pending changes, renders rules and routes, and applies them. Changes that arrive meanwhile
//! are batched into the next sync. The counterpart of kube-proxy's SyncLoop and `BoundedFrequencyRunner`, without a
//! minimum sync period. This file decides the order in which the reconcilers act.

mod addresses;
mod config;
mod routes;
mod stale_entries;
mod tables;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use process::Drain;
use process::health::Check;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::{debug, warn};

use self::addresses::AddressReconciler;
use self::routes::RouteReconciler;
use self::stale_entries::FlowReconciler;
use self::tables::TableReconciler;
use crate::cluster::{Batch, Cluster, NOT_SYNCED};
use crate::metrics::Metrics;
use crate::nft::{Kernel, NftError};
use crate::pods::{Nodes, PodNetwork, attachments, cni, fallback, wireguard};
use crate::problems::Kind;
use crate::services::Draw;
use crate::{firewall, sysctl};
use netlink::Socket;

pub use self::config::Config;

/// The interval of the check for drift in the kernel's state.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed sync is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the pods table waits for the pod list, which another API server may never permit.
const POD_LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The node's network: one reconciler for each part of it.
#[derive(Debug)]
pub struct NodeNetwork {
    host: Host,
    tables: TableReconciler,
    routes: RouteReconciler,
    addresses: AddressReconciler,
    flows: FlowReconciler,
    /// The input of the firewall's reconciler, which is a task of its own.
    accepted: watch::Sender<firewall::Accepted>,
    /// When the first sync started. Until then the kernel keeps the previous run's state.
    first_sync: Option<Instant>,
    /// The runtime may have its CNI configuration: new pods would not escape a policy.
    ready_for_pods: bool,
    /// Routes or addresses could not be applied, and must be retried.
    needs_retry: bool,
}

/// What the reconcilers share.
#[derive(Debug)]
struct Host {
    config: Config,
    nodes: Nodes,
    socket: Socket,
    drain: Drain,
}

impl NodeNetwork {
    /// Opens the kernel's interfaces in the current network namespace.
    pub fn new(config: Config, drain: &Drain) -> Result<Self, NftError> {
        let socket =
            Socket::route().map_err(|error| NftError::Missing(format!("no route socket: {error}")))?;
        config.cni_check.pass();
        Ok(Self {
            tables: TableReconciler::new(&config, Arc::new(Kernel::open()?.into())),
            host: Host { nodes: Nodes::of(&[], &config.node), config, socket, drain: drain.clone() },
            routes: RouteReconciler::default(),
            addresses: AddressReconciler::default(),
            flows: FlowReconciler::default(),
            accepted: watch::Sender::default(),
            first_sync: None,
            ready_for_pods: false,
            needs_retry: false,
        })
    }

    /// Syncs until the drain. Rules, routes and addresses stay afterwards, so traffic keeps flowing.
    pub(crate) async fn run(mut self, cluster: Cluster, metrics: Metrics, health: Check) {
        let drain = self.host.drain.clone();
        health.fail(NOT_SYNCED);
        self.addresses.adopt(&mut self.host, &self.tables);
        let mut taken = self.addresses.spawn(&self.host, &cluster);
        tokio::select! {
            () = drain.draining() => return,
            () = cluster.synced() => {}
            () = self.addresses.hold_adopted(&mut self.host) => {}
        }
        if let Some(results) = self.host.config.cni_results.clone() {
            let cluster = cluster.clone();
            drain.spawn_until_drain("cni-cache", async move {
                if let Err(error) = attachments::watch(results, || cluster.recheck_policies()).await {
                    warn!(%error, every = ?VERIFY_INTERVAL, "cannot watch the CNI cache; polling it instead");
                }
            });
        }
        let mut verify = interval(VERIFY_INTERVAL);
        verify.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut paths, mut has_host_tasks) = (self.routes.paths.subscribe(), false);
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
        if self.host.config.pod_network == PodNetwork::Auto {
            let probe = fallback::run(self.routes.probes.subscribe(), self.routes.paths.clone());
            self.host.drain.spawn_until_drain("direct-routes", probe);
        }
        let firewall = firewall::run(self.accepted.subscribe(), self.host.config.firewall.clone());
        self.host.drain.spawn_until_drain("firewall", firewall);
    }

    /// Marks the kernel's rules as unknown after an error, so that the next sync replaces them.
    pub fn invalidate(&mut self) {
        self.tables.rules.invalidate();
    }

    /// Applies the pending changes to the kernel.
    pub async fn sync(&mut self, cluster: &Cluster, metrics: &Metrics) -> Result<(), NftError> {
        let started = Instant::now();
        let is_first = self.first_sync.is_none();
        if is_first {
            self.tables.rules.reserve(self.host.config.reserved.clone());
            let draw = Draw::supported(&mut self.tables.kernel.lock());
            self.tables.rules.configure(draw);
            self.routes.adopt(&mut self.host);
        }

        // Checked first: if the pod list arrived after the changes were taken, the table would lack its host ports.
        let first_sync = *self.first_sync.get_or_insert(started);
        self.tables.has_pods_table |= cluster.pods_known() || first_sync.elapsed() > POD_LIST_TIMEOUT;
        let mut pending = cluster.take_pending();
        if pending.policies || is_first {
            self.tables.read_attachments(&mut self.host, false);
        }
        metrics.queued();
        if pending.nodes {
            let Config { node, cluster_ranges, pod_network, .. } = &self.host.config;
            let is_routed = *pod_network != PodNetwork::None;
            let objects = cluster.nodes.list();
            let (nodes, mut problems) = Nodes::checked(&objects, node, cluster_ranges, is_routed);
            wireguard::report_unproved(&objects, &cluster.wireguard_peers(), &mut problems);
            self.host.nodes = nodes;
            self.routes.service_ranges = cluster.service_ranges();
            self.tables.rules.problems.replace(Kind::Node, problems);
            self.routes.plan(&mut self.host, cluster, &mut self.tables.rules);
        }

        let mut batch = Batch::default();
        let is_full_sync = self.tables.rules.render(cluster, &pending, &self.host.nodes, &mut batch);
        if pending.nodes || pending.services.contains(&crate::cluster::api_service()) {
            publish(&self.accepted, self.tables.rules.accepted());
        }
        if self.tables.has_pods_table {
            self.tables.rules.enable_pods_table();
        }

        let mut applied = self.tables.apply(&self.host).await;
        if applied.is_err() && self.tables.quarantine_culprits(&self.host, cluster, &mut batch).await {
            metrics.failures.inc();
            applied = self.tables.apply(&self.host).await;
        }
        self.tables.report(&self.host, metrics);
        pending.nodes |= applied.is_ok() && self.become_ready(cluster).await;

        // Routes and addresses do not depend on nftables.
        let needs_election = self.addresses.update(&batch, &self.tables.rules);
        if needs_election || pending.nodes {
            self.update_network(pending.nodes);
        }
        if let Err(error) = applied {
            // The stale flows of every rendered object have yet to be deleted.
            pending.services.extend(batch.services.into_keys());
            pending.pods.extend(batch.pods.into_keys());
            cluster.requeue(pending);
            return Err(error);
        }

        self.tables.rules.problems.forget_released();
        metrics.synced(started.elapsed(), is_full_sync);
        metrics.service_changes.inc_by(pending.service_changes);
        metrics.endpoint_changes.inc_by(pending.endpoint_changes);
        for triggered in &pending.causes {
            let since = Timestamp::now().duration_since(*triggered);
            metrics.programming.observe(since.as_secs_f64().max(0.0));
        }
        let waited = pending.since.map(|since| since.elapsed());
        debug!(services = batch.services.len(), took = ?started.elapsed(), since_change = ?waited, "synced the nftables rules");

        self.flows.sync_services(&self.host, &self.tables, &batch, metrics).await;
        self.flows.sync_host_ports(&batch, metrics).await;
        Ok(())
    }

    /// Repairs drift in rules, routes, addresses and sysctls, and retries what failed.
    pub async fn verify(&mut self, cluster: &Cluster, metrics: &Metrics) -> Result<(), NftError> {
        if self.first_sync.is_none() {
            return Ok(());
        }
        self.tables.revisit_problems(&self.host, cluster, metrics);
        let has_changed_links = self.tables.read_attachments(&mut self.host, true);
        if has_changed_links || !self.ready_for_pods || !self.tables.has_pods_table {
            cluster.recheck_policies();
        }
        let intact = self.tables.verify().await;
        // No Node changes when an interface gets another MTU or prefix.
        if self.routes.plan(&mut self.host, cluster, &mut self.tables.rules) || self.needs_retry {
            self.update_network(true);
        } else if let Err(error) =
            self.routes.apply(&mut self.host).and(self.addresses.apply(&mut self.host, &self.routes.topology))
        {
            self.record_failure(&error);
        }
        let started = Instant::now();
        self.tables.apply(&self.host).await?;
        // The pods table guards the loopback address, which this opens.
        if self.tables.has_pods_table && self.host.config.pod_network != PodNetwork::None {
            sysctl::route_localnet(true);
        }
        if !intact {
            metrics.synced(started.elapsed(), true);
        }
        Ok(())
    }

    /// Returns true once, when the rules are complete enough for the runtime to attach pods.
    async fn become_ready(&mut self, cluster: &Cluster) -> bool {
        if self.ready_for_pods {
            return false;
        }
        if self.tables.open_links.is_none() && self.host.config.pod_network != PodNetwork::None {
            if !cluster.policies_forbidden().await {
                return false;
            }
            warn!("no permission to list NetworkPolicies: only rules installed earlier apply, if any");
        }
        self.host.config.conntrack.apply();
        self.ready_for_pods = true;
        true
    }

    /// Elects and applies the addresses. If `nodes` changed, it also applies routes and the CNI configuration.
    fn update_network(&mut self, nodes: bool) {
        match self.set_network(nodes) {
            Err(error) => self.record_failure(&error),
            // A failure of the routes is cleared only by an attempt that includes them.
            Ok(()) if self.needs_retry && !nodes => {}
            Ok(()) => {
                self.needs_retry = false;
                self.host.config.routes_check.pass();
            }
        }
    }

    /// Applies each part in turn; one that fails does not stop the others.
    fn set_network(&mut self, nodes: bool) -> io::Result<()> {
        let config = &self.host.config;
        let mut outcome = Ok(());
        if nodes && self.ready_for_pods && !self.routes.topology.own_ranges.is_empty() {
            let link = cni::PodLink { mtu: self.routes.topology.pod_mtu, is_shaped: config.shapes_traffic };
            outcome =
                cni::publish(&config.cni_directory, self.host.nodes.own_ranges(), &config.cni_state, link);
        }
        self.addresses.elect(&self.host);
        if nodes {
            outcome = outcome.and(self.routes.apply(&mut self.host));
        }
        self.addresses.apply(&mut self.host, &self.routes.topology).and(outcome)
    }

    fn record_failure(&mut self, error: &io::Error) {
        let error = process::error_chain(error);
        warn!(%error, "cannot apply all routes, tunnels, addresses and the CNI configuration; retrying");
        self.needs_retry = true;
        // With `--pod-network=direct`, routers carry the traffic that has no direct route.
        if self.host.config.pod_network == PodNetwork::Direct {
            self.host.config.routes_check.pass();
        } else {
            self.host.config.routes_check.fail(error);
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
