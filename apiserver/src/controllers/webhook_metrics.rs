//! Drops the metric series of deleted admission webhooks.

use std::collections::HashSet;
use std::time::Duration;

use api::json::JsonExt;

use super::Loopback;
use crate::metrics;

const GROUP: &str = "admissionregistration.k8s.io";
/// Long enough that a configuration which is deleted and created again seldom loses its counts.
const INTERVAL: Duration = Duration::from_secs(600);

/// Runs until shutdown.
pub(super) async fn run(client: Loopback) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut names = HashSet::<String>::from_iter(client.handlers.static_webhooks());
        for plural in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
            let cache = client.cache(GROUP, plural, INTERVAL).await;
            for object in cache.list("") {
                let value = object.value();
                names.extend(value["webhooks"].items().iter().map(|hook| hook["name"].str().to_owned()));
            }
        }
        metrics::retain_webhooks(|name| names.contains(name));
    }
}
