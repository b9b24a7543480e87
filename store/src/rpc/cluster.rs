//! The Cluster service: lists and changes the members.

use proto::etcd::cluster_client::ClusterClient;
use proto::etcd::cluster_server::Cluster;
use proto::etcd::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse,
};
use tokio::sync::MutexGuard;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, async_trait};

use super::errors::{invalid, precondition};
use super::{Api, RpcResult, quorum};
use crate::config::Url;
use crate::input::{Input, RequestError};
use crate::raft::MemberChange;

/// Where a membership change is made: here under the lock, or at the leader.
enum ChangeRoute<'a> {
    Here(MutexGuard<'a, ()>),
    At(ClusterClient<Channel>),
}

impl Api {
    fn members(&self) -> Vec<Member> {
        self.shared.state.read().members.values().cloned().collect()
    }

    fn member(&self, id: u64) -> Result<Member, Status> {
        let member = self.shared.state.read().members.get(&id).cloned();
        member.ok_or_else(|| Status::not_found("etcdserver: member not found"))
    }

    /// Waits for the membership lock, as the leader checks and makes changes one at a time. Returns a client for the
    /// leader if that is another member by then. Fails without a leader: no other knows which members are active, or
    /// how far a learner is.
    async fn route_change(&self) -> Result<ChangeRoute<'_>, Status> {
        let guard = self.shared.membership.lock().await;
        Ok(if self.leads() {
            ChangeRoute::Here(guard)
        } else {
            ChangeRoute::At(ClusterClient::new(self.leader()?))
        })
    }

    async fn change(&self, change: MemberChange, member: Member) -> Result<Vec<Member>, Status> {
        self.shared.change_members(change, member).await?;
        Ok(self.members())
    }

    async fn check_quorum(&self, change: MemberChange) -> Result<(), Status> {
        if !self.strict_reconfig_check {
            return Ok(());
        }
        let (reply, alive) = tokio::sync::oneshot::channel();
        self.shared.send_input(Input::ActiveMembers(reply))?;
        let alive = alive.await.map_err(|_| RequestError::Stopped)?;
        quorum::check(change, &self.members(), &alive)
    }

    /// Checks that peer URLs are well-formed, and belong to no other member than `id`.
    fn check_urls(&self, urls: &[String], id: u64) -> Result<(), Status> {
        if urls.is_empty() || urls.iter().any(|url| url.parse::<Url>().is_err()) {
            return Err(invalid("given member URLs are invalid"));
        }
        let taken =
            |member: &Member| member.id != id && member.peer_ur_ls.iter().any(|url| urls.contains(url));
        if self.members().iter().any(taken) {
            return Err(precondition("Peer URLs already exists"));
        }
        Ok(())
    }
}

#[async_trait]
impl Cluster for Api {
    async fn member_add(&self, request: Request<MemberAddRequest>) -> RpcResult<MemberAddResponse> {
        self.check_admin(&request).await?;
        let request = request.into_inner();
        let _guard = match self.route_change().await? {
            ChangeRoute::Here(guard) => guard,
            ChangeRoute::At(mut leader) => return leader.member_add(request).await,
        };
        self.check_urls(&request.peer_ur_ls, 0)?;
        let id = rand::random_range(1..=u64::MAX);
        let member = Member {
            id,
            peer_ur_ls: request.peer_ur_ls,
            is_learner: request.is_learner,
            ..Default::default()
        };
        let change = if request.is_learner { MemberChange::AddLearner(id) } else { MemberChange::Add(id) };
        self.check_quorum(change).await?;
        let members = self.change(change, member.clone()).await?;
        Ok(Response::new(MemberAddResponse { header: self.current_header(), member: Some(member), members }))
    }

    async fn member_remove(&self, request: Request<MemberRemoveRequest>) -> RpcResult<MemberRemoveResponse> {
        self.check_admin(&request).await?;
        let request = request.into_inner();
        let _guard = match self.route_change().await? {
            ChangeRoute::Here(guard) => guard,
            ChangeRoute::At(mut leader) => return leader.member_remove(request).await,
        };
        let member = self.member(request.id)?;
        if !member.is_learner {
            self.check_quorum(MemberChange::Remove(member.id)).await?;
        }
        let members = self.change(MemberChange::Remove(member.id), member).await?;
        Ok(Response::new(MemberRemoveResponse { header: self.current_header(), members }))
    }

    async fn member_update(&self, request: Request<MemberUpdateRequest>) -> RpcResult<MemberUpdateResponse> {
        self.check_admin(&request).await?;
        let request = request.into_inner();
        let _guard = match self.route_change().await? {
            ChangeRoute::Here(guard) => guard,
            ChangeRoute::At(mut leader) => return leader.member_update(request).await,
        };
        let mut member = self.member(request.id)?;
        self.check_urls(&request.peer_ur_ls, request.id)?;
        member.peer_ur_ls = request.peer_ur_ls;
        // The same member with the same vote: only its record changes.
        let change = if member.is_learner {
            MemberChange::AddLearner(member.id)
        } else {
            MemberChange::Add(member.id)
        };
        let members = self.change(change, member).await?;
        Ok(Response::new(MemberUpdateResponse { header: self.current_header(), members }))
    }

    async fn member_list(&self, request: Request<MemberListRequest>) -> RpcResult<MemberListResponse> {
        if request.into_inner().linearizable {
            self.shared.linearizable_read().await?;
        }
        Ok(Response::new(MemberListResponse { header: self.current_header(), members: self.members() }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> RpcResult<MemberPromoteResponse> {
        self.check_admin(&request).await?;
        let request = request.into_inner();
        let _guard = match self.route_change().await? {
            ChangeRoute::Here(guard) => guard,
            ChangeRoute::At(mut leader) => return leader.member_promote(request).await,
        };
        let member = self.member(request.id)?;
        if !member.is_learner {
            return Err(precondition("can only promote a learner member"));
        }
        self.check_quorum(MemberChange::Promote(member.id)).await?;
        let members = self.change(MemberChange::Promote(member.id), member).await?;
        Ok(Response::new(MemberPromoteResponse { header: self.current_header(), members }))
    }
}
