//! Fetches an issuer's JSON Web Key Set by OpenID Connect Discovery.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use process::jwt::VerifyingKey;
use process::{error_chain, https};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::config::Issuer;
use crate::error::Source;
use crate::tls;

/// Rate-limits fetches, which anybody can trigger with a forged token.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// For discovery and the key set together; requests wait no longer either.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// An issuer's cached keys. They are fetched again when none verifies a token.
pub(super) struct Keys {
    client: https::Client,
    issuer: String,
    discovery: String,
    ca: String,
    pub(super) known: ArcSwap<Vec<Key>>,
    /// The minimum time from the end of one fetch to the next.
    pub(super) min_fetch_interval: Duration,
    last: Mutex<watch::Receiver<Option<Fetched>>>,
}

pub(super) struct Key {
    pub(super) id: Option<String>,
    pub(super) key: VerifyingKey,
}

/// How a fetch ended, and when.
struct Fetched {
    at: Instant,
    result: Result<(), String>,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

/// A key set, kept as JSON because it may hold unsupported key types.
#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

impl Keys {
    pub(super) fn new(issuer: &Issuer) -> anyhow::Result<Self> {
        let discovery = if issuer.discovery_url.is_empty() {
            format!("{}/.well-known/openid-configuration", issuer.url.trim_end_matches('/'))
        } else {
            issuer.discovery_url.clone()
        };
        Ok(Self {
            client: https::client(
                tls::client(issuer.certificate_authority.as_bytes(), None)?,
                https::Options { proxy: https::Proxy::Environment, ..Default::default() },
            ),
            issuer: issuer.url.clone(),
            discovery,
            ca: issuer.certificate_authority.clone(),
            known: ArcSwap::default(),
            min_fetch_interval: MIN_FETCH_INTERVAL,
            last: Mutex::new(watch::channel(None).1),
        })
    }

    /// Whether both fetch from the same place, and trust the same CA.
    pub(super) fn has_same_source(&self, other: &Self) -> bool {
        self.issuer == other.issuer && self.discovery == other.discovery && self.ca == other.ca
    }

    /// Fetches the keys again, subject to the rate limit.
    pub(super) async fn refresh(self: &Arc<Self>) -> Result<(), String> {
        match self.fetch().wait_for(Option::is_some).await.as_deref() {
            Ok(Some(fetched)) => fetched.result.clone(),
            _ => Err("the keys could not be fetched".to_owned()),
        }
    }

    /// The running or recent fetch, else a new one. It continues if the waiting requests are cancelled.
    fn fetch(self: &Arc<Self>) -> watch::Receiver<Option<Fetched>> {
        let mut last = self.last.lock();
        let is_finished = last.has_changed().is_err(); // Its sender is gone.
        if is_finished
            && last.borrow().as_ref().is_none_or(|fetched| fetched.at.elapsed() >= self.min_fetch_interval)
        {
            let (sender, receiver) = watch::channel(None);
            *last = receiver;
            let keys = self.clone();
            // Ends in time by itself; the process ends without waiting for it.
            tokio::spawn(async move {
                let timed_out = |_| Err(format!("{} does not respond in time", keys.issuer));
                let result = timeout(RESPONSE_TIMEOUT, keys.published()).await.unwrap_or_else(timed_out);
                let result = result.map(|new| keys.known.store(new.into()));
                sender.send_replace(Some(Fetched { at: Instant::now(), result }));
            });
        }
        last.clone()
    }

    async fn published(&self) -> Result<Vec<Key>, String> {
        let found: Discovery = self.get(&self.discovery).await?;
        if found.issuer != self.issuer {
            return Err(format!(
                "the discovery document of issuer {:?} names the issuer {:?}",
                self.issuer, found.issuer
            ));
        }
        let KeySet { keys } = self.get(&found.jwks_uri).await?;
        let key = |jwk: Value| {
            Some(Key { key: VerifyingKey::from_jwk(&jwk).ok()?, id: jwk["kid"].as_str().map(str::to_owned) })
        };
        Ok(keys.into_iter().filter_map(key).collect())
    }

    async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, String> {
        let work = async {
            let request = http::Request::get(url).body(Default::default())?;
            let response = https::send(
                &self.client,
                request,
                http::StatusCode::is_success,
                MAX_RESPONSE_BYTES,
                RESPONSE_TIMEOUT,
            )
            .await?;
            Ok(serde_json::from_slice(response.body())?)
        };
        work.await.map_err(|error: Source| format!("GET {url}: {}", error_chain(&*error)))
    }
}
