//! Reading and writing keys.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use proto::etcd::alarm_request::AlarmAction;
use proto::etcd::kv_server::Kv;
use proto::etcd::request_op::Request as Operation;
use proto::etcd::{
    AlarmRequest, AlarmType, CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest,
    TxnResponse,
};
use tonic::{Request, Response, Status, async_trait};
use tracing::warn;

use super::errors::invalid;
use super::{Api, check};
use crate::auth::Caller;
use crate::command::Command;
use crate::input::Refused;
use crate::metrics::METRICS;
use crate::mvcc::is_read_only;
use crate::shared::Shared;
use crate::state::Reply;

/// Bytes of keys and values in a part of a range, about.
const PART: usize = 1 << 20;

impl Api {
    /// Proposes a command; the reply and the revision it left.
    pub(super) async fn propose(&self, caller: &Caller, command: Command) -> Result<(Reply, i64), Status> {
        if command.grows() && self.shared.is_full() {
            self.raise_no_space().await;
        }
        let encoded = command.encode_for(caller);
        if encoded.len() > self.max_request {
            return Err(invalid("request is too large"));
        }
        let outcome = self.shared.propose(encoded).await?;
        Ok((outcome.reply?, outcome.revision))
    }
}

impl Api {
    /// From here on every member refuses what would take more space, until an operator has made some and
    /// ended the alarm.
    async fn raise_no_space(&self) {
        let alarm = (self.shared.identity.member, AlarmType::Nospace as i32);
        if self.shared.state.read().alarms.contains(&alarm) {
            return;
        }
        warn!(
            quota = self.shared.quota,
            "keys and values take more than --quota-backend-bytes, raising an alarm"
        );
        let (member_id, alarm) = alarm;
        let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm };
        // The command itself comes after it in the log. If this is lost, the next one tries again.
        let _ = self.shared.propose(Command::Alarm(request).encode()).await;
    }
}

/// A command answered with another kind of reply: its handler and the state disagree.
pub(super) fn mismatch() -> Status {
    Status::internal("the state gave an answer to another question")
}

/// What is left of a range that is answered in parts.
struct Parts {
    shared: Arc<Shared>,
    /// From the next key on, at a certain revision.
    request: RangeRequest,
    header: Option<ResponseHeader>,
    /// Keys in the whole range.
    count: i64,
    sent: i64,
}

impl Parts {
    /// The next part, and what is left after it.
    fn next(mut self) -> Result<(RangeStreamResponse, Option<Self>), Status> {
        let limit = if self.request.limit > 0 { self.request.limit - self.sent } else { i64::MAX };
        let limit = if self.request.count_only { 0 } else { usize::try_from(limit).unwrap_or(0) };
        let (kvs, is_all) = self.shared.state.read().kv.part(&self.request, limit, PART)?;
        self.sent += kvs.len() as i64;
        if is_all {
            let more = !self.request.count_only && self.sent < self.count;
            let last = RangeResponse { header: self.header, kvs, more, count: self.count };
            return Ok((RangeStreamResponse { range_response: Some(last) }, None));
        }
        if let Some(last) = kvs.last() {
            self.request.key = [&last.key[..], b"\0"].concat().into();
        }
        let part = RangeResponse { kvs, ..Default::default() };
        Ok((RangeStreamResponse { range_response: Some(part) }, Some(self)))
    }
}

#[async_trait]
impl Kv for Api {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let caller = self.caller(&request).await?;
        let request = request.into_inner();
        check::range(&request)?;
        if !request.serializable {
            self.shared.barrier().await?;
        }
        METRICS.ranges.inc();
        let (shared, is_single) = (self.shared.clone(), request.range_end.is_empty());
        let read = async move {
            let state = shared.state.read();
            state.auth.read(&caller, &request.key, &request.range_end)?;
            let header = shared.header(state.kv.revision());
            Ok(Response::new(RangeResponse { header, ..state.kv.range(&request)? }))
        };
        if is_single {
            return read.await;
        }
        // It may take long, and the other calls of the connection share this task.
        let read = tokio::spawn(process::contained(read)).await.map_err(|_| Refused::Stopped)?;
        read.map_err(|panicked| Status::internal(panicked.to_string()))?
    }

    type RangeStreamStream = BoxStream<'static, Result<RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let caller = self.caller(&request).await?;
        let mut request = request.into_inner();
        check::range(&request)?;
        check::streamable(&request)?;
        if !request.serializable {
            self.shared.barrier().await?;
        }
        METRICS.ranges.inc();
        let parts = {
            let state = self.shared.state.read();
            state.auth.read(&caller, &request.key, &request.range_end)?;
            let all = RangeRequest { count_only: true, ..request.clone() };
            let (count, revision) = (state.kv.range(&all)?.count, state.kv.revision());
            if request.revision <= 0 {
                request.revision = revision;
            }
            Parts {
                shared: self.shared.clone(),
                header: self.shared.header(revision),
                request,
                count,
                sent: 0,
            }
        };
        let parts = stream::try_unfold(Some(parts), async |parts| {
            let Some(parts) = parts else { return Ok(None) };
            parts.next().map(Some)
        });
        Ok(Response::new(parts.boxed()))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let caller = self.caller(&request).await?;
        let request = request.into_inner();
        check::put(&request)?;
        let (Reply::Put(mut response), revision) = self.propose(&caller, Command::Put(request)).await? else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let caller = self.caller(&request).await?;
        let request = request.into_inner();
        check::delete_range(&request)?;
        let (Reply::DeleteRange(mut response), revision) =
            self.propose(&caller, Command::DeleteRange(request)).await?
        else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let caller = self.caller(&request).await?;
        let request = request.into_inner();
        check::txn(&request, self.max_operations)?;
        if is_read_only(&request) {
            let serializable = |operation: &proto::etcd::RequestOp| matches!(&operation.request, Some(Operation::RequestRange(range)) if range.serializable);
            if !request.success.iter().chain(&request.failure).all(serializable) {
                self.shared.barrier().await?;
            }
            let state = self.shared.state.read();
            state.auth.txn(&caller, &request, &state.kv)?;
            let mut response = state.kv.txn_read(&request)?;
            response.header = self.shared.header(state.kv.revision());
            return Ok(Response::new(response));
        }
        let (Reply::Txn(mut response), revision) = self.propose(&caller, Command::Txn(request)).await? else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let caller = self.caller(&request).await?;
        let request = request.into_inner();
        let physical = request.physical;
        let (_, revision) = self.propose(&caller, Command::Compact(request)).await?;
        if physical {
            self.shared.housekeeping.sweep_now().await.map_err(|_| Refused::Stopped)?;
        }
        Ok(Response::new(CompactionResponse { header: self.shared.header(revision) }))
    }
}
