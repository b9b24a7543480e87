//! Whether a resumed watch continues the history that a reflector has seen. After a restore without a revision bump,
//! other writes reach the same resourceVersions again. client-go has no counterpart.

use std::time::Duration;

use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::transport::EventStream;

/// A watch that the server has accepted.
pub(crate) struct OpenWatch {
    pub(crate) events: EventStream,
    /// `None` over REST, and from older servers.
    pub(crate) store: Option<StoreUptime>,
}

impl OpenWatch {
    pub(crate) fn map(self, wrap: impl FnOnce(EventStream) -> EventStream) -> Self {
        Self { events: wrap(self.events), store: self.store }
    }
}

/// The store behind a watch, and for how long it is known not to have been restored.
#[derive(Clone, Copy)]
pub(crate) struct StoreUptime {
    cluster: u64,
    uptime: Duration,
}

impl StoreUptime {
    /// The store behind a [`crate::transport::Transport`], which is never restored.
    pub(crate) const SIMULATED: Self = Self { cluster: 0, uptime: Duration::MAX };

    pub(crate) fn parse(metadata: &MetadataMap) -> Option<Self> {
        let number = |key: &str| metadata.get(key)?.to_str().ok()?.parse::<u64>().ok();
        let uptime = Duration::from_millis(number("windlass-store-uptime-ms")?);
        Some(Self { cluster: number("windlass-store-cluster")?, uptime })
    }
}

/// Where and when a reflector's resourceVersion was last known to be valid.
pub(crate) struct Continuity {
    /// The store cluster of the last watch, if its server named one.
    cluster: Option<u64>,
    /// The time of the last list, event or bookmark. The end of a stream may be noticed much later.
    pub(crate) confirmed: Instant,
}

impl Continuity {
    /// The state after a list.
    pub(crate) fn new(now: Instant) -> Self {
        Self { cluster: None, confirmed: now }
    }

    /// Whether the next watch can be expected to show if there was a restore.
    pub(crate) fn is_verifiable(&self) -> bool {
        self.cluster.is_some()
    }

    /// Moves on to a new watch; false if the store may have been restored or replaced, which takes a list.
    pub(crate) fn resume(&mut self, store: Option<StoreUptime>, now: Instant) -> bool {
        let cluster = store.map(|store| store.cluster);
        let before = std::mem::replace(self, Self { cluster, confirmed: now });
        before.cluster.is_none_or(|before| Some(before) == cluster)
            && store.is_none_or(|store| store.uptime >= now - before.confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_resumes_only_on_a_store_that_ran_through_the_outage() {
        let store = |cluster, seconds| Some(StoreUptime { cluster, uptime: Duration::from_secs(seconds) });
        let start = Instant::now();
        for (case, before, after, resumes) in [
            ("a restarted API server", store(1, 5), store(1, 15), true),
            ("a restore that keeps the cluster ID", store(1, 5), store(1, 9), false),
            ("a store that was restored beforehand", store(1, 5), store(2, 99), false),
            ("a move to an older server", store(1, 5), None, false),
            ("a move from an older server", None, store(1, 15), true),
            ("an upgrade with a restore", None, store(1, 9), false),
            ("a timeout over REST", None, None, true),
        ] {
            let mut continuity = Continuity::new(start);
            assert!(continuity.resume(before, start));
            assert_eq!(continuity.resume(after, start + Duration::from_secs(10)), resumes, "{case}");
        }
    }
}
