//! Serializes orders that share a host, each of which would deactivate the other's authorization.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct HostLocks {
    locked: Mutex<BTreeSet<String>>,
    released: Notify,
}

pub(crate) struct Guard<'a>(&'a HostLocks, &'a BTreeSet<String>);

impl HostLocks {
    pub(crate) async fn lock<'a>(&'a self, hosts: &'a BTreeSet<String>) -> Guard<'a> {
        loop {
            let released = self.released.notified();
            {
                let mut locked = self.locked.lock();
                if locked.is_disjoint(hosts) {
                    locked.extend(hosts.iter().cloned());
                    return Guard(self, hosts);
                }
            }
            released.await;
        }
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.0.locked.lock().retain(|host| !self.1.contains(host));
        self.0.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_orders_that_share_a_host_wait() {
        let [ab, bc, cd] =
            ["ab", "bc", "cd"].map(|hosts| hosts.chars().map(String::from).collect::<BTreeSet<_>>());
        let locks = HostLocks::default();
        let first = locks.lock(&ab).now_or_never();
        let mut second = Box::pin(locks.lock(&bc));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(locks.lock(&cd).now_or_never().is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
