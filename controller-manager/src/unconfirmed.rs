//! Remembers the owners for which a pod's creation got no response. Such a pod has a generated name, and the watch
//! that would show it has usually broken too, so a plan from the cache alone would create it again.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Owners that were not synced for this long are taken to be deleted.
const RETENTION: Duration = Duration::from_secs(3600);

/// When each owner last lost a response, by its UID.
#[derive(Debug, Default)]
pub(crate) struct UnconfirmedCreations(Mutex<HashMap<String, Instant>>);

impl UnconfirmedCreations {
    pub(crate) fn insert(&self, owner: &str, now: Instant) {
        let mut owners = self.0.lock();
        // Only before the map grows, since an outage brings many owners at once.
        if owners.len() == owners.capacity() {
            owners.retain(|_, since| now - *since < RETENTION);
        }
        owners.insert(owner.to_owned(), now);
    }

    pub(crate) fn since(&self, owner: &str) -> Option<Instant> {
        self.0.lock().get(owner).copied()
    }

    pub(crate) fn remove(&self, owner: &str) {
        self.0.lock().remove(owner);
    }
}
