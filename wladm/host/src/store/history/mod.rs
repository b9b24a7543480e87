//! Keeps a cluster to one history. See docs/operate/restore.md.
//!
//! A restore gives the store a new cluster ID, which names the new history, and writes its [`Lineage`] into the store.
//! Members read each other's on the store's client port. That needs no quorum, and a certificate that no worker has.

pub mod exchange;
pub mod survey;
#[cfg(test)]
mod tests;

use anyhow::Result;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use self::survey::Survey;
use crate::format::Format;
use crate::machine::Machine;
use crate::node::data_directory::DataDirectory;
use crate::node::host::Host;
use crate::node::journal::JournalFile;
use crate::node::members::StoreCredentials;
use crate::node::supervisor::fence::Fence;
use crate::pki::certificate::Certificate;

/// Limit on each list that grows with restores. The oldest entries go first.
const MAX_ENTRIES: usize = 32;

/// Where a history comes from. It is empty for a cluster that this release has never restored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lineage {
    /// The time of the last restore.
    pub restored: Option<Timestamp>,
    /// The time of the last restore on a fresh host, which may have been a rehearsal.
    pub fresh_start: Option<Timestamp>,
    /// The clusters from which restores on fresh hosts have led to this one. An earlier release records none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Ancestor>,
    /// The histories that restores in place have replaced since then.
    pub replaced: Vec<Replaced>,
    /// The members of earlier histories, which may return.
    pub former: Vec<Machine>,
    /// The pins of the cluster CAs of the replaced histories. An archive may be older than a rotation.
    pub former_cas: Vec<String>,
}

/// A cluster whose archive was restored on a fresh host.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ancestor {
    /// Its own fresh start, in seconds, as the names of its archives have it.
    pub start: Option<i64>,
    /// It may have gone on after this, if that restore was a rehearsal.
    pub until: Timestamp,
}

/// Where the cluster that wrote an archive comes from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ancestry {
    /// As [`Ancestor::start`].
    pub start: Option<i64>,
    pub ancestors: Vec<Ancestor>,
}

/// A history whose data one of its members gave up for a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Replaced {
    pub history: u64,
    pub member: String,
}

/// `history.json`: what a member must know even when its store is down or its data is lost.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalHistory {
    /// The store's cluster ID, as last seen.
    pub id: Option<u64>,
    pub lineage: Lineage,
    /// The histories whose proof was refuted, or overruled by `wladm store unfence`.
    pub overruled: Vec<u64>,
    /// Credentials for other histories, which trust another CA if a rotation lies between them.
    credentials: Vec<StoreCredentials>,
}

impl JournalFile for LocalHistory {
    const PATH: &str = "/etc/windlass/history.json";
    const FORMAT: Format = Format { name: "store history", version: 1 };
    const IS_SECRET: bool = true;
}

/// Lifts the fence of a host whose store data has been set aside, so that it can join any history.
pub fn forget(host: &Host) -> Result<()> {
    LocalHistory::close(host)?;
    Fence::close(host)
}

impl LocalHistory {
    /// An unreadable file must block no recovery. The agent rewrites it from the store.
    pub fn of(host: &Host) -> Self {
        let found = Self::find(host).unwrap_or_else(|error| {
            eprintln!("Warning: going on without this host's record of earlier restores: {error:#}");
            None
        });
        found.unwrap_or_default()
    }

    /// Notes what a restore replaces. It must precede the change of data and keys, and can be repeated.
    pub fn begin_restore(&mut self, host: &Host, former: &[Machine], now: Timestamp) {
        self.id = DataDirectory::of(host).cluster_id().or(self.id);
        self.lineage.restored = Some(now);
        self.lineage.add_former(former);

        // Store data that was copied to a fresh host does not make it a member.
        let Ok(bundle) = crate::node::leaves::bundle(host, crate::pki::keys::CLUSTER_CA) else {
            self.id = None;
            self.lineage.fresh_start = Some(now);
            return;
        };
        if let Some(history) = self.id {
            append(&mut self.lineage.replaced, Replaced { history, member: host.machine.name.clone() });
        }
        for pin in bundle.iter().flat_map(Certificate::pin) {
            append(&mut self.lineage.former_cas, pin);
        }
        self.keep_credentials(host);
    }

    /// Notes what a survey has shown. Without a response of the own store, its lineage is only this file's.
    pub fn update(&mut self, host: &Host, survey: &Survey) {
        if survey.revision.is_none() {
            return;
        }

        self.id = Some(survey.own.history);
        self.lineage = survey.own.lineage.clone();
        self.keep_credentials(host);
        // Otherwise the next restart of the member that was cloned would fence all the others.
        survey.refuted().for_each(|history| self.overrule(history));
    }

    /// Keeps the host's present store credentials, if it has any.
    fn keep_credentials(&mut self, host: &Host) {
        if let Ok(present) = StoreCredentials::of(host) {
            self.credentials.retain(|kept| kept.ca != present.ca);
            append(&mut self.credentials, present);
        }
    }

    pub fn overrule(&mut self, history: u64) {
        append(&mut self.overruled, history);
    }
}

impl Ancestry {
    /// Whether an archive that the cluster with this `start` wrote at `created` is in this one's past.
    pub fn includes(&self, start: Option<i64>, created: Timestamp) -> bool {
        let has_written = |ancestor: &Ancestor| ancestor.start == start && created <= ancestor.until;
        start == self.start || self.known_ancestors().iter().any(has_written)
    }

    /// The ancestors of a cluster that begins `now` with this one's archive from `created`.
    pub fn continued(&self, created: Timestamp, now: Timestamp) -> Vec<Ancestor> {
        let mut ancestors = self.known_ancestors();
        // The fresh host's clock may be behind.
        ancestors.push(Ancestor { start: self.start, until: now.max(created) });
        ancestors
    }

    /// Without a record, a restored cluster is known to descend only from the original one.
    fn known_ancestors(&self) -> Vec<Ancestor> {
        let restored = self.start.and_then(|second| Timestamp::from_second(second).ok());
        match restored {
            Some(until) if self.ancestors.is_empty() => vec![Ancestor { start: None, until }],
            _ => self.ancestors.clone(),
        }
    }
}

impl Lineage {
    pub fn ancestry(&self) -> Ancestry {
        Ancestry { start: self.fresh_start.map(Timestamp::as_second), ancestors: self.ancestors.clone() }
    }

    fn add_former(&mut self, members: &[Machine]) {
        for member in members {
            self.former.retain(|known| known.address != member.address);
            append(&mut self.former, member.clone());
        }
    }
}

fn append<T: PartialEq>(list: &mut Vec<T>, item: T) {
    list.retain(|present| *present != item);
    list.push(item);
    list.drain(..list.len().saturating_sub(MAX_ENTRIES));
}
