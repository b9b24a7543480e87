//! The etcd v3 gRPC API, as etcd's `v3rpc` package, and the peer protocol.

mod auth;
mod authn;
mod availability;
mod calls;
mod check;
mod cluster;
mod errors;
mod gauges;
mod hashes;
mod health;
mod kv;
mod lease;
mod maintenance;
mod peers;
mod quorum;
mod quota;
mod raw;
mod watch;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use process::Drain;
use proto::etcd::auth_server::AuthServer;
use proto::etcd::cluster_server::ClusterServer;
use proto::etcd::kv_server::KvServer;
use proto::etcd::lease_server::LeaseServer;
use proto::etcd::maintenance_server::MaintenanceServer;
use proto::etcd::watch_server::WatchServer;
use tonic::service::Routes;

use crate::auth::JwtProvider;
use crate::engine::Engine;
use crate::shared::Shared;
use calls::Counted;

pub(crate) use health::health_routes;
pub(crate) use maintenance::ETCD_VERSION;
pub(crate) use peers::{PeerService, Peers, channel};
#[cfg(test)]
pub(crate) use peers::{seal, store_checkpoint};

/// Bytes that a gRPC message may have beyond the largest command.
const OVERHEAD: usize = 512 << 10;

type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;

/// The state that all gRPC services share.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) engine: Arc<dyn Engine>,
    /// The raft election timeout.
    pub(crate) election_timeout: Duration,
    /// Bytes of the largest command.
    pub(crate) max_request: usize,
    /// The most operations in a transaction.
    pub(crate) max_operations: usize,
    /// Whether a client certificate's common name is its user.
    pub(crate) client_cert_auth: bool,
    /// Issues and verifies JWTs, if `--auth-token=jwt`.
    pub(crate) signed_tokens: Option<Arc<JwtProvider>>,
    /// The bcrypt cost of new password hashes.
    pub(crate) bcrypt_cost: u32,
    /// Whether a change of members must leave enough of them that have been started.
    pub(crate) strict_reconfig_check: bool,
    /// The interval of progress notifications.
    pub(crate) progress_interval: Duration,
    /// Whether the time of each call is measured.
    pub(crate) times_calls: bool,
    /// Begins when the member shuts down.
    pub(crate) drain: Drain,
    /// Whether requests for the leader may be forwarded to it; false on the peer URLs.
    pub(crate) forwards: bool,
    /// Whether this process founded the store, without a snapshot.
    pub(crate) began_empty: bool,
    /// Held by the one write that deals with an exceeded quota.
    pub(crate) reclaiming: Arc<tokio::sync::Mutex<()>>,
}

impl Api {
    fn current_header(&self) -> Option<proto::etcd::ResponseHeader> {
        self.shared.header(self.shared.state.read().kv.revision())
    }
}

/// The routes of the client URLs.
pub(crate) fn client_routes(api: &Api) -> Router {
    LazyLock::force(&maintenance::STARTED);
    let kv = KvServer::new(api.clone()).max_decoding_message_size(api.max_request + OVERHEAD);
    Routes::new(Counted::new(kv, api))
        .add_service(Counted::new(WatchServer::new(api.clone()), api))
        .add_service(Counted::new(LeaseServer::new(api.clone()), api))
        .add_service(Counted::new(ClusterServer::new(api.clone()), api))
        .add_service(Counted::new(MaintenanceServer::new(api.clone()), api))
        .add_service(Counted::new(AuthServer::new(api.clone()), api))
        .add_service(health::service(api))
        .into_axum_router()
}

/// The routes of the peer URLs. Nothing is forwarded from here, so a request cannot loop.
pub(crate) fn peer_routes(api: &Api) -> Router {
    let own = Api { forwards: false, ..api.clone() };
    Routes::new(PeerService::new(own.shared.clone(), own.engine.clone(), own.peers.clone()))
        .add_service(LeaseServer::new(own.clone()))
        .add_service(ClusterServer::new(own.clone()))
        .into_axum_router()
        .route_service("/etcdserverpb.Maintenance/HashKV", MaintenanceServer::new(own))
}
