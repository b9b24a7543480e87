//! The task of one `podCertificate` source: it obtains a certificate, and renews it for as long as the pod runs.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::{Cache, Client, Key, Object};
use futures_util::future::OptionFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use process::{Backoff, error_chain};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::State;
use super::credential::Credential;
use super::keys::PrivateKey;
use super::request::Request;
use crate::cluster::events::Events;
use crate::error::{Context, Result};
use crate::spec::budget::truncated;
use crate::volumes::watches::Listener;

/// The back-off after a request could not be created, or was deleted.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(120));
/// The least time between two keys of a source, whatever a signer or a clock says. The API server lets no signer ask
/// for an earlier renewal.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// A renewal begins at a random time up to this long after `beginRefreshAt`.
const MAX_JITTER: Duration = Duration::from_secs(5 * 60);
/// A renewal that has taken this long is reported.
const OVERDUE_AFTER: Duration = Duration::from_secs(10 * 60);
/// How soon a step of the wall clock is noticed.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const MAX_MESSAGE_BYTES: usize = 1024;

/// What the sources of a pod share.
pub(super) struct Owner {
    pub(super) client: Client,
    pub(super) events: Events,
    pub(super) nodes: Cache<Node>,
    pub(super) node: Key,
    pub(super) pod: Arc<Pod>,
    /// Notified when a source has a new certificate.
    pub(super) listeners: Vec<Arc<Listener>>,
    /// Lets one source at a time generate a key, so that other pods wait behind at most one.
    pub(super) key_turn: tokio::sync::Mutex<()>,
}

/// Keeps the certificate of one source current.
pub(super) struct Renewal {
    pub(super) owner: Arc<Owner>,
    pub(super) source: PodCertificateProjection,
    /// Where the credential is saved.
    pub(super) file: PathBuf,
    pub(super) state: watch::Sender<State>,
}

/// What the attempts to obtain one certificate share.
struct Attempts {
    key: Option<PrivateKey>,
    /// When the request was created, at the latest.
    created_at: Instant,
}

impl Renewal {
    /// Never returns. The old certificate stays in use until there is a new one.
    pub(super) async fn run(self) {
        loop {
            let current = self.state.borrow().credential().cloned();
            OptionFuture::from(current.as_ref().map(|current| reach_age(current, current.renew_after))).await;
            let credential = tokio::select! {
                credential = self.obtain() => credential,
                never = self.report_delay(current.as_deref()) => match never {},
            };

            if let Err(error) = credential.save(&self.file) {
                warn!(pod = %self.owner.pod.key(), %error, "cannot save a pod certificate for the next kubelet");
            }
            self.state.send_replace(State::Issued(Arc::new(credential)));
            self.owner.listeners.iter().for_each(|listener| listener.notify());
            sleep(MIN_RENEWAL_INTERVAL).await;
        }
    }

    /// Retries with one key until a certificate is issued. After a denial or a failure it never returns.
    async fn obtain(&self) -> Credential {
        let mut attempts = Attempts { key: None, created_at: Instant::now() };
        let mut delay = RETRY.initial;
        loop {
            match self.attempt(&mut attempts).await {
                Ok(Some(credential)) => return credential,
                Ok(None) => return std::future::pending().await,
                Err(error) => {
                    let error = error_chain(&error);
                    warn!(pod = %self.owner.pod.key(), error, "cannot obtain a pod certificate; retrying");
                    self.explain(State::Pending(Some(error)));
                }
            }
            sleep(delay.mul_f64(rand::random_range(1.0..1.5))).await;
            delay = RETRY.next(delay);
        }
    }

    /// Creates the request unless it exists, and waits for the signer. `None` if that does not issue a certificate.
    async fn attempt(&self, attempts: &mut Attempts) -> Result<Option<Credential>> {
        let Owner { client, nodes, node, pod, key_turn, .. } = &*self.owner;
        nodes.synced().await;
        let node = nodes.get(node).ok_or("the Node is not registered yet")?;
        let key = match &mut attempts.key {
            Some(key) => key,
            none => {
                let _turn = key_turn.lock().await;
                none.insert(
                    PrivateKey::generate(&self.source.key_type).await.context("while generating keypair")?,
                )
            }
        };

        let request = Request { client, pod, source: &self.source, stub: &key.stub_request };
        let created = request.create(&node).await;
        // A create that has failed may have been applied.
        if !matches!(created, Ok(false)) {
            attempts.created_at = Instant::now();
        }
        created?;
        self.explain(State::Pending(None));

        let stored = request.decided(node.name()).await?;
        if let Some(decision) = stored.decision().filter(|decision| decision.type_ != "Issued") {
            self.report_rejection(&request.name(), decision);
            return Ok(None);
        }
        let created = stored.metadata.creation_timestamp.as_ref().map_or(Timestamp::MIN, |time| time.0);
        let server_time = created.checked_add(attempts.created_at.elapsed()).unwrap_or(created);
        let jitter = MAX_JITTER.mul_f64(rand::random());
        Ok(Some(Credential::new(key, &stored.status, server_time, jitter)?))
    }

    /// Says why the source has no certificate, unless it has one.
    fn explain(&self, reason: State) {
        if self.state.borrow().credential().is_none() {
            self.state.send_replace(reason);
        }
    }

    fn report_rejection(&self, name: &str, decision: &Condition) {
        let Owner { events, pod, .. } = &*self.owner;
        let message = truncated(decision.message.clone(), MAX_MESSAGE_BYTES);
        let details = format!("reason={:?}, message={message:?}", decision.reason);
        let (verb, adjective) =
            if decision.type_ == "Denied" { ("was denied", "denied") } else { ("failed", "failed") };

        let event = format!("PodCertificateRequest {}/{name} {verb}, {details}", pod.namespace());
        events.warning(pod, &decision.type_, event);
        self.explain(State::Rejected(format!(
            "PodCertificateRequest was permanently {adjective}: reason={:?} message={message:?}",
            decision.reason
        )));
    }

    /// Records an event when the renewal of a certificate is overdue, and one when the certificate has expired.
    async fn report_delay(&self, current: Option<&Credential>) -> Infallible {
        let Owner { events, pod, .. } = &*self.owner;
        if let Some(current) = current {
            let mut delays = [
                (current.renew_after + OVERDUE_AFTER, "CertificateOverdueForRefresh", "refresh overdue"),
                (current.expires_after, "CertificateExpired", "expired"),
            ];
            delays.sort_unstable();
            for (age, reason, message) in delays {
                reach_age(current, age).await;
                events.warning(pod, reason, format!("PodCertificate {message}"));
            }
        }
        std::future::pending().await
    }
}

async fn reach_age(credential: &Credential, age: Duration) {
    while let Some(left) = age.checked_sub(credential.age()).filter(|left| !left.is_zero()) {
        sleep(left.min(CLOCK_CHECK_INTERVAL)).await;
    }
}
