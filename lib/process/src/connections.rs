//! A server's open connections, which it can shut down one by one so that its clients do not all reconnect at once.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::Drain;

/// Upstream ends at least 200 watches a second, so that a small cluster does not wait for the grace period. A node's
/// connection has five or more, and moving it costs the servers about 4 ms of CPU.
const MAX_SPACING: Duration = Duration::from_millis(25);

/// The drain of each connection, by its client's address. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Connections(Arc<Mutex<HashMap<SocketAddr, Drain>>>);

impl Connections {
    /// Begins the drain of each open connection, at an even rate and within `grace_period`.
    pub async fn drain_gradually(&self, grace_period: Duration) {
        let open = std::mem::take(&mut *self.0.lock());
        let spacing = MAX_SPACING.min(grace_period / open.len().max(1) as u32);
        let mut due = Instant::now();
        for drain in open.into_values() {
            sleep_until(due).await;
            drain.begin();
            due += spacing;
        }
    }

    pub(crate) fn register(&self, address: SocketAddr, drain: Drain) -> Registration {
        self.0.lock().insert(address, drain);
        Registration { connections: self.clone(), address }
    }
}

/// Removes a connection when it is dropped.
pub(crate) struct Registration {
    connections: Connections,
    address: SocketAddr,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.connections.0.lock().remove(&self.address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn open_connections_drain_evenly_and_at_least_40_a_second() {
        for (grace_millis, expected) in [(0, 100), (400, 26), (60_000, 5)] {
            let connections = Connections::default();
            let drains = [(); 150].map(|()| Drain::new());
            let register = |(port, drain)| connections.register(([127, 0, 0, 1], port).into(), drain);
            let mut open: Vec<_> = (0..).zip(drains.clone()).map(register).collect();
            open.truncate(100);
            let draining = connections.drain_gradually(Duration::from_millis(grace_millis));
            let _ = tokio::time::timeout(Duration::from_millis(102), draining).await;
            assert_eq!(drains.iter().filter(|drain| drain.is_draining()).count(), expected);
        }
    }
}
