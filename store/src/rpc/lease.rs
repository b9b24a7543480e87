//! Leases. Only the leader knows how long one has left, so other members ask it.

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

use super::Api;
use super::availability::requires_leader;
use super::errors::no_leader;
use super::kv::mismatch;
use crate::command::Command;
use crate::leases::{Idle, LeaseClock};
use crate::metrics::METRICS;
use crate::raft::Role;
use crate::state::Reply;

impl Api {
    pub(super) fn leads(&self) -> bool {
        self.shared.standing.borrow().role == Role::Leader
    }

    /// The way to the leader, for what only it can answer.
    pub(super) fn leader(&self) -> Result<Channel, Status> {
        let leader = self.shared.standing.borrow().leader;
        self.peers.channel(leader).filter(|_| self.forwards).ok_or_else(no_leader)
    }

    /// Asks the clock of leases, if this member leads. It may find out only on the way that it has been deposed.
    async fn ask_clock<T>(
        &self,
        ask: impl FnOnce(&LeaseClock) -> Result<T, Idle>,
    ) -> Result<Option<T>, Status> {
        if !self.leads() {
            return Ok(None);
        }
        self.shared.barrier().await?;
        Ok(ask(&self.shared.leases).ok())
    }

    async fn renew(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let Some(ttl) = self.ask_clock(|clock| clock.renew(id, Instant::now())).await? else {
            let request = stream::iter([LeaseKeepAliveRequest { id }]);
            let mut answers = LeaseClient::new(self.leader()?).lease_keep_alive(request).await?.into_inner();
            return answers.message().await?.ok_or_else(no_leader);
        };
        METRICS.leases_renewed.inc();
        let header = self.shared.header(self.shared.state.read().kv.revision());
        Ok(LeaseKeepAliveResponse { header, id, ttl: ttl.unwrap_or(0) })
    }
}

#[async_trait]
impl Lease for Api {
    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        let caller = self.caller(&request).await?;
        let mut request = request.into_inner();
        if request.id == 0 {
            request.id = rand::random_range(1..=i64::MAX);
        }
        // A lease must outlive an election.
        request.ttl = request.ttl.max((self.election_timeout * 3 / 2).as_millis().div_ceil(1_000) as i64);
        let (Reply::LeaseGrant(mut response), revision) =
            self.propose(&caller, Command::LeaseGrant(request)).await?
        else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let caller = self.caller(&request).await?;
        let (_, revision) = self.propose(&caller, Command::LeaseRevoke(request.into_inner())).await?;
        Ok(Response::new(LeaseRevokeResponse { header: self.shared.header(revision) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (api, requires_leader) = (self.clone(), requires_leader(request.metadata().as_ref()));
        let answers = request.into_inner().then(move |request| {
            let api = api.clone();
            async move { api.renew(request?.id).await }
        });
        Ok(Response::new(Box::pin(self.while_available(requires_leader, answers))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let caller = self.caller(&request).await?;
        let request = request.into_inner();
        if request.keys && self.asks_for_callers() {
            let state = self.shared.state.read();
            let keys = state.kv.lease(request.id).into_iter().flat_map(|lease| &lease.keys);
            state.auth.reads(&caller, keys)?;
        }
        let Some(remaining) = self.ask_clock(|clock| clock.remaining(request.id, Instant::now())).await?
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

    async fn lease_leases(
        &self,
        _: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.shared.barrier().await?;
        let state = self.shared.state.read();
        let leases = state.kv.leases().map(|(id, _)| LeaseStatus { id }).collect();
        Ok(Response::new(LeaseLeasesResponse { header: self.shared.header(state.kv.revision()), leases }))
    }
}
