//! The server side of the peer protocol.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use prometheus::IntCounter;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::codegen::{Body as HttpBody, BoxFuture, Service, StdError};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status, Streaming};
use tracing::info;

use super::super::raw::Raw;
use super::transfer::store_checkpoint;
use super::{CHECKPOINT, CLUSTER, MAX_MESSAGE, MESSAGES, PROBE, Peers, SENDER, SENDER_URL, SERVICE, VERSION};
use crate::engine::Engine;
use crate::format;
use crate::input::{Input, RequestError};
use crate::metrics::METRICS;
use crate::raft::MemberId;
use crate::shared::Shared;

/// Serves the calls of [`super`].
#[derive(Clone, Debug)]
pub(crate) struct PeerService {
    shared: Arc<Shared>,
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
}

impl PeerService {
    pub(crate) fn new(shared: Arc<Shared>, engine: Arc<dyn Engine>, peers: Arc<Peers>) -> Self {
        Self { shared, engine, peers }
    }

    fn check<T>(&self, request: &Request<T>) -> Result<(), Status> {
        if let Some(version) = request.metadata().get(VERSION) {
            let version = version.to_str().ok().and_then(|text| text.parse().ok());
            let version =
                version.ok_or_else(|| Status::invalid_argument(format!("{VERSION} is not a number")))?;
            format::PEER_PROTOCOL
                .check(version)
                .map_err(|newer| Status::failed_precondition(newer.to_string()))?;
        }
        let own = self.shared.identity.cluster.to_string();
        match request.metadata().get(CLUSTER).and_then(|value| value.to_str().ok()) {
            Some(cluster) if cluster == own => Ok(()),
            Some(cluster) => Err(Status::failed_precondition(format!(
                "this member belongs to cluster {own}, the peer to {cluster}: \
                 compare --initial-cluster and --initial-cluster-token"
            ))),
            None => Err(Status::invalid_argument(format!("{CLUSTER} is missing"))),
        }
    }

    /// Returns the counter of bytes from the sender. Non-members share the ID 0, as anybody can make up IDs.
    fn received<T>(&self, request: &Request<T>) -> IntCounter {
        let known = sender(request).filter(|id| self.shared.state.read().members.contains_key(id));
        METRICS.peer_received.with_label_values(&[&format!("{:x}", known.unwrap_or_default())])
    }

    async fn probe(&self, mut request: Request<Streaming<Bytes>>) -> Result<Response<Bytes>, Status> {
        // Read to its end, or the stream would be reset.
        request.get_mut().message().await?;
        let state = self.shared.state.read();
        let is_unknown = sender(&request).is_some_and(|id| !state.configuration.includes(id));
        Ok(Response::new(if is_unknown {
            state.applied.index.to_le_bytes().to_vec().into()
        } else {
            Bytes::new()
        }))
    }

    async fn messages(&self, request: Request<Streaming<Bytes>>) -> Result<Response<Bytes>, Status> {
        let bytes = self.received(&request);
        let mut messages = request.into_inner();
        while let Some(message) = messages.message().await? {
            bytes.inc_by(message.len() as u64);
            self.shared.receive(message).await?;
        }
        Ok(Response::new(Bytes::new()))
    }

    async fn checkpoint(&self, request: Request<Streaming<Bytes>>) -> Result<Response<Bytes>, Status> {
        let bytes = self.received(&request);
        let mut stream = request.into_inner();
        let message = stream.message().await?.ok_or_else(|| Status::invalid_argument("nothing was sent"))?;
        let (frames, mut received) = mpsc::channel(4);
        let engine = self.engine.clone();
        let stored = tokio::task::spawn_blocking(move || {
            store_checkpoint(&*engine, std::iter::from_fn(|| received.blocking_recv()))
        });
        while let Some(frame) = stream.message().await? {
            bytes.inc_by(frame.len() as u64);
            if frames.send(frame).await.is_err() {
                break;
            }
        }
        drop(frames);
        let state = stored.await.map_err(|error| Status::internal(error.to_string()))?;
        let state = Box::new(state.map_err(|error| Status::data_loss(process::error_chain(&error)))?);
        info!(index = state.applied.index, "received a checkpoint from the leader");
        self.shared.send_input(Input::Snapshot { message, state })?;
        Ok(Response::new(Bytes::new()))
    }
}

fn sender<T>(request: &Request<T>) -> Option<MemberId> {
    request.metadata().get(SENDER)?.to_str().ok()?.parse().ok()
}

impl NamedService for PeerService {
    const NAME: &'static str = SERVICE;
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
            let uri = request.uri().clone();
            let (service, path) = (&service, uri.path());
            let call = tower::service_fn(move |request: Request<Streaming<Bytes>>| async move {
                service.check(&request)?;
                let url = request.metadata().get(SENDER_URL).and_then(|url| url.to_str().ok());
                if let Some((member, url)) = sender(&request).zip(url) {
                    service.peers.set_fallback_url(member, url);
                }

                let response = async {
                    match path {
                        MESSAGES => service.messages(request).await,
                        CHECKPOINT => service.checkpoint(request).await,
                        PROBE => service.probe(request).await,
                        _ => Err(Status::unimplemented("members have no such call")),
                    }
                };
                // The stream from another follower is idle, and would delay the shutdown until its timeout.
                let response = service.shared.stopped.run_until_cancelled(response).await;
                response.ok_or(RequestError::Stopped)?
            });
            let mut grpc = Grpc::new(Raw).max_decoding_message_size(MAX_MESSAGE);
            Ok(grpc.client_streaming(call, request).await)
        })
    }
}
