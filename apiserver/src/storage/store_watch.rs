//! One watch of the store, on a stream of its own.

use std::time::Duration;

use proto::etcd::watch_request::RequestUnion;
use proto::etcd::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use proto::kv::Event;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::kv::{Kv, KvError, revision};

/// After this long without an event, a waiting reader requests a progress notification.
pub(super) const PROGRESS_DELAY: Duration = Duration::from_millis(20);
/// Further progress requests are dropped.
const MAX_UNSENT_REQUESTS: usize = 4;

/// An open watch; dropping it cancels it.
pub(super) struct StoreWatch {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

/// The events of some whole revisions.
pub(super) struct Changes {
    pub(super) events: Vec<Event>,
    /// All events up to this revision have been delivered; 0 if that is not known.
    pub(super) reached: i64,
}

impl StoreWatch {
    pub(super) async fn open(kv: &Kv, request: WatchCreateRequest) -> Result<Self, KvError> {
        let (requests, outgoing) = mpsc::channel(MAX_UNSENT_REQUESTS);
        // The channel is new, so it has capacity.
        let _ = requests.try_send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) });
        Ok(Self { requests, responses: kv.watch(ReceiverStream::new(outgoing)).await? })
    }

    /// Asks for a response that says how far the watch has come. The store may ignore it.
    pub(super) fn request_progress(&self) {
        let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let _ = self.requests.try_send(WatchRequest { request_union: Some(progress) });
    }

    /// The next response. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Changes, KvError> {
        let response = self.responses.message().await?;
        let response = response.ok_or_else(|| KvError::Unavailable("the watch ended".to_owned()))?;
        if response.compact_revision > 0 {
            return Err(KvError::WatchCompacted(response.compact_revision));
        }
        if response.canceled {
            return Err(KvError::Rejected(response.cancel_reason));
        }
        let events = response.decoded().map_err(|error| KvError::Rejected(error.to_string()))?;
        let reached = match events.last() {
            Some(last) => last.kv.as_ref().map_or(0, |record| record.mod_revision),
            None if response.created => 0,
            None => revision(response.header),
        };
        Ok(Changes { events, reached })
    }
}
