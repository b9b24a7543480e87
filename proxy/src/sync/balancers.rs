//! Carries load-balancer addresses across a restart: saves the ranks, and acts on them until the caches have synced.

use tokio::time::timeout;
use tracing::warn;

use super::{NodeNetwork, VERIFY_INTERVAL};
use crate::balancer::{self, Adoption, HeldAddresses, Snapshot};
use crate::services;

impl NodeNetwork {
    /// Continues with the load-balancer addresses and ranks of an earlier run.
    pub(super) fn adopt_balancers(&mut self) {
        if !self.holds_addresses {
            return;
        }
        let mut snapshot = self.state_directory.as_deref().map(Snapshot::read).unwrap_or_default();
        // The file may outlive the rules, without which an address that is taken over serves nothing.
        if !snapshot.ranks.is_empty() && !self.has_services_table() {
            snapshot.ranks.clear();
        }
        match self.socket.addresses().map(|present| Adoption::plan(snapshot, &present)) {
            Ok(Some(adoption)) => _ = self.held.send_replace(self.failover.adopt(adoption)),
            Ok(None) => {}
            Err(error) => warn!(%error, "cannot read the load-balancer addresses of the earlier run"),
        }
    }

    /// Applies each failover to the kernel, and leaves the rest of the earlier run's state alone. Never returns.
    pub(super) async fn hold_adopted(&mut self) {
        let mut taken = self.failover.taken.subscribe();
        loop {
            let _ = timeout(VERIFY_INTERVAL, taken.changed()).await;
            let HeldAddresses { node, addresses } = self.held.borrow().clone();
            let Some(node) = node else { continue };
            if let Err(error) = balancer::hold(&mut self.socket, node, &self.failover.desired(&addresses)) {
                warn!(%error, "cannot apply the load-balancer addresses; retrying");
            }
        }
    }

    /// Saves the ranks if they changed, or if the last attempt failed.
    pub(super) fn save_ranks(&mut self, snapshot: Snapshot) {
        let Some(directory) = &self.state_directory else { return };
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

    fn has_services_table(&self) -> bool {
        let tables = self.kernel.lock().query("list tables");
        tables.is_ok_and(|tables| tables.split_whitespace().any(|word| word == services::TABLE))
    }
}
