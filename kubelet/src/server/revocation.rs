//! Asks the API server whether a client certificate is revoked, which upstream does not. Authorization would not find
//! out: it skips the review for `system:masters`.

use std::collections::HashMap;
use std::time::Duration;

use client::delegation::User;
use client::{Client, Target, WriteOptions};
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use tracing::warn;

/// The key in a user's `extra` for the client certificate, as base64 of its DER.
pub(super) const CERTIFICATE: &str = defaults::key::CLIENT_CERTIFICATE;
const RESULT_TTL: Duration = Duration::from_secs(30);
const REVIEW_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the last result stands after a review has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const MAX_CACHE_ENTRIES: usize = 1_000;

/// The last result for each certificate, and when to ask again.
#[derive(Default)]
pub(super) struct RevocationCache(Mutex<HashMap<User, (bool, Instant)>>);

impl RevocationCache {
    /// Awaits `review` unless a result is cached. If it fails, the last result stands and an unknown certificate
    /// passes, so that administrators keep their access while the API is down.
    pub(super) async fn is_revoked(
        &self,
        user: &User,
        review: impl Future<Output = anyhow::Result<bool>>,
    ) -> bool {
        let cached = self.0.lock().get(user).copied();
        if let Some((is_revoked, _)) = cached.filter(|(_, until)| Instant::now() < *until) {
            return is_revoked;
        }
        let result = timeout(REVIEW_TIMEOUT, review).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let mut entries = self.0.lock();
        let (is_revoked, ttl) = match result {
            Ok(is_revoked) => (is_revoked, RESULT_TTL),
            Err(error) => {
                warn!(user = user.username, %error, "cannot check whether a client certificate is revoked");
                (entries.get(user).is_some_and(|(is_revoked, _)| *is_revoked), RETRY_INTERVAL)
            }
        };
        if entries.len() >= MAX_CACHE_ENTRIES {
            let revoked = entries.drain().filter(|(_, (is_revoked, _))| *is_revoked);
            *entries = revoked.take(MAX_CACHE_ENTRIES / 2).collect();
        }
        entries.insert(user.clone(), (is_revoked, Instant::now() + ttl));
        is_revoked
    }
}

/// Whether the API server reports the [`CERTIFICATE`] of `user` as revoked. One without a revocation list never does.
pub(super) async fn review(client: &Client, user: &User) -> anyhow::Result<bool> {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
        "spec": {
            "user": user.username, "groups": user.groups, "extra": user.extra,
            "nonResourceAttributes": {"verb": "get", "path": "/healthz"},
        },
    });
    let target = Target::of::<SubjectAccessReview>();
    let response = client.create(&target, review.to_string().into(), &WriteOptions::default()).await?;
    let response: Value = serde_json::from_slice(&response)?;
    Ok(response["status"]["reason"]
        .as_str()
        .is_some_and(|reason| reason.starts_with(defaults::message::REVOKED)))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_outage_admits_all_but_the_certificates_that_are_known_to_be_revoked() {
        let [old, new] = ["old", "new"].map(|certificate| User {
            extra: [(CERTIFICATE.to_owned(), vec![certificate.to_owned()])].into(),
            ..User::default()
        });
        let cache = RevocationCache::default();
        assert!(!cache.is_revoked(&old, ready(Ok(false))).await);
        assert!(!cache.is_revoked(&old, ready(Ok(true))).await, "the result is cached");
        advance(RESULT_TTL).await;
        assert!(cache.is_revoked(&old, ready(Ok(true))).await);

        for number in 0..MAX_CACHE_ENTRIES {
            cache
                .is_revoked(&User { username: number.to_string(), ..User::default() }, ready(Ok(false)))
                .await;
        }
        advance(RESULT_TTL).await;
        assert!(cache.is_revoked(&old, pending()).await && !cache.is_revoked(&new, pending()).await);
        advance(RETRY_INTERVAL).await;
        assert!(!cache.is_revoked(&old, ready(Ok(false))).await, "the revocation was undone");
    }
}
