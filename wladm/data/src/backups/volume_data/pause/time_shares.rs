//! Divides the time for hooks and stops among the namespaces, so that tenants cannot make a scheduled backup late.

use std::collections::BTreeMap;
use std::time::Duration;

use wladm_host::config::BackupConfig;

/// A namespace's pre hooks and stops may take this part of the time that the others have left, and its post hooks as
/// much again. Neither is charged to their nodes.
const NAMESPACE_SHARE: u32 = 3;
/// No scheduled backup counts as late sooner.
const MIN_SCHEDULE_WINDOW: Duration = Duration::from_mins(15);

/// The time of one backup.
pub(super) struct TimeShares {
    total: Duration,
    spent: BTreeMap<String, Duration>,
}

impl TimeShares {
    pub(super) fn new(config: &BackupConfig) -> Self {
        let interval =
            config.volumes.as_ref().map_or(Duration::MAX, |volumes| volumes.interval.0.unsigned_abs());
        let window = config.node_timeout().min(interval.max(MIN_SCHEDULE_WINDOW));

        // A quarter stays for the copies.
        Self { total: window / 4 * 3, spent: BTreeMap::new() }
    }

    /// The limit of the namespace whose turn it is.
    pub(super) fn share(&self, namespace: &str) -> Duration {
        let others = self.spent.iter().filter(|(name, _)| *name != namespace).map(|(_, spent)| *spent).sum();
        self.total.saturating_sub(others) / NAMESPACE_SHARE
    }

    pub(super) fn remaining(&self, namespace: &str) -> Duration {
        self.share(namespace).saturating_sub(self.spent.get(namespace).copied().unwrap_or_default())
    }

    pub(super) fn spend(&mut self, namespace: String, time: Duration) {
        *self.spent.entry(namespace).or_default() += time;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_slow_namespaces_leaves_a_quarter_for_the_copies() {
        let mut time = TimeShares::new(&BackupConfig::default());
        assert_eq!(time.remaining("first"), Duration::from_mins(15));

        for namespace in (0..50).map(|number| number.to_string()) {
            let with_post_hooks = 2 * time.remaining(&namespace);
            time.spend(namespace.clone(), with_post_hooks);
            assert!(time.remaining(&namespace).is_zero());
        }
        assert!(time.spent.values().sum::<Duration>() <= Duration::from_mins(45));
    }
}
