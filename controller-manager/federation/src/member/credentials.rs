//! The token that the hub has for a member, and its renewal.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::{Client, Config, Credentials, Error, Protocol, Target, WriteOptions};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use serde_json::{Value, json};

use crate::names::{ACCOUNT, MANAGER, SYSTEM_NAMESPACE};

/// The requested lifetime of a token, which is also how long a hub may be down without losing its members.
const TOKEN_SECONDS: i64 = 30 * 24 * 60 * 60;
/// How far ahead of the hub's clock a new token may be issued.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);
/// This close to its expiry, a token is replaced whatever the member's clock shows.
const MIN_REMAINING_LIFE: SignedDuration = SignedDuration::from_hours(24);

/// A member's URL, CA and token.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct MemberCredentials {
    server: String,
    ca: Vec<u8>,
    token: String,
}

impl MemberCredentials {
    pub(super) fn new(server: &str, secret: &Secret) -> Option<Self> {
        let get = |key: &str| Some(secret.data.as_ref()?.get(key)?.0.clone());
        let token = String::from_utf8(get("token")?).ok()?.trim().to_owned();
        Some(Self { server: server.to_owned(), ca: get("ca.crt")?, token })
    }

    pub(super) fn config(&self) -> Config {
        Config {
            server: self.server.clone(),
            ca: self.ca.clone(),
            credentials: Credentials { token: Some(self.token.clone()), ..Credentials::default() },
            user_agent: MANAGER.to_owned(),
            protocol: Protocol::Rest,
            namespace: String::new(),
        }
    }

    /// Removes the token from an error's text. A proxy's error page may quote the request's headers, or their start.
    pub(super) fn redact(&self, text: &str) -> String {
        let start: String = self.token.chars().take(8).collect();
        let is_token = |word: &str| !start.is_empty() && word.contains(&start);
        Vec::from_iter(text.split(' ').map(|word| if is_token(word) { "[token]" } else { word })).join(" ")
    }

    /// When the token is to be renewed, which is after a tenth of its life, and when it expires. `None` if it does
    /// not say.
    pub(super) fn validity(&self) -> Option<(Timestamp, Timestamp)> {
        let issued = time_claim(&self.token, "iat")?;
        let expires = time_claim(&self.token, "exp")?;
        Some((issued.checked_add(expires.duration_since(issued) / 10).ok()?, expires))
    }
}

/// Gets a new token from the member and stores it on the hub. The old one stays valid, so any step may fail.
/// `expires` is the old one's expiry.
pub(super) async fn renew(
    member: &Client,
    hub: &Client,
    secret: &Secret,
    expires: Timestamp,
) -> Result<Secret, Error> {
    let target = Target::of::<ServiceAccount>().in_namespace(SYSTEM_NAMESPACE).named(ACCOUNT).sub("token");
    let spec = json!({"expirationSeconds": TOKEN_SECONDS});
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    let response = member.create(&target, request.to_string().into(), &WriteOptions::default()).await?;
    let response: Value = serde_json::from_slice(&response).unwrap_or_default();
    let token = response["status"]["token"].as_str().filter(|token| !token.is_empty());
    let token = token.ok_or_else(|| Error::Protocol("the TokenRequest response has no token".to_owned()))?;
    if is_premature(token, expires, Timestamp::now()) {
        return Err(Error::Config(
            "the member's clock is ahead of the hub's; keeping the old token".to_owned(),
        ));
    }

    let mut secret = secret.clone();
    secret.data.get_or_insert_default().insert("token".to_owned(), ByteString(token.into()));
    hub.api().update(&secret).await.map_err(Error::redacted)
}

/// Whether the member would reject a new token once its clock is corrected, while the old one can still serve. The hub
/// could not renew a rejected token, and would lose the member for as long as the clock was ahead.
fn is_premature(token: &str, old_expires: Timestamp, now: Timestamp) -> bool {
    time_claim(token, "iat").is_some_and(|issued| issued.duration_since(now) > MAX_CLOCK_SKEW)
        && old_expires.duration_since(now) > MIN_REMAINING_LIFE
}

fn time_claim(token: &str, name: &str) -> Option<Timestamp> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    Timestamp::from_second(claims[name].as_i64()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_token_is_redacted_even_if_it_is_cut_short() {
        let credentials = MemberCredentials {
            server: String::new(),
            ca: Vec::new(),
            token: "head.claims.signature".into(),
        };
        assert_eq!(credentials.redact("bad header: Bearer head.claims.sig"), "bad header: Bearer [token]");
    }

    #[test]
    fn a_token_is_due_after_a_tenth_of_the_life_it_states() {
        let validity = |claims: &str| {
            let token = format!("head.{}.signature", URL_SAFE_NO_PAD.encode(claims));
            let credentials = MemberCredentials { server: String::new(), ca: Vec::new(), token };
            credentials.validity().map(|(due, expires)| (due.as_second(), expires.as_second()))
        };
        assert_eq!(validity(r#"{"iat": 1000, "exp": 1600}"#), Some((1060, 1600)));
        for claims in [r#"{"iat": 1000}"#, r#"{"iat": 0, "exp": 9223372036854775807}"#, "text"] {
            assert_eq!(validity(claims), None, "{claims}");
        }
    }

    #[test]
    fn a_token_from_a_fast_clock_replaces_only_one_that_is_about_to_expire() {
        for (issued, old_expires, expected) in
            [(36_000, TOKEN_SECONDS, true), (36_000, 3600, false), (60, TOKEN_SECONDS, false)]
        {
            let token =
                format!("head.{}.signature", URL_SAFE_NO_PAD.encode(json!({"iat": issued}).to_string()));
            let old_expires = Timestamp::from_second(old_expires).unwrap();
            assert_eq!(
                is_premature(&token, old_expires, Timestamp::UNIX_EPOCH),
                expected,
                "{issued} {old_expires}"
            );
        }
    }
}
