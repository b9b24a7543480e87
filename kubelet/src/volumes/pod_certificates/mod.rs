//! The keys and certificates of `podCertificate` sources (KEP-4317). Upstream: `pkg/kubelet/podcertificate`.
//!
//! A private key is only ever in this process and in its pod's directory on the tmpfs of projected volumes.

mod credential;
mod keys;
mod renewal;
mod request;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::Object;
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use parking_lot::Mutex;
use process::Drain;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::Started;
use super::watches::Listener;
use credential::Credential;
use renewal::{Owner, Renewal};

/// The limit on the sources of one pod. Each costs a key, and a watch while its request is pending.
const MAX_SOURCES: usize = 32;
/// How long after the first requests a mount waits for the signer, instead of failing.
const FIRST_ISSUE_WAIT: Duration = Duration::from_secs(5);

/// A source by the name of its volume and its index there.
pub(super) type SourceId = (String, usize);

/// What a source has.
enum State {
    /// No certificate yet, with the error of the last attempt.
    Pending(Option<String>),
    /// No certificate, and none to come.
    Rejected(String),
    Issued(Arc<Credential>),
}

impl State {
    fn credential(&self) -> Option<&Arc<Credential>> {
        match self {
            Self::Issued(credential) => Some(credential),
            Self::Pending(_) | Self::Rejected(_) => None,
        }
    }
}

/// The sources of the node's pods, by pod UID. The error says why a pod gets no certificates.
#[derive(Default)]
pub(super) struct PodCertificates(Mutex<HashMap<String, Result<Sources, String>>>);

/// The sources of one pod. Their tasks end on drop.
struct Sources {
    states: HashMap<SourceId, watch::Receiver<State>>,
    started_at: Instant,
    drain: Drain,
}

impl Drop for Sources {
    fn drop(&mut self) {
        self.drain.begin();
    }
}

impl PodCertificates {
    /// Keeps the certificates of a pod's sources current until [`Self::forget`], and notifies the listeners of each
    /// new one. `directory` is the pod's in memory. Once that has begun, further calls do nothing.
    pub(super) fn subscribe(
        &self,
        started: &Started,
        pod: &Arc<Pod>,
        sources: Vec<(SourceId, &PodCertificateProjection)>,
        directory: &Path,
        listeners: &[Arc<Listener>],
    ) {
        let mut pods = self.0.lock();
        if sources.is_empty() || pods.get(pod.uid()).is_some_and(Result::is_ok) {
            return;
        }
        if let Err(error) = prepare(sources.len(), directory) {
            pods.insert(pod.uid().to_owned(), Err(error));
            return;
        }

        let owner = Arc::new(Owner {
            client: started.client.clone(),
            events: started.events.clone(),
            nodes: started.node.clone(),
            node: started.key.clone(),
            pod: pod.clone(),
            listeners: listeners.to_vec(),
            key_turn: Default::default(),
        });
        let drain = started.drain.child();
        let mut states = HashMap::new();
        for ((volume, index), source) in sources {
            // A volume's name has no dot, so this is no volume's directory.
            let file = directory.join(format!(".certificate-{volume}.{index}"));
            let saved = Credential::load(&file).map(Arc::new);
            let (state, receiver) = watch::channel(saved.map_or(State::Pending(None), State::Issued));
            let renewal = Renewal { owner: owner.clone(), source: source.clone(), file, state };
            drain.spawn_until_drain("pod certificate", renewal.run());
            states.insert((volume, index), receiver);
        }
        pods.insert(pod.uid().to_owned(), Ok(Sources { states, started_at: Instant::now(), drain }));
    }

    /// The latest key and certificate of a source.
    pub(super) async fn credential(&self, uid: &str, id: &SourceId) -> Result<Arc<Credential>, String> {
        let found = match self.0.lock().get(uid) {
            Some(Ok(sources)) => sources.states.get(id).map(|state| (state.clone(), sources.started_at)),
            Some(Err(error)) => return Err(error.clone()),
            None => None,
        };
        let (mut state, started_at) = found.ok_or("no certificate is requested yet")?;
        let is_decided = |state: &State| !matches!(state, State::Pending(_));
        _ = timeout_at(started_at + FIRST_ISSUE_WAIT, state.wait_for(is_decided)).await;

        match &*state.borrow() {
            State::Issued(credential) => Ok(credential.clone()),
            State::Rejected(message) => Err(message.clone()),
            State::Pending(None) => Err("credential bundle is not issued yet".to_owned()),
            State::Pending(Some(error)) => Err(format!("credential bundle is not issued yet: {error}")),
        }
    }

    /// Stops the renewals of a pod, and drops its keys.
    pub(super) fn forget(&self, uid: &str) {
        self.0.lock().remove(uid);
    }
}

/// Checks that a pod with this many sources can have them, and creates the directory for its keys.
fn prepare(sources: usize, directory: &Path) -> Result<(), String> {
    if sources > MAX_SOURCES {
        return Err(format!("a pod may have at most {MAX_SOURCES} podCertificate sources"));
    }

    let filesystem = std::fs::create_dir_all(directory).and_then(|()| Ok(statfs(directory)?));
    match filesystem.map_err(|error| format!("{}: {error}", directory.display()))?.filesystem_type() {
        TMPFS_MAGIC => Ok(()),
        _ => Err(format!(
            "{} is not on a tmpfs, and a private key is not written to disk",
            directory.display()
        )),
    }
}
