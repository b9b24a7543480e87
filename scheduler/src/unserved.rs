//! APIs that the API server may have turned off. Their caches stay empty, which must not pass for "no objects".

use std::time::Duration;

use client::{Cache, Client, Error, ListOptions, Object, Target};
use futures_util::FutureExt;

/// How long a first list is awaited before the server is asked whether it allows it.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Fails, with a message for a pod's event, if the scheduler has started without this cache and it is still unsynced.
pub(crate) fn require<K: Object>(cache: &Cache<K>) -> Result<(), String> {
    // A task that has used up its cooperative budget would find even a synced cache pending.
    tokio::task::unconstrained(cache.synced())
        .now_or_never()
        .ok_or_else(|| format!("the API server does not serve {}/{}", K::API_VERSION, K::URL_PATH_SEGMENT))
}

/// Ends when a list of one of the collections fails with an error that `is_final`.
pub(crate) async fn probe(client: &Client, targets: &[Target], is_final: fn(&Error) -> bool) -> Error {
    let options = ListOptions { limit: 1, ..ListOptions::default() };
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        for target in targets {
            if let Err(error) = client.list(target, &options).await
                && is_final(&error)
            {
                return error;
            }
        }
    }
}
