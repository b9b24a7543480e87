//! Ends a wait as soon as one of the host's components keeps exiting.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Result, bail};

use super::supervisor::{ServiceHealth, Supervisor};
use crate::config::Component;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A component that exits so often during one wait is not waited for any longer.
const MAX_EXITS: u32 = 3;

/// Runs `wait`, which must be safe to cancel, and fails early on a crash loop.
pub async fn abort_on<T>(supervisor: Supervisor, wait: impl Future<Output = Result<T>>) -> Result<T> {
    let watch = async {
        let mut exits = Exits::default();
        loop {
            if let Some(name) = exits.observe(&supervisor.observe()?) {
                bail!("the {name} keeps exiting");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        result = wait => result,
        failure = watch => failure,
    }
}

/// The lowest restart count seen of each component. A supervisor resets the count when a service is replaced.
#[derive(Default)]
struct Exits(HashMap<String, u32>);

impl Exits {
    /// Returns the first component that is in a crash loop.
    fn observe(&mut self, services: &[ServiceHealth]) -> Option<String> {
        let is_component = |name: &str| Component::ALL.into_iter().any(|one| one.name() == name);
        services.iter().filter(|one| is_component(&one.name)).find_map(|service| {
            let lowest = self.0.entry(service.name.clone()).or_insert(service.restarts);
            *lowest = service.restarts.min(*lowest);
            (service.restarts - *lowest >= MAX_EXITS).then(|| service.name.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_components_exits_during_the_wait_count() {
        let first_failure = |name: &str, counts: &[u32]| {
            let mut exits = Exits::default();
            let health =
                |restarts| ServiceHealth { name: name.into(), state: String::new(), is_up: true, restarts };
            counts.iter().position(|count| exits.observe(&[health(*count)]).is_some())
        };
        assert_eq!(first_failure("apiserver", &[40, 41, 42, 42]), None);
        assert_eq!(first_failure("apiserver", &[40, 42, 43]), Some(2));
        assert_eq!(first_failure("apiserver", &[40, 0, 2, 3]), Some(3));
        // The import is retried until containerd listens.
        assert_eq!(first_failure("pause-image", &[0, 9]), None);
    }
}
