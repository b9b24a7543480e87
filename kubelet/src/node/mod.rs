//! The kubelet's view of its node: capacity, cgroups, usage, pressure, shutdown and the runtime's health.

pub(crate) mod address;
pub(crate) mod cgroups;
pub(crate) mod cloud;
pub(crate) mod machine;
pub(crate) mod pressure;
pub(crate) mod sandbox_health;
pub(crate) mod shutdown;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};

use crate::cri::message::{RuntimeFeatures, RuntimeHandler, RuntimeHandlerFeatures, StatusResponse};
use crate::cri::{Runtime, config};
use crate::host::selinux;
use crate::host::watchdog::Heartbeat;
use shutdown::Shutdown;

/// The node's properties and current state. Clones share the mutable parts.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeState {
    pub(crate) name: String,
    /// The node's IP addresses, the primary one first.
    pub(crate) addresses: Vec<String>,
    pub(crate) capacity: BTreeMap<String, Quantity>,
    pub(crate) allocatable: BTreeMap<String, Quantity>,
    /// The memory capacity in bytes.
    pub(crate) memory: i64,
    /// The runtime's name, the scheme of container ids.
    pub(crate) runtime: String,
    /// The version that the runtime last reported. It can be upgraded under a running kubelet.
    pub(crate) runtime_version: Arc<RwLock<String>>,
    pub(crate) health: Arc<RwLock<RuntimeHealth>>,
    /// Triggers an update of the Node's status before the next interval.
    pub(crate) status_changed: Arc<Notify>,
    /// Marks each change of a pod or of its status, for the watches of the pods API.
    pub(crate) pods_changed: watch::Sender<()>,
    pub(crate) sandboxes: sandbox_health::SandboxHealth,
    /// Beats with each relist of the PLEG.
    pub(crate) heartbeat: Heartbeat,
    /// Whether the host has SELinux and the runtime says that it does not label containers.
    pub(crate) ignores_selinux: Arc<AtomicBool>,
    pub(crate) shutdown: Shutdown,
    pub(crate) pressure: pressure::Pressure,
    /// The features that the runtime last reported.
    pub(crate) support: Arc<RwLock<RuntimeSupport>>,
}

/// The optional features of a runtime. An older one reports none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RuntimeSupport {
    /// The runtime handlers, sorted by name; the default one has an empty name.
    pub(crate) handlers: Vec<RuntimeHandler>,
    /// The features that do not depend on the handler.
    pub(crate) features: Option<RuntimeFeatures>,
}

/// Why the runtime or its network is not ready, in upstream's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RuntimeHealth {
    /// `None` if the runtime is ready.
    pub(crate) runtime: Option<String>,
    /// `None` if the network is ready.
    pub(crate) network: Option<String>,
}

impl Default for RuntimeHealth {
    fn default() -> Self {
        let unknown =
            |what: &str| Some(format!("container runtime {what}status check may not have completed yet"));
        Self { runtime: unknown(""), network: unknown("network ") }
    }
}

impl NodeState {
    /// A node in good health.
    #[cfg(test)]
    pub(crate) fn healthy(name: &str, address: &str) -> Self {
        let health = Arc::new(RwLock::new(RuntimeHealth { runtime: None, network: None }));
        let (name, runtime) = (name.to_owned(), "fake".to_owned());
        Self { name, runtime, addresses: vec![address.to_owned()], health, ..Self::default() }
    }

    /// The features of a runtime handler; `""` is the default one. All are off if the runtime does not list it.
    pub(crate) fn handler(&self, name: &str) -> RuntimeHandlerFeatures {
        let support = self.support.read();
        support.handlers.iter().find(|one| one.name == name).and_then(|one| one.features).unwrap_or_default()
    }

    /// Stores the runtime's features; true if they have changed.
    pub(crate) fn update_features(&self, status: &StatusResponse) -> bool {
        let mut found =
            RuntimeSupport { handlers: status.runtime_handlers.clone(), features: status.features };
        found.handlers.sort_by(|one, other| one.name.cmp(&other.name));
        std::mem::replace(&mut *self.support.write(), found.clone()) != found
    }

    /// Asks the runtime whether it labels containers, on a host with SELinux. Without a response nothing changes.
    pub(crate) async fn update_selinux(&self, runtime: &dyn Runtime) {
        if selinux::is_enabled()
            && let Ok(ignores) = config::ignores_selinux(runtime).await
        {
            self.ignores_selinux.store(ignores, Ordering::Relaxed);
        }
    }

    /// Why the pod network is not ready, if it is not.
    pub(crate) fn network_problem(&self) -> Option<String> {
        self.health.read().network.clone()
    }
}
