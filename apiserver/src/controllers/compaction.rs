//! Lets the store forget what is older than watchers can ask for.

use std::time::Duration;

use tracing::{debug, warn};

use super::Loopback;
use crate::storage::{KvError, Outcome};

/// Forgets, at each interval, everything before the interval. Several servers agree through a key on who does it.
pub(super) async fn keep(client: Loopback, interval: Duration) {
    if interval.is_zero() {
        return;
    }
    // As upstream's, so that servers of both kinds take turns.
    let key = "compact_rev_key";
    let (mut turn, mut revision) = (0, 0);
    loop {
        tokio::time::sleep(interval).await;
        match compact(&client, key, &mut turn, &mut revision).await {
            Ok(()) => {}
            Err(why) => warn!(%why, "cannot compact the store"),
        }
    }
}

async fn compact(client: &Loopback, key: &str, turn: &mut i64, revision: &mut i64) -> Result<(), KvError> {
    let now = client.store.kv.revision().await?;
    match client.store.kv.put(key, revision.to_string().into(), *turn, 0).await? {
        Outcome::Written(written) => {
            *turn = written;
            if *revision > 0 {
                match client.store.kv.compact(*revision).await {
                    Ok(()) | Err(KvError::Compacted) => debug!(revision, "compacted"),
                    Err(why) => return Err(why),
                }
            }
            client.caches.forget(*revision);
        }
        Outcome::Differs(other) => {
            *turn = other.as_ref().map_or(0, |record| record.mod_revision);
            let compacted = other.and_then(|record| std::str::from_utf8(&record.value).ok()?.parse().ok());
            client.caches.forget(compacted.unwrap_or_default());
        }
    }
    *revision = now;
    Ok(())
}
