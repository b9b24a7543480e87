//! The Maintenance service: alarms, status, hashes, snapshots and leadership transfer.

use std::sync::LazyLock;
use std::time::Instant;

use proto::etcd::alarm_request::AlarmAction;
use proto::etcd::downgrade_request::DowngradeAction;
use proto::etcd::maintenance_server::Maintenance;
use proto::etcd::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest, DowngradeResponse,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse,
    SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};

use super::errors::{invalid, precondition};
use super::kv::mismatch;
use super::{Api, RpcResult};
use crate::command::Command;
use crate::input::Input;
use crate::raft::Role;
use crate::state::Reply;

/// The etcd version that the store reports, from which clients infer the supported features.
pub(crate) const ETCD_VERSION: &str = "3.6.5";

/// When this process began to serve clients.
pub(super) static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

#[async_trait]
impl Maintenance for Api {
    type SnapshotStream = ReceiverStream<Result<SnapshotResponse, Status>>;

    async fn alarm(&self, request: Request<AlarmRequest>) -> RpcResult<AlarmResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let request = request.into_inner();
        if request.action() == AlarmAction::Get {
            let state = self.shared.state.read();
            let header = self.shared.header(state.kv.revision());
            return Ok(Response::new(AlarmResponse { header, alarms: state.alarms(request.alarm) }));
        }
        let (Reply::Alarm(mut response), revision) =
            self.propose(&auth_info, Command::Alarm(request)).await?
        else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn status(&self, request: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        self.check_admin(&request).await?;
        let status = *self.shared.raft_status.borrow();
        let state = self.shared.state.read();
        let size = state.kv.size() as i64;
        let mut errors: Vec<_> = state
            .alarms(0)
            .iter()
            .map(|alarm| format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name()))
            .collect();
        errors.extend(self.shared.disk_failure.lock().clone());
        errors.extend((status.leader == 0).then(|| "etcdserver: no leader".to_owned()));
        let mut response = Response::new(StatusResponse {
            header: self.shared.header(state.kv.revision()),
            version: ETCD_VERSION.to_owned(),
            db_size: size,
            leader: status.leader,
            raft_index: status.committed,
            raft_term: status.term,
            raft_applied_index: state.applied.index,
            errors,
            db_size_in_use: size,
            is_learner: state
                .members
                .get(&self.shared.identity.member)
                .is_some_and(|member| member.is_learner),
            storage_version: "3.6.0".to_owned(),
            db_size_quota: self.shared.quota as i64,
            downgrade_info: Some(Default::default()),
        });
        // A restore restarts every member, so a new API server can tell its clients since when there was none.
        let uptime = STARTED.elapsed().as_millis() as u64;
        response.metadata_mut().insert("windlass-store-uptime-ms", uptime.into());
        response.metadata_mut().insert("windlass-store-began-empty", u16::from(self.began_empty).into());
        Ok(response)
    }

    /// Waits until the compacted revisions are freed, which happens in the background in any case.
    async fn defragment(&self, request: Request<DefragmentRequest>) -> RpcResult<DefragmentResponse> {
        self.check_admin(&request).await?;
        self.shared.housekeeping.sweep_now().await.map_err(|_| crate::input::RequestError::Stopped)?;
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    async fn hash(&self, request: Request<HashRequest>) -> RpcResult<HashResponse> {
        self.check_admin(&request).await?;
        let HashKvResponse { header, hash, .. } = self.hash_at(0).await?;
        Ok(Response::new(HashResponse { header, hash }))
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> RpcResult<HashKvResponse> {
        self.check_admin(&request).await?;
        self.hash_at(request.into_inner().revision).await.map(Response::new)
    }

    async fn snapshot(&self, request: Request<SnapshotRequest>) -> RpcResult<Self::SnapshotStream> {
        self.check_admin(&request).await?;
        let (send, responses) = mpsc::channel(4);
        let (shared, engine) = (self.shared.clone(), self.engine.clone());
        tokio::task::spawn_blocking(move || {
            let mut deliver = |response| send.blocking_send(response).is_ok();
            if let Err(error) = crate::backup::write(&shared, &*engine, &mut deliver) {
                deliver(Err(Status::internal(format!(
                    "no snapshot could be taken: {}",
                    process::error_chain(&error)
                ))));
            }
        });
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> RpcResult<MoveLeaderResponse> {
        self.check_admin(&request).await?;
        let target = request.into_inner().target_id;
        if self.shared.raft_status.borrow().role != Role::Leader {
            return Err(precondition("not leader"));
        }
        if !self.shared.state.read().configuration.voters.contains(&target) {
            return Err(precondition("bad leader transferee"));
        }
        let mut status = self.shared.raft_status.subscribe();
        self.shared.send_input(Input::TransferLeadership(Some(target)))?;
        let moved = status.wait_for(|status| status.leader == target);
        match tokio::time::timeout(crate::shared::REQUEST_TIMEOUT, moved).await {
            Ok(Ok(_)) => Ok(Response::new(MoveLeaderResponse { header: self.shared.header(0) })),
            _ => Err(crate::input::RequestError::TimedOut.into()),
        }
    }

    async fn downgrade(&self, request: Request<DowngradeRequest>) -> RpcResult<DowngradeResponse> {
        self.check_admin(&request).await?;
        let request = request.into_inner();
        if request.action() == DowngradeAction::Cancel {
            return Err(precondition("no inflight downgrade job"));
        }
        let numbers: Vec<_> = request.version.trim_start_matches('v').split('.').collect();
        if !(2..=3).contains(&numbers.len()) || numbers.iter().any(|number| number.parse::<u32>().is_err()) {
            return Err(invalid("wrong downgrade target version format"));
        }
        // There has been no earlier version that could read what this one writes.
        Err(invalid("invalid downgrade target version"))
    }
}
