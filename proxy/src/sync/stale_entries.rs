//! Deletes the conntrack and session affinity entries that would bypass the rules of a sync.

use std::io;

use parking_lot::Mutex;
use tracing::warn;

use super::{Host, TableReconciler, blocking};
use crate::cluster::Batch;
use crate::metrics::Metrics;
use crate::nft::{Family, Kernel};
use crate::pods::host_ports::UdpHostPorts;
use crate::services::{self, FrontendDigests, Frontends, HealthPorts};
use netlink::Socket;

#[derive(Debug, Default)]
pub(super) struct FlowReconciler {
    frontends: FrontendDigests,
    host_ports: UdpHostPorts,
    health: HealthPorts,
}

impl FlowReconciler {
    pub(super) async fn sync_host_ports(&mut self, batch: &Batch, metrics: &Metrics) {
        let changed: Vec<_> =
            batch.pods.iter().flat_map(|(key, pod)| self.host_ports.update(key, pod.as_deref())).collect();
        if changed.is_empty() {
            return;
        }
        let ports = self.host_ports.clone();
        match blocking(move || ports.delete_stale_entries(&changed)).await {
            Ok(count) => metrics.forgotten.inc_by(count),
            Err(error) => warn!(%error, "cannot delete stale conntrack entries of UDP host ports"),
        }
    }

    /// Updates the health-check ports, and deletes the conntrack and affinity entries of removed endpoints.
    pub(super) async fn sync_services(
        &mut self,
        host: &Host,
        tables: &TableReconciler,
        batch: &Batch,
        metrics: &Metrics,
    ) {
        let (local_node, mut changed) = (host.nodes.local_node(), Frontends::default());
        for (key, snapshot) in &batch.services {
            let service = snapshot.service();
            let slices = snapshot.slices();
            let exposure = tables.rules.exposure(key);
            let exposed = service.map(|service| (service, &exposure));
            // Each replaces one entry of its own, so a panic leaves them consistent.
            let _ = process::contain_object(&("frontends", key), || {
                self.health.update(key, service, &slices, &local_node, &host.drain);
                self.frontends.update(key, exposed, &slices, &local_node, &mut changed);
            });
        }
        if changed.is_empty() {
            return;
        }
        let (kernel, metrics) = (tables.kernel.clone(), metrics.clone());
        if let Err(error) = blocking(move || delete_stale_entries(&kernel, &changed, &metrics)).await {
            warn!(%error, "cannot delete the conntrack and session affinity entries of removed endpoints");
        }
    }
}

fn delete_stale_entries(kernel: &Mutex<Kernel>, changed: &Frontends, metrics: &Metrics) -> io::Result<()> {
    metrics.forgotten.inc_by(Socket::netfilter()?.delete_stale_flows(|flow| changed.is_stale(flow))?);
    for family in Family::ALL.into_iter().filter(|_| changed.has_affinity()) {
        let map = format!("{} {} affinity", family.word(), services::TABLE);
        let delete = || {
            let listing = kernel.lock().query(&format!("list map {map}"))?;
            let commands = changed.affinity_deletion(&map, &listing);
            commands.map_or(Ok(()), |commands| kernel.lock().apply(&commands.into()))
        };
        // It fails if a listed entry has expired and its client has got another endpoint since. That client is then
        // no longer stale.
        delete().or_else(|_| delete()).or_else(|_| delete()).map_err(io::Error::other)?;
    }
    Ok(())
}
