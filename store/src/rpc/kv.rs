//! The KV service: Range, Put, DeleteRange, Txn and Compact.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use proto::etcd::kv_server::Kv;
use proto::etcd::request_op::Request as Operation;
use proto::etcd::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use tonic::{Request, Response, Status, async_trait};

use super::errors::invalid;
use super::{Api, RpcResult, check};
use crate::auth::AuthInfo;
use crate::command::Command;
use crate::input::RequestError;
use crate::metrics::METRICS;
use crate::mvcc::is_read_only;
use crate::shared::Shared;
use crate::state::Reply;

/// Approximate bytes of keys and values in one chunk of RangeStream.
const CHUNK_SIZE: usize = 1 << 20;

impl Api {
    /// Proposes a command, and returns its reply and the revision after it.
    pub(super) async fn propose(
        &self,
        auth_info: &AuthInfo,
        command: Command,
    ) -> Result<(Reply, i64), Status> {
        if command.grows() && self.shared.is_full() {
            Box::pin(self.enforce_quota()).await?;
        }
        let encoded = command.encode_for(auth_info);
        if encoded.len() > self.max_request {
            return Err(invalid("request is too large"));
        }
        let outcome = self.shared.propose(encoded).await?;
        Ok((outcome.reply?, outcome.revision))
    }
}

/// The status for a command whose reply is of another kind, which is a bug.
pub(super) fn mismatch() -> Status {
    Status::internal("a command returned a reply of the wrong kind")
}

/// The rest of a range that RangeStream sends in chunks.
struct RangeChunks {
    shared: Arc<Shared>,
    /// From the next key on, at a certain revision.
    request: RangeRequest,
    header: Option<ResponseHeader>,
    /// Keys in the whole range.
    count: i64,
    sent: i64,
}

impl RangeChunks {
    /// Returns the next chunk, and the rest after it.
    fn next(mut self) -> Result<(RangeStreamResponse, Option<Self>), Status> {
        let limit = if self.request.limit > 0 { self.request.limit - self.sent } else { i64::MAX };
        let limit = if self.request.count_only { 0 } else { usize::try_from(limit).unwrap_or(0) };
        let (kvs, is_all) = self.shared.state.read().kv.part(&self.request, limit, CHUNK_SIZE)?;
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
    async fn range(&self, request: Request<RangeRequest>) -> RpcResult<RangeResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let request = request.into_inner();
        check::range(&request)?;
        if !request.serializable {
            self.shared.linearizable_read().await?;
        }
        METRICS.ranges.inc();
        let (shared, is_single) = (self.shared.clone(), request.range_end.is_empty());
        let read = async move {
            let state = shared.state.read();
            state.auth.read(&auth_info, &request.key, &request.range_end)?;
            let header = shared.header(state.kv.revision());
            Ok(Response::new(RangeResponse { header, ..state.kv.range(&request)? }))
        };
        if is_single {
            return read.await;
        }
        // It may take long, and the other calls of the connection share this task.
        let read = tokio::spawn(process::contained(read)).await.map_err(|_| RequestError::Stopped)?;
        read.map_err(|panicked| Status::internal(panicked.to_string()))?
    }

    type RangeStreamStream = BoxStream<'static, Result<RangeStreamResponse, Status>>;

    async fn range_stream(&self, request: Request<RangeRequest>) -> RpcResult<Self::RangeStreamStream> {
        let auth_info = self.authenticate_request(&request).await?;
        let mut request = request.into_inner();
        check::range(&request)?;
        check::streamable(&request)?;
        if !request.serializable {
            self.shared.linearizable_read().await?;
        }
        METRICS.ranges.inc();
        let chunks = {
            let state = self.shared.state.read();
            state.auth.read(&auth_info, &request.key, &request.range_end)?;
            let all = RangeRequest { count_only: true, ..request.clone() };
            let (count, revision) = (state.kv.range(&all)?.count, state.kv.revision());
            if request.revision <= 0 {
                request.revision = revision;
            }
            RangeChunks {
                shared: self.shared.clone(),
                header: self.shared.header(revision),
                request,
                count,
                sent: 0,
            }
        };
        let chunks = stream::try_unfold(Some(chunks), async |chunks| {
            let Some(chunks) = chunks else { return Ok(None) };
            chunks.next().map(Some)
        });
        Ok(Response::new(chunks.boxed()))
    }

    async fn put(&self, request: Request<PutRequest>) -> RpcResult<PutResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let request = request.into_inner();
        check::put(&request)?;
        let (Reply::Put(mut response), revision) = self.propose(&auth_info, Command::Put(request)).await?
        else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn delete_range(&self, request: Request<DeleteRangeRequest>) -> RpcResult<DeleteRangeResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let request = request.into_inner();
        check::delete_range(&request)?;
        let (Reply::DeleteRange(mut response), revision) =
            self.propose(&auth_info, Command::DeleteRange(request)).await?
        else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> RpcResult<TxnResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let request = request.into_inner();
        check::txn(&request, self.max_operations)?;
        if is_read_only(&request) {
            let serializable = |operation: &proto::etcd::RequestOp| matches!(&operation.request, Some(Operation::RequestRange(range)) if range.serializable);
            if !request.success.iter().chain(&request.failure).all(serializable) {
                self.shared.linearizable_read().await?;
            }
            let state = self.shared.state.read();
            state.auth.txn(&auth_info, &request, &state.kv)?;
            let mut response = state.kv.txn_read(&request)?;
            response.header = self.shared.header(state.kv.revision());
            return Ok(Response::new(response));
        }
        let (Reply::Txn(mut response), revision) = self.propose(&auth_info, Command::Txn(request)).await?
        else {
            return Err(mismatch());
        };
        response.header = self.shared.header(revision);
        Ok(Response::new(response))
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> RpcResult<CompactionResponse> {
        let auth_info = self.authenticate_request(&request).await?;
        let request = request.into_inner();
        let physical = request.physical;
        let (_, revision) = self.propose(&auth_info, Command::Compact(request)).await?;
        if physical {
            self.shared.housekeeping.sweep_now().await.map_err(|_| RequestError::Stopped)?;
        }
        Ok(Response::new(CompactionResponse { header: self.shared.header(revision) }))
    }
}
