//! The node itself: what it has, how it is, and telling the API server.

pub(crate) mod machine;

mod conditions;
mod lease;
pub(crate) mod pressure;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use parking_lot::RwLock;

use crate::shutdown::Shutdown;

pub(crate) use lease::keep_lease;
pub(crate) use report::{Reporter, watch_runtime};

/// What workers must know of their node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    /// Its name.
    pub(crate) name: String,
    /// Its addresses, the preferred one first.
    pub(crate) addresses: Vec<String>,
    /// What it has.
    pub(crate) capacity: BTreeMap<String, Quantity>,
    /// What it has for pods.
    pub(crate) allocatable: BTreeMap<String, Quantity>,
    /// Its memory in bytes.
    pub(crate) memory: i64,
    /// The runtime's name, the scheme of container ids.
    pub(crate) runtime: String,
    /// The runtime's version.
    pub(crate) runtime_version: String,
    /// How runtime and network are at the moment.
    pub(crate) health: Arc<RwLock<RuntimeHealth>>,
    /// Whether it is shutting down.
    pub(crate) shutdown: Shutdown,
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

impl Facts {
    /// A node in good health.
    #[cfg(test)]
    pub(crate) fn well(name: &str, address: &str) -> Self {
        let health = Arc::new(RwLock::new(RuntimeHealth { runtime: None, network: None }));
        let (name, runtime) = (name.to_owned(), "fake".to_owned());
        Self { name, runtime, addresses: vec![address.to_owned()], health, ..Self::default() }
    }

    /// Why no pod with an address of its own can be started, if so.
    pub(crate) fn network_problem(&self) -> Option<String> {
        self.health.read().network.clone()
    }
}
