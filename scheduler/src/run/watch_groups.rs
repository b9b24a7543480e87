//! Watches PodGroups once a pod needs one, if the cluster has their API and the scheduler may read it.

use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Cached, Client, Informer, Key, ListOptions};
use parking_lot::Mutex;
use process::Drain;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::shared::Shared;
use super::state::State;
use crate::groups::PodGroup;

/// How long the scheduling loop waits for a list of PodGroups.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a probe's result is reused. That of a failed one lasts longer, since it may have held up the loop.
const PROBE_TTL: Duration = Duration::from_secs(1);
const FAILED_PROBE_TTL: Duration = Duration::from_secs(10);

/// A lister of PodGroups whose informer starts on first use.
pub(super) struct PodGroupLister {
    client: Client,
    shared: Arc<Shared>,
    drain: Drain,
    cache: OnceCell<Cache<PodGroup>>,
    /// The last probe's result, and when it expires.
    probed: Mutex<Option<(Result<(), ListError>, Instant)>>,
}

/// Why PodGroups cannot be listed.
#[derive(Clone)]
pub(super) enum ListError {
    /// The API is not served, or is forbidden.
    Unavailable(&'static str),
    /// The list failed for another reason.
    Failed(String),
}

impl PodGroupLister {
    pub(super) fn new(client: Client, shared: Arc<Shared>, drain: Drain) -> Self {
        Self { client, shared, drain, cache: OnceCell::new(), probed: Mutex::default() }
    }

    /// The PodGroups. If this one is not among them, the API server has just said that they can be listed.
    pub(super) async fn cache_for(&self, wanted: &Key) -> Result<&Cache<PodGroup>, ListError> {
        if self.cache.get().is_none_or(|cache| cache.get(wanted).is_none()) {
            self.probe().await?;
        }
        Ok(self.start_informer().await)
    }

    async fn probe(&self) -> Result<(), ListError> {
        let known = self.probed.lock().clone();
        if let Some((result, _)) = known.filter(|(_, expiry)| Instant::now() < *expiry) {
            return result;
        }
        let (target, options) = (PodGroup::collection(), ListOptions { limit: 1, ..ListOptions::default() });
        let result = match tokio::time::timeout(LIST_TIMEOUT, self.client.list(&target, &options)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(match error.code() {
                _ if error.is_not_found_or_unserved() => {
                    ListError::Unavailable("the cluster has no PodGroup API")
                }
                Some(403) => ListError::Unavailable("the scheduler may not list PodGroups"),
                _ => ListError::Failed(error.to_string()),
            }),
            Err(_) => Err(ListError::Failed(format!("no response within {LIST_TIMEOUT:?}"))),
        };
        let ttl = if matches!(result, Err(ListError::Failed(_))) { FAILED_PROBE_TTL } else { PROBE_TTL };
        *self.probed.lock() = Some((result.clone(), Instant::now() + ttl));
        result
    }

    async fn start_informer(&self) -> &Cache<PodGroup> {
        let start = async || {
            let shared = Arc::downgrade(&self.shared);
            let informer = Informer::<PodGroup>::new(&self.client).on_change(move |change| {
                let Some(shared) = shared.upgrade() else { return };
                let terms =
                    |one: &Option<Arc<PodGroup>>| one.as_ref().map(|one| (one.min_member(), one.timeout()));
                if terms(&change.old) != terms(&change.new) {
                    let State { groups, queue, .. } = &mut *shared.lock();
                    let key = change.object().identity().key();
                    groups.members(&key).for_each(|member| queue.activate(&member.key));
                }
            });
            let cache = informer.start(&self.drain);
            // A later list requeues the members.
            let _ = tokio::time::timeout(LIST_TIMEOUT, cache.synced()).await;
            cache
        };
        self.cache.get_or_init(start).await
    }
}
