//! What every part of the server can reach: settings, store, caches, admission, authorization.
//!
//! Plugins and hooks read other objects so:
//!
//! ```text
//! let cache = state.caches.of("", "namespaces").await?;            // synced, may lag a moment
//! let namespace = cache.get("", "kube-system");                    // Option<Arc<Object>>
//! let typed = namespace.and_then(|o| o.typed::<Namespace>());      // parsed once, shared
//! state.store.get(&resource, "ns", "name").await?;                 // the newest state, from the store itself
//! ```

use std::net::IpAddr;
use std::sync::Arc;

use process::{Drain, Health, Reloading};
use rustls::ClientConfig;

use crate::admission::Chain;
use crate::audit::Audit;
use crate::auth::{Authenticator, Authorizer};
use crate::flow::Flows;
use crate::handle::PerUser;
use crate::rest::Documents;
use crate::served::Served;
use crate::settings::Settings;
use crate::storage::{Caches, Store};

/// The server's parts. One exists for each process.
pub(crate) struct State {
    pub(crate) settings: Settings,
    /// The address that members of the cluster reach this server at.
    pub(crate) address: IpAddr,
    /// Typed access to the store: reads the newest state, writes guarded by revision.
    pub(crate) store: Store,
    /// A watch cache for each resource.
    pub(crate) caches: Arc<Caches>,
    /// The kinds that are served.
    pub(crate) served: Served,
    /// What kubelets said lately of the usage of nodes and pods.
    pub(crate) resource_metrics: Arc<crate::resource_metrics::Collector>,
    pub(crate) documents: Documents,
    pub(crate) admission: Chain,
    pub(crate) authenticator: Authenticator,
    pub(crate) authorizer: Authorizer,
    /// `None` if nothing is to be recorded.
    pub(crate) audit: Option<Arc<Audit>>,
    pub(crate) flows: Flows,
    pub(crate) watches: Arc<PerUser>,
    /// Whether it has left the endpoints of the service `kubernetes`; held while they are written.
    pub(crate) is_withdrawn: tokio::sync::Mutex<bool>,
    pub(crate) health: Health,
    /// Begins when open connections are to end.
    pub(crate) drain: Drain,
    /// How to speak to kubelets.
    pub(crate) kubelet_tls: Reloading<Arc<ClientConfig>>,
    /// How to speak to pods and services, whose certificates nobody can check.
    pub(crate) any_tls: Arc<ClientConfig>,
}

impl State {
    /// Host and port of this server.
    pub(crate) fn own_address(&self) -> String {
        std::net::SocketAddr::new(self.address, self.settings.serving.secure_port).to_string()
    }
}
