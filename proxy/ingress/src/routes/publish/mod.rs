//! What is written to the API server: plain functions give the writes, [`send`] makes them.

pub(crate) mod exposure;
pub(crate) mod status;

use client::{Client, Key, PatchKind, Raw, Target, WriteOptions};
use futures_util::StreamExt;
use serde_json::Value;
use tracing::warn;

use super::cluster::{Cluster, Kind};
use super::objects::ingress::MANAGER;

/// Writes under way at a time. Each waits for the store's disk, which syncs concurrent ones together.
const CONCURRENCY: usize = 16;

/// A patch of one object.
pub(crate) struct Write {
    pub target: Target,
    pub kind: PatchKind,
    pub body: Raw,
}

impl Write {
    /// `None` if the kind is no longer served.
    fn new(cluster: &Cluster, of: Kind, key: &Key, kind: PatchKind, body: &Value) -> Option<Self> {
        let target = cluster.target(of)?.in_namespace(&key.namespace).named(&key.name);
        Some(Self { target, kind, body: body.to_string().into() })
    }

    fn on_status(self) -> Self {
        Self { target: self.target.sub("status"), ..self }
    }
}

/// Returns whether all went through. A conflict or a deleted object counts as such: the watch brings the change.
pub(crate) async fn send(client: &Client, writes: Vec<Write>) -> bool {
    let send = |Write { target, kind, body }| async move {
        let options = WriteOptions {
            field_manager: MANAGER,
            force: kind == PatchKind::Apply,
            ..WriteOptions::default()
        };
        match client.patch(&target, kind, body, &options).await {
            Err(error) if kind == PatchKind::Merge && (error.is_conflict() || error.is_not_found()) => None,
            result => result.err().map(|error| (target.path(), error)),
        }
    };
    let mut results = futures_util::stream::iter(writes).map(send).buffer_unordered(CONCURRENCY);
    let (mut first, mut failures) = (None, 0);
    while let Some(failure) = results.next().await {
        failures += usize::from(failure.is_some());
        first = first.or(failure);
    }
    if let Some((path, error)) = &first {
        warn!(path, %error, failures, "cannot write; trying again");
    }
    first.is_none()
}
