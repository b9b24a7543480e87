//! The client side of the peer protocol.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, stream};
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use prometheus::IntCounter;
use proto::etcd::Member;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status};
use tracing::{debug, info, warn};

use super::super::raw::Raw;
use super::connect::channel_to;
use super::transfer::seal;
use super::{CHECKPOINT, CLUSTER, MESSAGES, PROBE, SENDER, SENDER_URL, VERSION};
use crate::engine::Engine;
use crate::format;
use crate::input::{Input, Network};
use crate::metrics::METRICS;
use crate::raft::{Envelope, MemberId};
use crate::tls::PeerTls;

/// Messages waiting for one member. Further ones are dropped, which raft makes up for.
const MAX_QUEUED_MESSAGES: usize = 1_024;
/// Delay between attempts to reach a member.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Interval between probes of a member.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Connections to the other members.
pub(crate) struct Peers {
    cluster: u64,
    own: MemberId,
    own_url: OwnUrl,
    tls: Option<PeerTls>,
    /// The new URLs of `--moved-peer-urls`, by old URL.
    moved_urls: BTreeMap<String, String>,
    inputs: Sender<Input>,
    engine: Arc<dyn Engine>,
    runtime: tokio::runtime::Handle,
    members: Mutex<HashMap<MemberId, Peer>>,
}

/// The URL that this member announces in its calls.
type OwnUrl = Arc<Mutex<Option<MetadataValue<Ascii>>>>;

struct Peer {
    urls: Vec<String>,
    /// Tried after `urls`.
    fallback_url: Arc<Mutex<Option<String>>>,
    queue: mpsc::Sender<Bytes>,
    client: PeerClient,
    sent: IntCounter,
    _probing: AbortOnDropHandle<()>,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Peers").field("own", &self.own).finish_non_exhaustive()
    }
}

impl Peers {
    /// Call within a runtime: connections live on it until this is dropped.
    pub(crate) fn new(
        (cluster, own): (u64, MemberId),
        tls: Option<PeerTls>,
        moved_urls: BTreeMap<String, String>,
        inputs: Sender<Input>,
        engine: Arc<dyn Engine>,
    ) -> Self {
        let runtime = tokio::runtime::Handle::current();
        let (own_url, members) = Default::default();
        Self { cluster, own, own_url, tls, moved_urls, inputs, engine, runtime, members }
    }

    /// The connection to a member, if it is one.
    pub(crate) fn channel(&self, member: MemberId) -> Option<Channel> {
        self.members.lock().get(&member).map(|peer| peer.client.channel.clone())
    }

    /// Notes the URL that a member has announced.
    pub(super) fn set_fallback_url(&self, member: MemberId, url: &str) {
        if let Some(peer) = self.members.lock().get(&member) {
            *peer.fallback_url.lock() = Some(url.to_owned());
        }
    }

    fn moved_url(&self, member: &Member) -> Option<&String> {
        member.peer_ur_ls.iter().find_map(|url| self.moved_urls.get(url))
    }

    fn connect(&self, member: &Member) -> Peer {
        let (id, urls) = (member.id, member.peer_ur_ls.clone());
        let fallback_url = Arc::new(Mutex::new(self.moved_url(member).cloned()));
        let fallback = fallback_url.clone();
        let candidates = move || {
            let fallback = fallback.lock().clone().filter(|url| !urls.contains(url));
            urls.iter().cloned().chain(fallback).collect()
        };
        // Even a connection that is not made yet belongs to a runtime, and the loop's thread has none.
        let _runtime = self.runtime.enter();
        let channel = channel_to(candidates, self.tls.as_ref());
        let (queue, messages) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let label = [format!("{id:x}")];
        let (sent, failures) =
            (METRICS.peer_bytes.with_label_values(&label), METRICS.peer_failures.with_label_values(&label));
        let client = PeerClient {
            member: id,
            own: self.own,
            own_url: self.own_url.clone(),
            cluster: self.cluster,
            channel,
            inputs: self.inputs.clone(),
            failures,
        };
        self.runtime.spawn(client.clone().stream_messages(messages));
        let _probing = AbortOnDropHandle::new(self.runtime.spawn(client.clone().probe()));
        Peer { urls: member.peer_ur_ls.clone(), fallback_url, queue, client, sent, _probing }
    }

    fn send_checkpoint(&self, envelope: Envelope, index: u64, client: PeerClient) {
        let (frames, stream) = mpsc::channel(4);
        let (engine, inputs) = (self.engine.clone(), self.inputs.clone());
        let message = envelope.message;
        self.runtime.spawn_blocking(move || {
            if frames.blocking_send(message).is_err() {
                return;
            }
            let read = engine.load(index).and_then(|stored| {
                for frame in seal(stored) {
                    if frames.blocking_send(frame?).is_err() {
                        break;
                    }
                }
                Ok(())
            });
            // The receiver notices that the end is missing.
            if let Err(error) = read {
                warn!(%error, "a checkpoint for another member cannot be read, writing a new one");
                let _ = inputs.send(Input::CheckpointUnreadable);
            }
        });
        self.runtime.spawn(async move {
            info!(member = %format!("{:x}", client.member), index, "sending a checkpoint to a peer as a raft snapshot");
            let sent = client.call(CHECKPOINT, ReceiverStream::new(stream)).await;
            if let Err(status) = &sent {
                warn!(member = %format!("{:x}", client.member), %status, "cannot send a checkpoint to a peer");
            }
            let _ = client.inputs.send(Input::CheckpointSent { member: client.member, arrived: sent.is_ok() });
        });
    }
}

impl Network for Arc<Peers> {
    fn send(&self, envelope: Envelope) {
        let members = self.members.lock();
        let Some(peer) = members.get(&envelope.to) else { return };
        if let Some(index) = envelope.checkpoint {
            return self.send_checkpoint(envelope, index, peer.client.clone());
        }
        peer.sent.inc_by(envelope.message.len() as u64);
        if let Err(TrySendError::Full(_)) = peer.queue.try_send(envelope.message) {
            METRICS.messages_dropped.inc();
            peer.client.failures.inc();
            debug!(member = %format!("{:x}", envelope.to), "dropped a raft message: the peer's queue is full");
        }
    }

    fn update(&self, members: Vec<Member>) {
        let own = members.iter().find(|member| member.id == self.own);
        let own_url = own.and_then(|own| self.moved_url(own).or(own.peer_ur_ls.first()));
        *self.own_url.lock() = own_url.and_then(|url| url.parse().ok());

        let mut known = self.members.lock();
        for removed in known.keys().filter(|id| members.iter().all(|member| member.id != **id)) {
            METRICS.remove_peer(*removed);
        }
        known.retain(|id, peer| {
            members.iter().any(|member| member.id == *id && member.peer_ur_ls == peer.urls)
        });
        for member in members.iter().filter(|member| member.id != self.own) {
            known.entry(member.id).or_insert_with(|| self.connect(member));
        }
    }
}

/// The client for one peer.
#[derive(Clone)]
struct PeerClient {
    member: MemberId,
    own: MemberId,
    own_url: OwnUrl,
    failures: IntCounter,
    cluster: u64,
    channel: Channel,
    inputs: Sender<Input>,
}

impl PeerClient {
    /// Sends messages until the member is removed or this one stops.
    async fn stream_messages(self, messages: mpsc::Receiver<Bytes>) {
        let messages = Arc::new(tokio::sync::Mutex::new(messages));
        let mut failure = None;
        while !messages.lock().await.is_closed() {
            let stream = stream::unfold(messages.clone(), |messages| async move {
                let message = messages.lock().await.recv().await;
                message.map(|message| (message, messages))
            });
            if let Err(status) = self.call(MESSAGES, stream).await {
                // A member that was down may come back and reject our version: log that, too.
                if failure.replace(status.code()) != Some(status.code()) {
                    warn!(member = %format!("{:x}", self.member), %status, "a member cannot be reached");
                }
                self.failures.inc();
                let _ = self.inputs.send(Input::Unreachable(self.member));
            } else {
                failure = None;
            }
            // Queued messages would be stale by the time they arrived.
            while messages.lock().await.try_recv().is_ok() {}
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Measures the round-trip time, and detects this member's removal.
    async fn probe(self) {
        let round_trip = METRICS.peer_round_trip.with_label_values(&[format!("{:x}", self.member)]);
        loop {
            let began = Instant::now();
            if let Ok(mut response) = self.call(PROBE, stream::empty()).await {
                round_trip.observe(began.elapsed().as_secs_f64());
                if let Ok(index) = response.try_get_u64_le() {
                    let _ = self.inputs.send(Input::NotAMemberAt { by: self.member, index });
                }
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn call(
        &self,
        path: &'static str,
        messages: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Bytes, Status> {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(process::error_chain(&error)))?;
        let mut request = Request::new(messages.fuse());
        request.metadata_mut().insert(CLUSTER, MetadataValue::from(self.cluster));
        request.metadata_mut().insert(SENDER, MetadataValue::from(self.own));
        if let Some(url) = self.own_url.lock().clone() {
            request.metadata_mut().insert(SENDER_URL, url);
        }
        request.metadata_mut().insert(VERSION, MetadataValue::from(format::PEER_PROTOCOL.version));
        client
            .client_streaming(request, PathAndQuery::from_static(path), Raw)
            .await
            .map(tonic::Response::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use prometheus::core::Collector;

    use super::*;
    use crate::engine::{self, EngineKind};

    #[tokio::test]
    async fn a_removed_member_leaves_no_series() {
        let directory = tempfile::tempdir().unwrap();
        let engine = engine::open(EngineKind::Files, directory.path()).unwrap();
        let (inputs, _) = std::sync::mpsc::channel();
        let peers = Arc::new(Peers::new((1, 1), None, BTreeMap::new(), inputs, engine.into()));
        let has_series = || {
            let families = METRICS.peer_bytes.collect();
            let mut series = families.iter().flat_map(|family| family.get_metric());
            series.any(|series| series.get_label()[0].value() == "abc")
        };

        peers.update(vec![Member { id: 0xabc, ..Default::default() }]);
        assert!(has_series());
        peers.update(Vec::new());
        assert!(!has_series());
    }
}
