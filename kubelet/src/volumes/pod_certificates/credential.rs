//! An issued certificate with its key, and when it must be renewed.
//!
//! Its times are durations from its receipt, so that a node whose clock is wrong renews it neither late nor in a loop.

use std::io;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::certificates::v1beta1::PodCertificateRequestStatus;
use process::AtomicFile;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::keys::PrivateKey;
use crate::volumes::pem;

/// What the files of a `podCertificate` source hold. It has no `Debug`, so that it cannot be logged.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::volumes) struct Credential {
    /// PKCS #8 in PEM.
    pub(in crate::volumes) key: String,
    /// The certificates in PEM, the leaf first.
    pub(in crate::volumes) chain: String,
    pub(super) renew_after: Duration,
    pub(super) expires_after: Duration,
    /// By the node's wall clock.
    received_at: Timestamp,
    /// When this process got it.
    #[serde(skip, default = "Instant::now")]
    held_since: Instant,
    /// The age at `held_since`.
    #[serde(skip)]
    initial_age: Duration,
}

impl Credential {
    /// The credential of an issued request. `server_time` is the present by the API server's clock.
    pub(super) fn new(
        key: &PrivateKey,
        status: &PodCertificateRequestStatus,
        server_time: Timestamp,
        jitter: Duration,
    ) -> Result<Self, String> {
        let chain = pem::certificates(status.certificate_chain.as_deref().unwrap_or_default())?;
        if !chain.first().is_some_and(|leaf| key.matches(leaf)) {
            return Err("the issued certificate is not for the pod's key".to_owned());
        }
        let (Some(not_before), Some(begin_refresh_at), Some(not_after)) =
            (&status.not_before, &status.begin_refresh_at, &status.not_after)
        else {
            return Err("the issued request lacks notBefore, beginRefreshAt or notAfter".to_owned());
        };

        let now = server_time.max(not_before.0);
        let until = |time: Timestamp| Duration::try_from(now.duration_until(time)).unwrap_or_default();
        Ok(Self {
            key: key.pem.clone(),
            chain: pem::encode_certificates(chain.iter().map(|certificate| &**certificate)),
            renew_after: until(begin_refresh_at.0) + jitter,
            expires_after: until(not_after.0),
            received_at: Timestamp::now(),
            held_since: Instant::now(),
            initial_age: Duration::ZERO,
        })
    }

    /// The credential that an earlier kubelet saved, if it is readable.
    pub(super) fn load(file: &Path) -> Option<Self> {
        let saved: Self = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
        // If the clock has stepped back, the age is unknown and the certificate is renewed.
        Some(Self { initial_age: saved.wall_age().unwrap_or(saved.renew_after), ..saved })
    }

    /// Saves the credential, key included, for the next kubelet. The file must be in memory.
    pub(super) fn save(&self, file: &Path) -> io::Result<()> {
        Ok(AtomicFile::new(file).mode(0o600).write(serde_json::to_vec(self)?)?)
    }

    /// The time since its receipt. The wall clock may step back, and the monotonic one stops while the host is
    /// suspended, so the larger of their readings counts.
    pub(super) fn age(&self) -> Duration {
        (self.initial_age + self.held_since.elapsed()).max(self.wall_age().unwrap_or_default())
    }

    fn wall_age(&self) -> Option<Duration> {
        Timestamp::now().duration_since(self.received_at).try_into().ok()
    }
}
