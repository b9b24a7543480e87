//! Loads the Secret that `--client-revocation-list` names, and each change of it.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use process::Drain;
use process::health::Check;
use tracing::info;

use super::Loopback;
use crate::auth::Authenticator;
use crate::metrics::REVOCATION_LIST_REVISION;
use crate::revocation::RevocationList;

const NAMESPACE: &str = "kube-system";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the list current until shutdown. `loaded` passes once there is one.
pub(super) fn spawn(
    drain: &Drain,
    client: Loopback,
    name: String,
    authenticator: Arc<Authenticator>,
    loaded: Check,
) {
    let reported = REVOCATION_LIST_REVISION.with_label_values(&[&name]);
    drain.spawn_until_drain("revocation list", async move {
        let cache = client.cache("", "secrets", RETRY_INTERVAL).await;
        let (mut changes, mut applied) = (cache.subscribe(), None);
        loop {
            let object = cache.get(NAMESPACE, &name);
            let revision = object.as_ref().map_or(0, |object| object.revision);
            match cache.check_readable(NAMESPACE, &name) {
                Err(error) => loaded.fail(error.to_string()),
                Ok(()) if applied == Some(revision) => loaded.pass(),
                Ok(()) => {
                    let secret = object.and_then(|object| object.typed::<Secret>()).unwrap_or_default();
                    authenticator.revocations.replace(RevocationList::parse(&secret));
                    info!(revision, "loaded the certificate revocation list");
                    applied = Some(revision);
                    reported.set(revision);
                    loaded.pass();
                }
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    });
}
