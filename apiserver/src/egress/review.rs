//! The client of token, authorization and image policy webhooks, with retries and a TTL cache (upstream's
//! `GenericWebhook`).

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use process::{Backoff, error_chain};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::CallError;
use super::kubeconfig::{self, Remote};
use crate::offload;

/// Size of the response cache, which is cleared when full.
const CACHE_CAPACITY: usize = 10_000;
/// A larger status is not cached.
const MAX_CACHED_BYTES: usize = 16 << 10;
/// Retries after a failed call.
const MAX_RETRIES: u32 = 3;
const DEFAULT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(400));
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends reviews to one webhook.
pub(crate) struct ReviewClient {
    pub(crate) api_version: String,
    /// The timeout of all attempts together.
    pub(crate) timeout: Duration,
    pub(crate) backoff: Backoff,
    server: Remote,
    ttls: Ttls,
    /// Review status and time of arrival, keyed by the review's digest because it may hold a token.
    responses: Mutex<HashMap<[u8; 32], (Value, Instant)>>,
}

/// How long a response is cached, by its `status.allowed`.
pub(crate) struct Ttls {
    pub(crate) allowed: Duration,
    pub(crate) denied: Duration,
}

impl ReviewClient {
    /// Reads the webhook's kubeconfig.
    pub(crate) fn new(kubeconfig: &Path, api_version: String, ttls: Ttls) -> anyhow::Result<Self> {
        let (server, responses) = (kubeconfig::read(kubeconfig)?, Mutex::default());
        Ok(Self { api_version, timeout: DEFAULT_TIMEOUT, backoff: DEFAULT_BACKOFF, server, ttls, responses })
    }

    /// The status of a review, from the cache or the webhook. Failures are not cached.
    pub(crate) async fn review<T: DeserializeOwned + Default>(
        &self,
        kind: &str,
        spec: Value,
    ) -> Result<T, String> {
        let review =
            Bytes::from(json!({"apiVersion": self.api_version, "kind": kind, "spec": spec}).to_string());
        let digest = Sha256::digest(&review).into();
        if let Some((status, arrived)) = self.responses.lock().get(&digest)
            && arrived.elapsed()
                < if status["allowed"] == true { self.ttls.allowed } else { self.ttls.denied }
        {
            return parse(status);
        }
        // The wait for a thread must not count as the webhook's time: a timeout may mean that it is ignored.
        let response = offload::io(tokio::time::timeout(self.timeout, self.post(review)))
            .await
            .unwrap_or(Err(CallError::Timeout))
            .map_err(|error| error_chain(&error))?;
        let response: Value = serde_json::from_slice(&response).map_err(|error| error.to_string())?;
        let status = parse(&response["status"])?;
        if response["status"].to_string().len() > MAX_CACHED_BYTES {
            return Ok(status);
        }
        let mut responses = self.responses.lock();
        if responses.len() >= CACHE_CAPACITY {
            responses.clear();
        }
        responses.insert(digest, (response["status"].clone(), Instant::now()));
        Ok(status)
    }

    async fn post(&self, review: Bytes) -> Result<Bytes, CallError> {
        let mut pauses = (1..=MAX_RETRIES).map(|failures| self.backoff.delay(failures));
        loop {
            match self.server.post(review.clone()).await {
                Ok(response) => return Ok(response),
                Err(why) => tokio::time::sleep(pauses.next().ok_or(why)?).await,
            }
        }
    }
}

/// Decodes a status. A field of the wrong type fails the review: skipping `audiences` or `denied` would widen it.
pub(crate) fn parse<T: DeserializeOwned + Default>(status: &Value) -> Result<T, String> {
    let status = Option::<T>::deserialize(status).map_err(|error| format!("malformed status: {error}"))?;
    Ok(status.unwrap_or_default())
}
