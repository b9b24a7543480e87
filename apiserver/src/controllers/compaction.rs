//! Compacts the store's revision history periodically (upstream's `compactor`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use crate::storage::{Cacher, KvError, Outcome};

/// How often the size of the writes is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// At each interval, compacts to the previous interval's revision. A key in the store elects one server to do it.
///
/// The store holds up to two intervals of history, so one ends early after writes of half of its limit.
pub(super) async fn run(cacher: Arc<Cacher>, interval: Duration) {
    if interval.is_zero() {
        return;
    }
    // Upstream's key, so that it also coordinates with kube-apiservers.
    let key = "compact_rev_key";
    let (mut key_revision, mut revision) = (0, 0);
    loop {
        let quota = timeout(POLL_INTERVAL, cacher.kv.quota()).await.ok().flatten();
        wait_until_due(interval, cacher.limit_history(quota), || cacher.written_bytes()).await;
        if let Err(why) = compact(&cacher, key, &mut key_revision, &mut revision).await {
            warn!(error = %why, "cannot compact the store");
        }
    }
}

async fn wait_until_due(interval: Duration, max_bytes: u64, written: impl Fn() -> u64) {
    let (began, first) = (Instant::now(), written());
    while began.elapsed() < interval && (max_bytes == 0 || written() - first <= max_bytes / 2) {
        sleep(POLL_INTERVAL.min(interval.saturating_sub(began.elapsed()))).await;
    }
}

async fn compact(
    cacher: &Cacher,
    key: &str,
    key_revision: &mut i64,
    revision: &mut i64,
) -> Result<(), KvError> {
    let now = cacher.kv.revision().await?;
    if *revision > now {
        // The store was restored. Other servers would take the lost revision for compacted, and expire every page.
        *revision = 0;
    }
    match cacher.kv.put(key, revision.to_string().into(), *key_revision, 0).await? {
        Outcome::Written(written) => {
            *key_revision = written;
            if *revision > 0 {
                match cacher.kv.compact(*revision).await {
                    Ok(()) | Err(KvError::Compacted) => debug!(revision, "compacted the store"),
                    Err(why) => return Err(why),
                }
            }
            cacher.set_compacted(*revision);
        }
        Outcome::Differs(other) => {
            *key_revision = other.as_ref().map_or(0, |record| record.mod_revision);
            let compacted = other.and_then(|record| std::str::from_utf8(&record.value).ok()?.parse().ok());
            cacher.set_compacted(compacted.unwrap_or_default());
        }
    }
    *revision = now;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_bytes_shorten_the_interval() {
        for (max_bytes, per_second, expected) in
            [(999, 0, 301), (999, 1, 301), (999, 5, 100), (0, 5, 301), (1, 5, 2)]
        {
            let began = Instant::now();
            let written = || 1_000_000 + per_second * began.elapsed().as_secs();
            wait_until_due(Duration::from_secs(301), max_bytes, written).await;
            assert_eq!(began.elapsed().as_secs(), expected);
        }
    }
}
