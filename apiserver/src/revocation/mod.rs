//! Revocation of client certificates, which upstream lacks. Authentication checks each new request, and a
//! [`Subscription`] ends the streams that are already open.

mod list;
mod subscription;

pub(crate) use list::RevocationList;
pub(crate) use subscription::Subscription;

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use process::server::Peer;
use tokio::sync::watch;

use crate::error::Error;

/// How long a request waits for a starting server to load the list.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The revocation list in force; `None` until it is loaded.
pub(crate) struct Revocations(watch::Sender<Option<RevocationList>>);

impl Revocations {
    /// If `is_enabled`, no certificate is accepted before the first [`Self::replace`].
    pub(crate) fn new(is_enabled: bool) -> Self {
        Self(watch::Sender::new((!is_enabled).then(RevocationList::default)))
    }

    /// Puts a list in force, for open streams too.
    pub(crate) fn replace(&self, list: RevocationList) {
        self.0.send_replace(Some(list));
    }

    /// Fails if `leaf`, the certificate of `user`, is revoked. Health checks do not wait for the list, as they must
    /// report why a server cannot load it.
    pub(crate) async fn check(&self, user: &str, leaf: &[u8], path: &str) -> Result<(), Error> {
        let verdict = || self.0.borrow().as_ref().map(|list| list.has_user(user) && list.contains(leaf));
        let mut is_revoked = verdict();
        if is_revoked.is_none() {
            if matches!(path.split('/').nth(1), Some("healthz" | "livez" | "readyz")) {
                return Ok(());
            }
            let mut list = self.0.subscribe();
            let _ = Box::pin(tokio::time::timeout(LOAD_TIMEOUT, list.wait_for(Option::is_some))).await;
            is_revoked = verdict();
        }
        match is_revoked {
            Some(false) => Ok(()),
            Some(true) => Err(Error::Unauthorized),
            None => Err(Error::starting("the certificate revocation list is not loaded yet")),
        }
    }

    /// Whether a kubelet's client is revoked. Without its `certificate`, in base64, any entry of `user` counts, except
    /// for the user of API servers: a removed control plane's entry must not stop all logs and exec.
    pub(crate) fn covers_kubelet_client(&self, user: &str, certificate: Option<&str>) -> bool {
        let covers = |list: &RevocationList| match certificate {
            Some(text) => list.contains(&BASE64_STANDARD.decode(text).unwrap_or_default()),
            None => user != "kube-apiserver-kubelet-client",
        };
        self.0.borrow().as_ref().is_some_and(|list| list.has_user(user) && covers(list))
    }

    /// Watches for later revocations, so it must precede the request's authentication. `None` without a certificate.
    pub(crate) fn subscribe(&self, peer: Option<&Peer>) -> Option<Subscription> {
        let chain = peer.map(|peer| &peer.certificates).filter(|chain| !chain.is_empty())?;
        Some(Subscription { list: self.0.subscribe(), chain: chain.clone() })
    }
}

#[cfg(test)]
mod tests;
