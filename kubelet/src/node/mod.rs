//! The node itself: what it has, how it is, and telling the API server.

pub(crate) mod address;
pub(crate) mod cloud;
pub(crate) mod machine;
pub(crate) mod usage;

pub(crate) mod pressure;
pub(crate) mod shutdown;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use parking_lot::RwLock;

use crate::cri::message::{RuntimeFeatures, RuntimeHandler, RuntimeHandlerFeatures, StatusResponse};
use shutdown::Shutdown;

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
    /// The version that the runtime last reported. It can be upgraded under a running kubelet.
    pub(crate) runtime_version: Arc<RwLock<String>>,
    /// How runtime and network are at the moment.
    pub(crate) health: Arc<RwLock<RuntimeHealth>>,
    /// Whether it is shutting down.
    pub(crate) shutdown: Shutdown,
    /// What it is running out of.
    pub(crate) pressure: pressure::Pressure,
    /// What the runtime last said that it supports.
    pub(crate) support: Arc<RwLock<RuntimeSupport>>,
}

/// The optional features of a runtime. An older one reports none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RuntimeSupport {
    /// Its handlers in the order of their names; the default one has an empty name.
    pub(crate) handlers: Vec<RuntimeHandler>,
    /// What does not depend on the handler.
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

impl Facts {
    /// A node in good health.
    #[cfg(test)]
    pub(crate) fn well(name: &str, address: &str) -> Self {
        let health = Arc::new(RwLock::new(RuntimeHealth { runtime: None, network: None }));
        let (name, runtime) = (name.to_owned(), "fake".to_owned());
        Self { name, runtime, addresses: vec![address.to_owned()], health, ..Self::default() }
    }

    /// What a runtime handler supports; `""` is the default one. Nothing, if the runtime does not list it.
    pub(crate) fn handler(&self, name: &str) -> RuntimeHandlerFeatures {
        let support = self.support.read();
        support.handlers.iter().find(|one| one.name == name).and_then(|one| one.features).unwrap_or_default()
    }

    /// Remembers what the runtime supports; true if that has changed.
    pub(crate) fn note_support(&self, status: &StatusResponse) -> bool {
        let mut found =
            RuntimeSupport { handlers: status.runtime_handlers.clone(), features: status.features };
        found.handlers.sort_by(|one, other| one.name.cmp(&other.name));
        std::mem::replace(&mut *self.support.write(), found.clone()) != found
    }

    /// Why no pod with an address of its own can be started, if so.
    pub(crate) fn network_problem(&self) -> Option<String> {
        self.health.read().network.clone()
    }
}
