//! Receiving from other members.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::codegen::{Body as HttpBody, BoxFuture, Service, StdError};
use tonic::server::{ClientStreamingService, Grpc, NamedService};
use tonic::{Request, Response, Status, Streaming};
use tracing::info;

use super::super::raw::Raw;
use super::transfer::store_checkpoint;
use super::{CHECKPOINT, CLUSTER, MAX_MESSAGE, MESSAGES, SERVICE};
use crate::engine::Engine;
use crate::raft::Input;
use crate::shared::Shared;

/// Serves the calls of [`super`].
#[derive(Clone, Debug)]
pub(crate) struct PeerService {
    shared: Arc<Shared>,
    engine: Arc<dyn Engine>,
}

impl PeerService {
    pub(crate) fn new(shared: Arc<Shared>, engine: Arc<dyn Engine>) -> Self {
        Self { shared, engine }
    }

    fn check<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let own = self.shared.identity.cluster.to_string();
        match request.metadata().get(CLUSTER).and_then(|value| value.to_str().ok()) {
            Some(cluster) if cluster == own => Ok(()),
            Some(cluster) => Err(Status::failed_precondition(format!(
                "this member belongs to cluster {own}, the caller to {cluster}: \
                 compare --initial-cluster and --initial-cluster-token"
            ))),
            None => Err(Status::invalid_argument(format!("{CLUSTER} is missing"))),
        }
    }

    async fn messages(&self, request: Request<Streaming<Bytes>>) -> Result<Response<Bytes>, Status> {
        self.check(&request)?;
        let mut messages = request.into_inner();
        while let Some(message) = messages.message().await? {
            self.shared.receive(message).await?;
        }
        Ok(Response::new(Bytes::new()))
    }

    async fn checkpoint(&self, request: Request<Streaming<Bytes>>) -> Result<Response<Bytes>, Status> {
        self.check(&request)?;
        let mut stream = request.into_inner();
        let message = stream.message().await?.ok_or_else(|| Status::invalid_argument("nothing was sent"))?;
        let (frames, mut received) = mpsc::channel(4);
        let engine = self.engine.clone();
        let stored = tokio::task::spawn_blocking(move || {
            store_checkpoint(&*engine, std::iter::from_fn(|| received.blocking_recv()))
        });
        while let Some(frame) = stream.message().await? {
            if frames.send(frame).await.is_err() {
                break;
            }
        }
        drop(frames);
        let state = stored.await.map_err(|error| Status::internal(error.to_string()))?;
        let state = Box::new(state.map_err(|error| Status::data_loss(error.to_string()))?);
        info!(index = state.applied.index, "received a checkpoint");
        self.shared.give(Input::Offer { message, state })?;
        Ok(Response::new(Bytes::new()))
    }
}

impl NamedService for PeerService {
    const NAME: &'static str = SERVICE;
}

/// One of the two calls, in the form tonic wants.
struct Call {
    service: PeerService,
    is_checkpoint: bool,
}

impl ClientStreamingService<Bytes> for Call {
    type Response = Bytes;
    type Future = BoxFuture<Response<Bytes>, Status>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let (service, is_checkpoint) = (self.service.clone(), self.is_checkpoint);
        Box::pin(async move {
            if is_checkpoint { service.checkpoint(request).await } else { service.messages(request).await }
        })
    }
}

impl<B> Service<http::Request<B>> for PeerService
where
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            let is_checkpoint = match request.uri().path() {
                MESSAGES => false,
                CHECKPOINT => true,
                _ => return Ok(Status::unimplemented("members have no such call").into_http()),
            };
            let mut grpc = Grpc::new(Raw).max_decoding_message_size(MAX_MESSAGE);
            Ok(grpc.client_streaming(Call { service, is_checkpoint }, request).await)
        })
    }
}
