//! Reconciles the node's addresses. Those of load balancers outlast a restart: their ranks are saved, and acted on
//! until the caches have synced.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use super::{Host, TableReconciler, VERIFY_INTERVAL, publish};
use crate::balancer::{self, Adoption, Balancers, Failover, HeldAddresses, Interfaces, Snapshot};
use crate::cluster::{Batch, Cluster};
use crate::pods::topology::{Topology, gateway};
use crate::rules::Rules;

#[derive(Debug, Default)]
pub(super) struct AddressReconciler {
    balancers: Balancers,
    /// The addresses of `balancers` that no node may hold.
    denied: BTreeSet<IpAddr>,
    failover: Failover,
    held: watch::Sender<HeldAddresses>,
    saved_ranks: Option<Snapshot>,
}

impl AddressReconciler {
    /// Continues with the load-balancer addresses and ranks of an earlier run.
    pub(super) fn adopt(&mut self, host: &mut Host, tables: &TableReconciler) {
        if !host.config.holds_addresses {
            return;
        }
        let mut snapshot = Snapshot::read(&host.config.state_directory);
        // The file may outlive the rules, without which an address that is taken over serves nothing.
        if !snapshot.ranks.is_empty() && !tables.has_services_table() {
            snapshot.ranks.clear();
        }
        match host.socket.addresses().map(|present| Adoption::plan(snapshot, &present)) {
            Ok(Some(adoption)) => _ = self.held.send_replace(self.failover.adopt(adoption)),
            Ok(None) => {}
            Err(error) => warn!(%error, "cannot read the load-balancer addresses of the earlier run"),
        }
    }

    /// Starts announcements and failover. Returns the addresses that this node takes over.
    pub(super) fn spawn(&self, host: &Host, cluster: &Cluster) -> watch::Receiver<BTreeSet<IpAddr>> {
        let guard = balancer::guard_yielding(self.held.subscribe(), cluster.clone(), self.failover.clone());
        host.drain.spawn_until_drain("load-balancer-addresses", guard);
        let taken = self.failover.taken.subscribe();
        let failover = self.failover.clone().run(self.held.subscribe(), cluster.clone());
        host.drain.spawn_until_drain("load-balancer-failover", failover);
        taken
    }

    /// Applies each failover to the kernel, and leaves the rest of the earlier run's state alone. Never returns.
    pub(super) async fn hold_adopted(&mut self, host: &mut Host) {
        let mut taken = self.failover.taken.subscribe();
        loop {
            let _ = timeout(VERIFY_INTERVAL, taken.changed()).await;
            let HeldAddresses { node, addresses } = self.held.borrow().clone();
            let Some(node) = node else { continue };
            if let Err(error) = balancer::hold(&mut host.socket, node, &self.failover.desired(&addresses)) {
                warn!(%error, "cannot apply the load-balancer addresses; retrying");
            }
        }
    }

    /// Records all inputs of the election but the Nodes, and returns whether they changed.
    pub(super) fn update(&mut self, batch: &Batch, rules: &Rules) -> bool {
        let mut is_changed = false;
        for (key, snapshot) in &batch.services {
            is_changed |= self.balancers.update(key, snapshot.service(), &snapshot.slices());
        }

        // Derived afresh, because other objects than an address's own Service can deny it.
        let denied: BTreeSet<_> =
            self.balancers.addresses().filter(|address| !rules.may_hold(*address)).collect();
        is_changed |= self.denied != denied;
        self.denied = denied;
        is_changed
    }

    /// Decides which load-balancer addresses this node holds.
    pub(super) fn elect(&mut self, host: &Host) {
        let Some(own) = host.nodes.local_node().address else { return };
        let mut desired = self.balancers.held_by(&host.config.node, &host.nodes);
        desired.retain(|address| host.config.holds_addresses && !self.denied.contains(address));
        self.held.send_replace(HeldAddresses { node: Some(own), addresses: desired });
        let mut ranks = self.balancers.ranks(&host.config.node, &host.nodes);
        ranks.retain(|address, _| host.config.holds_addresses && !self.denied.contains(address));
        publish(&self.failover.ranks, ranks);
        self.failover.end_adoption();
    }

    /// Applies the addresses of load balancers, of cluster DNS, and of the pods' gateway, which responds to probes
    /// even while the node has no pod.
    pub(super) fn apply(&mut self, host: &mut Host, topology: &Topology) -> io::Result<()> {
        let HeldAddresses { node, addresses } = self.held.borrow().clone();
        let addresses = self.failover.desired(&addresses);
        let gateways = topology.own_ranges.iter().map(gateway);
        let local: BTreeSet<_> = host.config.dns.iter().map(SocketAddr::ip).chain(gateways).collect();
        let outcome = balancer::set_loopback(&mut host.socket, &local, &addresses);
        let Some(node) = node.filter(|_| host.nodes.local_node().address.is_some()) else { return outcome };

        let interfaces = Interfaces::read(&mut host.socket)?;
        let subnets = interfaces.subnets(self.balancers.addresses());
        // A node that holds nothing must not draw addresses from others.
        let subnets =
            subnets.iter().filter(|_| host.config.holds_addresses).map(ToString::to_string).collect();
        let ranks = self.failover.ranks.borrow().clone();
        self.save_ranks(host, Snapshot { node: Some(node), ranks, subnets });

        balancer::hold_on(&mut host.socket, &interfaces, node, &addresses).and(outcome)
    }

    /// Saves the ranks and subnets if they changed, or if the last attempt failed.
    fn save_ranks(&mut self, host: &Host, snapshot: Snapshot) {
        let directory = &host.config.state_directory;
        if self.saved_ranks.as_ref() == Some(&snapshot) {
            return;
        }
        self.saved_ranks = match snapshot.write(directory) {
            Ok(()) => Some(snapshot),
            Err(error) => {
                warn!(%error, "cannot save the load-balancer ranks for a restart; check --dns-state-dir");
                // Outdated ranks could bring back the address of a deleted Service.
                balancer::remove_state(directory);
                None
            }
        };
    }
}
