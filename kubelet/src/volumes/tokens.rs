//! Pods' ServiceAccount tokens, cached and renewed before they expire. Upstream: `pkg/kubelet/token`.

use std::collections::HashMap;
use std::sync::Arc;

use client::{Error, Object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use crate::cluster::{Cluster, key_in_namespace};
use crate::spec;

/// The lifetime of a token whose projection specifies none.
const DEFAULT_EXPIRATION_SECONDS: i64 = 3600;
/// A token is renewed after this time, however long it is valid.
const MAX_TOKEN_AGE: SignedDuration = SignedDuration::from_hours(24);
/// By how much the clocks of a node and a control plane may differ. Validators allow a token this much leeway.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);
/// A fifth of the shortest lifetime that a token may have.
const MIN_TIME_LEFT: SignedDuration = SignedDuration::from_mins(2);

/// Pod UID, audience and lifetime in seconds.
type TokenKey = (String, String, i64);

struct Token {
    text: String,
    renew_at: Timestamp,
    expires_at: Timestamp,
}

impl Token {
    /// When to renew a token that was requested for `seconds`. One that has more left than that is from a clock that
    /// was ahead, and is not valid yet.
    fn due_at(&self, seconds: i64, now: Timestamp) -> Timestamp {
        let lifetime = SignedDuration::from_secs(seconds).saturating_add(MAX_CLOCK_SKEW);
        if now.duration_until(self.expires_at) > lifetime {
            return now;
        }

        // `renew_at` is by the node's clock, which may have been ahead.
        self.renew_at.min(self.expires_at.checked_sub(MIN_TIME_LEFT).unwrap_or(self.expires_at))
    }
}

/// The tokens in use, by pod.
pub(crate) struct TokenManager {
    cluster: Arc<dyn Cluster>,
    known: Mutex<HashMap<TokenKey, Token>>,
}

impl TokenManager {
    pub(crate) fn new(cluster: Arc<dyn Cluster>) -> Self {
        Self { cluster, known: Mutex::default() }
    }

    /// A token and its expiry. It has a fifth of its lifetime left, or less while the API server is unreachable.
    pub(crate) async fn get(
        &self,
        pod: &Pod,
        audience: String,
        seconds: Option<i64>,
    ) -> Result<(String, Timestamp), Error> {
        let seconds = seconds.unwrap_or(DEFAULT_EXPIRATION_SECONDS);
        let which = (pod.uid().to_owned(), audience.clone(), seconds);
        let now = Timestamp::now();
        let old = {
            let known = self.known.lock();
            let old = known.get(&which).filter(|token| now < token.expires_at);
            if let Some(token) = old.filter(|token| now < token.due_at(seconds, now)) {
                return Ok((token.text.clone(), token.expires_at));
            }
            old.map(|token| (token.text.clone(), token.expires_at))
        };
        let account =
            key_in_namespace(pod, spec::of(pod).service_account_name.as_deref().unwrap_or("default"));
        let response = match self.cluster.token(&account, request(pod, audience, seconds)).await {
            Ok(response) => response,
            Err(error) => return old.ok_or(error),
        };
        let asked = || now.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX);
        let expires_at = response.expiration_timestamp.map_or_else(asked, |time| time.0);
        let text = response.token.unwrap_or_default();
        let renew_at =
            now + (expires_at.duration_since(now) * 4 / 5).clamp(SignedDuration::ZERO, MAX_TOKEN_AGE);
        self.known.lock().insert(which, Token { text: text.clone(), renew_at, expires_at });
        Ok((text, expires_at))
    }

    /// When the first token of a pod must be renewed.
    pub(crate) fn renew_at(&self, uid: &str) -> Option<Timestamp> {
        let known = self.known.lock();
        let now = Timestamp::now();
        let own = known.iter().filter(|((owner, _, _), _)| owner == uid);
        own.map(|((_, _, seconds), token)| token.due_at(*seconds, now)).min()
    }

    /// Drops the tokens of a pod that is gone.
    pub(crate) fn forget(&self, uid: &str) {
        self.known.lock().retain(|(owner, _, _), _| owner != uid);
    }
}

/// A request for a token that is bound to the pod.
fn request(pod: &Pod, audience: String, seconds: i64) -> TokenRequest {
    let bound = BoundObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
    };
    TokenRequest {
        spec: Some(TokenRequestSpec {
            audiences: (!audience.is_empty()).then(|| vec![audience]),
            bound_object_ref: Some(bound),
            expiration_seconds: Some(seconds),
        }),
        ..TokenRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_renewed_in_time_whichever_clock_was_ahead() {
        let at = |minute: i64| Timestamp::from_second(minute * 60).unwrap();
        let token = Token { text: String::new(), renew_at: at(648), expires_at: at(660) };

        for (now, due) in [(600, 648), (599, 648), (590, 590), (0, 0)] {
            assert_eq!(token.due_at(3600, at(now)), at(due), "{now}");
        }

        let from_a_fast_node = Token { renew_at: at(1200), ..token };
        assert_eq!(from_a_fast_node.due_at(3600, at(600)), at(658));
    }
}
