//! Lets the store forget what is older than watchers can ask for.

use std::sync::Arc;

use tracing::{debug, warn};

use crate::state::State;
use crate::storage::{KvError, Outcome};

/// Forgets, at each interval, everything before the interval. Several servers agree through a key on who does it.
pub(super) async fn keep(state: Arc<State>) {
    let interval = state.settings.store.etcd_compaction_interval;
    if interval.is_zero() {
        return;
    }
    // As upstream's, so that servers of both kinds take turns.
    let key = "compact_rev_key";
    let (mut turn, mut revision) = (0, 0);
    loop {
        tokio::time::sleep(interval).await;
        match compact(&state, key, &mut turn, &mut revision).await {
            Ok(()) => {}
            Err(why) => warn!(%why, "cannot compact the store"),
        }
    }
}

async fn compact(state: &State, key: &str, turn: &mut i64, revision: &mut i64) -> Result<(), KvError> {
    let now = state.store.kv.revision().await?;
    match state.store.kv.put(key, revision.to_string().into(), *turn, 0).await? {
        Outcome::Written(written) => {
            *turn = written;
            if *revision > 0 {
                match state.store.kv.compact(*revision).await {
                    Ok(()) | Err(KvError::Compacted) => debug!(revision, "compacted"),
                    Err(why) => return Err(why),
                }
            }
            state.caches.forget(*revision);
        }
        Outcome::Differs(other) => {
            *turn = other.as_ref().map_or(0, |record| record.mod_revision);
            let compacted = other.and_then(|record| std::str::from_utf8(&record.value).ok()?.parse().ok());
            state.caches.forget(compacted.unwrap_or_default());
        }
    }
    *revision = now;
    Ok(())
}
