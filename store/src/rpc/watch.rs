//! The Watch service: any number of watches on one gRPC stream.

use std::pin::Pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use proto::etcd::watch_request::RequestUnion;
use proto::etcd::watch_server::Watch;
use proto::etcd::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::authn::Credential;
use super::availability::requires_leader;
use super::{Api, RpcResult, calls};
use crate::watch::ServerWatchStream;

/// Bytes of a batch, about: many small responses share the cost of being sent.
const BATCH_SIZE: usize = 64 << 10;
/// What a response takes besides its event, about.
const RESPONSE_OVERHEAD: usize = 50;

/// The client has closed the stream.
struct ClientGone;

#[async_trait]
impl Watch for Api {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> RpcResult<Self::WatchStream> {
        // One batch waits for the client. More stay in the state until it reads on.
        let (responses, batches) = mpsc::channel(1);
        let batches = self.while_available(
            requires_leader(request.metadata().as_ref()),
            ReceiverStream::new(batches).map(Ok),
        );
        let watches = ServerWatchStream::new(self.shared.clone());
        let session =
            Session { api: self.clone(), credential: self.credential(&request), watches, responses };
        let session = session.run(request.into_inner(), self.progress_interval);
        // The task ends after the stream: the other way round, the client would get an OK status.
        self.drain.spawn("watch", Box::pin(session));
        let stream = batches.map_ok(|batch| stream::iter(batch).map(Ok)).try_flatten();
        Ok(Response::new(Box::pin(stream)))
    }
}

/// The task of one gRPC watch stream.
struct Session {
    api: Api,
    credential: Credential,
    watches: ServerWatchStream,
    responses: mpsc::Sender<Vec<WatchResponse>>,
}

impl Session {
    async fn run(mut self, mut requests: Streaming<WatchRequest>, progress_interval: Duration) {
        let mut progress = tokio::time::interval(progress_interval);
        progress.reset();
        let mut listening = true;
        let ready_queue = self.watches.ready_queue.clone();
        loop {
            let done = tokio::select! {
                request = requests.message(), if listening => match request {
                    Ok(Some(request)) => self.request(request).await,
                    // The client has nothing more to ask, but may still be watching.
                    Ok(None) => { listening = false; Ok(()) }
                    Err(_) => return,
                },
                () = ready_queue.wait() => self.deliver().await,
                _ = progress.tick() => self.report_progress().await,
                () = self.responses.closed() => return,
            };
            if done.is_err() {
                return;
            }
        }
    }

    async fn request(&mut self, request: WatchRequest) -> Result<(), ClientGone> {
        let response = match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => Some(match self.authorize(&request).await {
                Ok(()) => self.watches.create(request),
                // As the text of a Go client's error: that is what clients compare.
                Err(status) => self.watches.reject(format!(
                    "rpc error: code = {} desc = {}",
                    calls::name(status.code()),
                    status.message()
                )),
            }),
            Some(RequestUnion::CancelRequest(request)) => self.watches.cancel(request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                let revision = self.catch_up().await?;
                self.watches.progress(revision)
            }
            None => None,
        };
        self.send(response.into_iter().collect()).await
    }

    async fn authorize(&self, request: &WatchCreateRequest) -> Result<(), Status> {
        if self.api.requires_auth() {
            let auth_info = self.api.identify(&self.credential).await?;
            self.api.shared.state.read().auth.read(&auth_info, &request.key, &request.range_end)?;
        }
        Ok(())
    }

    async fn send(&self, responses: Vec<WatchResponse>) -> Result<(), ClientGone> {
        if responses.is_empty() {
            return Ok(());
        }
        self.responses.send(responses).await.map_err(|_| ClientGone)
    }

    /// Delivers all events up to the current revision and no later ones, so it ends however fast others write. Returns
    /// that revision.
    async fn catch_up(&mut self) -> Result<i64, ClientGone> {
        let revision = self.watches.hold();
        while !self.watches.release() {
            self.deliver().await?;
            // The last changes may be applied, and their watchers not notified yet.
            tokio::task::yield_now().await;
        }
        Ok(revision)
    }

    /// Delivers one chunk of events to each watch that has some pending.
    async fn deliver(&mut self) -> Result<(), ClientGone> {
        self.watches.gather();
        let (mut batch, mut counted, mut size) = (Vec::new(), 0, 0);
        while self.watches.next(&mut batch) {
            let events = batch[counted..].iter().flat_map(|response: &WatchResponse| &response.events);
            size += events.map(|event| RESPONSE_OVERHEAD + event.len()).sum::<usize>();
            counted = batch.len();
            if size >= BATCH_SIZE {
                self.send(std::mem::take(&mut batch)).await?;
                (counted, size) = (0, 0);
            }
        }
        self.send(batch).await
    }

    /// Sends progress notifications to the watches that requested them.
    async fn report_progress(&mut self) -> Result<(), ClientGone> {
        let revision = self.catch_up().await?;
        let responses = self.watches.regular_progress(revision);
        self.send(responses).await
    }
}
