//! The Lease service. Only the leader knows the remaining TTLs, so other members forward to it.

use std::pin::Pin;
use std::time::Instant;

use futures_util::{Stream, StreamExt, stream};
use proto::etcd::lease_client::LeaseClient;
use proto::etcd::lease_server::Lease;
use proto::etcd::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::availability::requires_leader;
use super::errors::no_leader;
use super::kv::mismatch;
use super::{Api, RpcResult};
use crate::command::Command;
use crate::leases::{LeaseClock, NotLeader};
use crate::metrics::METRICS;
use crate::raft::Role;
use crate::state::Reply;

impl Api {
    pub(super) fn leads(&self) -> bool {
        self.shared.raft_status.borrow().role == Role::Leader
    }

    /// Returns a channel to the leader, for forwarding.
    pub(super) fn leader(&self) -> Result<Channel, Status> {
        let leader = self.shared.raft_status.borrow().leader;
        self.peers.channel(leader).filter(|_| self.forwards).ok_or_else(no_leader)
    }

    /// Queries the lease clock; `None` unless a ReadIndex round confirms that this member leads.
    async fn query_lease_clock<T>(
        &self,
        query: impl FnOnce(&LeaseClock) -> Result<T, NotLeader>,
    ) -> Result<Option<T>, Status> {
        if !self.leads() {
            return Ok(None);
        }
        self.shared.linearizable_read().await?;
        Ok(query(&self.shared.leases).ok())
    }

    async fn renew(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let Some(ttl) = self.query_lease_clock(|clock| clock.renew(id, Instant::now())).await? else {
            let request = stream::iter([LeaseKeepAliveRequest { id }]);
            let mut responses =
                LeaseClient::new(self.leader()?).lease_keep_alive(request).await?.into_inner();
            return responses.message().await?.ok_or_else(no_leader);
        };
        METRICS.leases_renewed.inc();
        let header = self.current_header();
        Ok(LeaseKeepAliveResponse { header, id, ttl: ttl.unwrap_or(0) })
    }
}

#[async_trait]
impl Lease for Api {
    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> RpcResult<LeaseGrantResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let mut request = request.into_inner();
        if request.id == 0 {
            request.id = rand::random_range(1..=i64::MAX);
        }
        // A lease must outlive an election.
        request.ttl = request.ttl.max((self.election_timeout * 3 / 2).as_millis().div_ceil(1_000) as i64);
        let (Reply::LeaseGrant(mut response), revision) =
            self.propose(&auth_info, Command::LeaseGrant(request)).await?
        else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn lease_revoke(&self, request: Request<LeaseRevokeRequest>) -> RpcResult<LeaseRevokeResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let (_, revision) = self.propose(&auth_info, Command::LeaseRevoke(request.into_inner())).await?;
        Ok(Response::new(LeaseRevokeResponse { header: self.shared.header(revision) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> RpcResult<Self::LeaseKeepAliveStream> {
        let (api, requires_leader) = (self.clone(), requires_leader(request.metadata().as_ref()));
        let responses = request.into_inner().then(move |request| {
            let api = api.clone();
            async move { api.renew(request?.id).await }
        });
        Ok(Response::new(Box::pin(self.while_available(requires_leader, responses))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> RpcResult<LeaseTimeToLiveResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let request = request.into_inner();
        if request.keys && self.requires_auth() {
            let state = self.shared.state.read();
            let keys = state.kv.lease(request.id).into_iter().flat_map(|lease| &lease.keys);
            state.auth.reads(&auth_info, keys)?;
        }
        let Some(remaining) =
            self.query_lease_clock(|clock| clock.remaining(request.id, Instant::now())).await?
        else {
            return LeaseClient::new(self.leader()?).lease_time_to_live(request).await;
        };
        let state = self.shared.state.read();
        let header = self.shared.header(state.kv.revision());
        let (Some(lease), Some(ttl)) = (state.kv.lease(request.id), remaining) else {
            return Ok(Response::new(LeaseTimeToLiveResponse {
                header,
                id: request.id,
                ttl: -1,
                ..Default::default()
            }));
        };
        let keys = if request.keys { lease.keys.iter().cloned().collect() } else { Vec::new() };
        Ok(Response::new(LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl,
            granted_ttl: lease.ttl,
            keys,
        }))
    }

    async fn lease_leases(&self, _: Request<LeaseLeasesRequest>) -> RpcResult<LeaseLeasesResponse> {
        self.shared.linearizable_read().await?;
        let state = self.shared.state.read();
        let leases = state.kv.leases().map(|(id, _)| LeaseStatus { id }).collect();
        Ok(Response::new(LeaseLeasesResponse { header: self.shared.header(state.kv.revision()), leases }))
    }
}
