//! Reconciles the proxy's nftables tables, and reports the objects that they do not serve as written.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::EventType;
use parking_lot::Mutex;
use tracing::{info, warn};

use super::{Config, Host, blocking};
use crate::cluster::{Batch, Cluster, Pending};
use crate::metrics::Metrics;
use crate::nft::{Kernel, NftError};
use crate::pods::PodNetwork;
use crate::pods::links::Links;
use crate::policy::gate::OpenLinks;
use crate::policy::inherited;
use crate::problems::{Kind, Problem, RULES_REJECTED};
use crate::rules::Rules;
use crate::services;
use netlink::{Flow, Socket};

/// Events expire after an hour, so those that still hold are repeated.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);

#[derive(Debug)]
pub(super) struct TableReconciler {
    pub rules: Rules,
    pub kernel: Arc<Mutex<Kernel>>,
    links: Option<Links>,
    /// The links that are open in the kernel; `None` until this run has installed the policies.
    pub open_links: Option<OpenLinks>,
    /// Whether this run has taken over the pods table.
    pub has_pods_table: bool,
    /// Flows to cluster DNS may have begun while the kernel had no rule to translate them.
    has_untranslated_dns: bool,
    /// When all current problems were last reported.
    reported: Instant,
}

impl TableReconciler {
    pub(super) fn new(config: &Config, kernel: Arc<Mutex<Kernel>>) -> Self {
        let rules = match config.pod_network {
            PodNetwork::None => Rules::services_only,
            PodNetwork::Wireguard => Rules::wireguard,
            _ => Rules::new,
        };
        Self {
            rules: rules(config.cluster_ranges.clone(), &config.dns),
            kernel,
            links: None,
            open_links: None,
            has_pods_table: false,
            has_untranslated_dns: true,
            reported: Instant::now(),
        }
    }

    pub(super) fn has_services_table(&self) -> bool {
        let tables = self.kernel.lock().query("list tables");
        tables.is_ok_and(|tables| tables.split_whitespace().any(|word| word == services::TABLE))
    }

    /// Reads the pods' attachments, and returns whether they changed.
    pub(super) fn read_attachments(&mut self, host: &mut Host, periodic: bool) -> bool {
        let Some(results) = &host.config.cni_results else { return false };

        // The first call precedes the first pod of a boot, and each new pod causes another.
        if let Some(cache) = results.parent()
            && let Err(error) = crate::pods::cursor::mirror(&host.config.cni_state, cache)
        {
            warn!(%error, "cannot keep the last pod address for a reboot; check --cni-cache-dir");
        }

        self.links
            .get_or_insert_with(|| Links::new(results.clone()))
            .read(&mut host.socket, periodic)
            .inspect_err(|error| warn!(%error, "cannot read the routes to pods"))
            .is_ok_and(|found| self.rules.set_attachments(Some(found)))
    }

    pub(super) async fn apply(&mut self, host: &Host) -> Result<(), NftError> {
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
        if std::mem::take(&mut self.has_untranslated_dns) {
            // A client that keeps its UDP socket would otherwise stay with port 53, where the proxy does not listen.
            let dns = host.config.dns.clone();
            let is_stale =
                move |flow: &Flow| flow.protocol == libc::IPPROTO_UDP && dns.contains(&flow.answered_by);
            if let Err(error) = blocking(move || Socket::netfilter()?.delete_stale_flows(is_stale)).await {
                warn!(%error, "cannot delete stale conntrack entries of cluster DNS");
            }
        }
        Ok(())
    }

    /// After a rejected transaction, leaves out the objects that caused it. Returns whether it found any.
    pub(super) async fn quarantine_culprits(
        &mut self,
        host: &Host,
        cluster: &Cluster,
        batch: &mut Batch,
    ) -> bool {
        let (suspects, kernel) = (self.rules.suspects(cluster), self.kernel.clone());
        let search =
            tokio::task::spawn_blocking(move || suspects.culprits(|commands| kernel.lock().check(commands)));
        let culprits = search.await.unwrap_or_default();
        if culprits.is_empty() {
            return false;
        }
        self.rules.quarantine(culprits, cluster, &host.nodes, batch);
        true
    }

    /// Returns whether the kernel's tables are intact. If they are not, the next transaction replaces them.
    pub(super) async fn verify(&mut self) -> bool {
        let (kernel, names) = (self.kernel.clone(), self.rules.names());
        let intact =
            tokio::task::spawn_blocking(move || kernel.lock().is_intact(&names)).await.unwrap_or(false);
        if !intact {
            info!("the proxy's nftables tables may have been changed externally; replacing them");
            self.has_untranslated_dns = true;
            self.rules.invalidate();
        }
        intact
    }

    /// Reports the problems that are new.
    pub(super) fn report(&mut self, host: &Host, metrics: &Metrics) {
        for (kind, object, Problem { reason, message }) in self.rules.problems.take_events() {
            warn!(kind = kind.name(), namespace = object.namespace, name = object.name, reason, "{message}");
            let is_local = matches!(kind, Kind::Pod | Kind::NetworkPolicy) || reason == RULES_REJECTED;
            if let Some(recorder) =
                host.config.recorder.as_ref().filter(|_| is_local || host.nodes.is_reporter())
            {
                recorder.event(object, EventType::Warning, reason, message);
            }
        }
        for kind in Kind::ALL {
            metrics.set_rejected(kind.name(), self.rules.problems.count(kind));
        }
    }

    /// Repeats old events, and queues the objects whose back-off has ended.
    pub(super) fn revisit_problems(&mut self, host: &Host, cluster: &Cluster, metrics: &Metrics) {
        if self.reported.elapsed() > EVENT_REPEAT_INTERVAL {
            self.reported = Instant::now();
            self.rules.problems.repeat();
            self.report(host, metrics);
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
