//! The etcd v3 gRPC API over a member, and the members' own conversation.

mod auth;
mod availability;
mod caller;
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
mod raw;
mod watch;

use std::sync::Arc;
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

use crate::auth::Signed;
use crate::engine::Engine;
use crate::shared::Shared;
use calls::Counted;

pub(crate) use health::health_routes;
pub(crate) use maintenance::ETCD_VERSION;
pub(crate) use peers::{PeerService, Peers, channel};
#[cfg(test)]
pub(crate) use peers::{seal, store_checkpoint};

/// What may surround the largest command that is accepted.
const OVERHEAD: usize = 512 << 10;

/// What every service needs.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) engine: Arc<dyn Engine>,
    /// How long members wait for a leader before they elect another.
    pub(crate) election_timeout: Duration,
    /// Bytes of the largest command.
    pub(crate) max_request: usize,
    /// Operations in a transaction.
    pub(crate) max_operations: usize,
    /// Whether a client's certificate says who it is.
    pub(crate) client_cert_auth: bool,
    /// Makes tokens that no member must remember.
    pub(crate) signed_tokens: Option<Arc<Signed>>,
    /// How hard it is to try passwords.
    pub(crate) bcrypt_cost: u32,
    /// Whether a change of members must leave enough of them that have been started.
    pub(crate) strict_reconfig_check: bool,
    /// How often idle watchers hear that nothing has happened, if they ask for it.
    pub(crate) progress_interval: Duration,
    /// Whether the time of each call is measured.
    pub(crate) times_calls: bool,
    /// Begins when the member goes down.
    pub(crate) drain: Drain,
    /// Whether a request that only the leader can answer may be passed on to it.
    pub(crate) forwards: bool,
}

/// What clients may call.
pub(crate) fn client_routes(api: &Api) -> Router {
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

/// What other members may call. Nothing is passed on from here, so a request cannot go round in circles.
pub(crate) fn peer_routes(api: &Api) -> Router {
    let own = Api { forwards: false, ..api.clone() };
    Routes::new(PeerService::new(own.shared.clone(), own.engine.clone()))
        .add_service(LeaseServer::new(own.clone()))
        .add_service(ClusterServer::new(own.clone()))
        .into_axum_router()
        .route_service("/etcdserverpb.Maintenance/HashKV", MaintenanceServer::new(own))
}
