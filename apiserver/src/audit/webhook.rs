//! The audit webhook backend: sends events in batches.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use process::{Backoff, Drain, error_chain};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::count_dropped;
use crate::egress::kubeconfig::{self, Remote};
use crate::settings::AuditArgs;

/// Attempts per batch before it is dropped.
const MAX_ATTEMPTS: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));

/// A batch of this size is sent without waiting, long before it fills the queue.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// The webhook and its batch limits.
pub(super) struct Webhook {
    server: Remote,
    size: usize,
    wait: Duration,
}

impl Webhook {
    pub(super) fn new(path: &Path, flags: &AuditArgs) -> anyhow::Result<Self> {
        Ok(Self {
            server: kubeconfig::read(path)?,
            size: flags.audit_webhook_batch_max_size.max(1),
            wait: flags.audit_webhook_batch_max_wait,
        })
    }

    /// Sends events until shutdown, then flushes the queue.
    pub(super) async fn run(self, mut events: mpsc::Receiver<Bytes>, drain: Drain) {
        loop {
            let first = tokio::select! {
                event = events.recv() => event,
                () = drain.draining() => events.try_recv().ok(),
            };
            let Some(first) = first else { return };
            let (mut bytes, mut batch) = (first.len(), vec![first]);
            let end = Instant::now() + self.wait;
            while batch.len() < self.size && bytes < MAX_BATCH_BYTES {
                let next = tokio::select! {
                    next = timeout_at(end, events.recv()) => next.ok().flatten(),
                    () = drain.draining() => events.try_recv().ok(),
                };
                let Some(next) = next else { break };
                bytes += next.len();
                batch.push(next);
            }
            self.deliver(&batch).await;
        }
    }

    async fn deliver(&self, batch: &[Bytes]) {
        let head = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#;
        let text = Bytes::from([head, &batch.join(&b',')[..], b"]}"].concat());
        for attempt in 1..=MAX_ATTEMPTS {
            match self.server.post(text.clone()).await {
                Ok(_) => return,
                Err(error) => {
                    warn!(error = error_chain(&error), attempt, "cannot send a batch to the audit webhook")
                }
            }
            tokio::time::sleep(BACKOFF.delay(attempt)).await;
        }
        count_dropped("webhook", batch.len());
    }
}
