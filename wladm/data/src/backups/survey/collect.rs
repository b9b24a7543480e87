//! Collects the nodes' reports, together with the PersistentVolumes that they are compared with.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use client::{Client, ListOptions, Object};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Node;
use tokio::time::{Instant, sleep};
use tracing::debug;
use wladm_host::cluster;
use wladm_host::node::host::Host;
use wladm_host::terminal::excerpt;

use crate::backups::copies::Directory;
use crate::volumes::history::History;
use crate::volumes::journal::{Journal, Purpose};
use crate::volumes::location::report::{QUERY, REPORT, Report, annotation, ordered_volumes};
use crate::volumes::model::Volume;
use crate::volumes::node_annotation::annotate;

/// How long a Ready node's agent has for its report.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it has after a restore. A node that is down is no longer Ready by then.
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_CONCURRENT_QUERIES: usize = 32;

#[derive(Debug, Default)]
pub struct Survey {
    /// Where nodes keep their volumes.
    pub directory: PathBuf,
    /// Whether a command needs the private key to read a backup.
    pub has_encrypted_archives: bool,
    /// All PersistentVolumes.
    pub volumes: Vec<Volume>,
    /// An entry for each Node.
    pub reports: BTreeMap<String, Result<Report, Silence>>,
    /// The volumes that were being created, deleted or moved meanwhile, so that the disks may rightly differ.
    pub changing: BTreeSet<String>,
    /// The volumes of moves whose outcome is decided, and which a node has yet to complete.
    pub deferred: BTreeSet<String>,
    /// The histories of the unverified volumes, with what archives know beyond their PersistentVolumes.
    pub histories: BTreeMap<String, History>,
    /// Whether a Ready node has not responded, although it may only need longer to find a restored API server.
    pub has_stragglers: bool,
}

/// Why it is unknown what a node holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Silence {
    NotReady,
    NeverReported,
    NoResponse,
    /// The agent cannot read its disk.
    Unreadable(String),
    Failed(String),
}

impl Survey {
    /// Has all Ready nodes read their disks anew, and waits for them until the timeout.
    pub async fn take(host: &Host, client: &Client, timeout: Duration) -> Result<Self> {
        let before = Self::read_objects(host, client).await?;
        let query = format!("{:016x}", rand::random::<u64>());
        let ready = before.reports.iter().filter(|(_, report)| **report != Err(Silence::NotReady));
        let asked = Vec::from_iter(ready.map(|(node, _)| node.clone()));

        let mut unasked = BTreeMap::new();
        for nodes in asked.chunks(MAX_CONCURRENT_QUERIES) {
            let queries =
                Vec::from_iter(nodes.iter().map(|node| annotate(client, node, QUERY, Some(query.clone()))));
            for (node, result) in nodes.iter().zip(join_all(queries).await) {
                if let Err(error) = result {
                    unasked.insert(node.clone(), Err(Silence::Failed(format!("cannot query it: {error:#}"))));
                }
            }
        }

        // Another command's later query serves as well as this one.
        let deadline = Instant::now() + timeout;
        loop {
            sleep(POLL_INTERVAL).await;
            let mut survey = Self::read_objects(host, client).await?;
            survey.reports.extend(unasked.clone());
            let is_complete = survey.reports.values().all(|report| *report != Err(Silence::NoResponse));
            if is_complete || Instant::now() >= deadline {
                survey.has_stragglers = !is_complete && timeout < RECONNECT_TIMEOUT;
                return survey.since(before, &asked).with_histories(host, client).await;
            }
        }
    }

    /// Uses the reports that the Nodes have. They may be out of a backup, and so are only a reason to look.
    pub(crate) async fn read(host: &Host, client: &Client) -> Result<Self> {
        Self::read_objects(host, client).await?.with_histories(host, client).await
    }

    /// The volume's history, as far as control planes have recorded it. No worker's word is in it.
    pub fn history(&self, volume: &Volume) -> History {
        self.histories.get(volume.name()).cloned().unwrap_or_else(|| volume.history())
    }

    async fn with_histories(mut self, host: &Host, client: &Client) -> Result<Self> {
        if self.volumes.iter().any(Volume::is_unverified) {
            let mut archives = Directory::read(host, client).await?;
            // A recovery since the restored backup may be recorded only there. Without it, the history is shorter.
            if self.volumes.iter().any(Volume::awaits_verification)
                && let Err(error) = archives.add_orphans(host, client).await
            {
                debug!("cannot read the histories in the bucket: {error:#}");
            }

            let unverified = self.volumes.iter().filter(|volume| volume.is_unverified());
            self.histories =
                unverified.map(|volume| (volume.name().to_owned(), archives.history(volume))).collect();
        }
        Ok(self)
    }

    async fn read_objects(host: &Host, client: &Client) -> Result<Self> {
        let nodes = client.api::<Node>().list("", &ListOptions::default()).await?;
        // A backup's stop changes no disk.
        let mut changing =
            names(&Journal::load(client).await?.filter(|journal| journal.purpose() == Purpose::Move));
        let deferred = names(&Journal::list_deferred(client).await?);
        let volumes = Volume::list_all(client).await?;

        let is_new = |name: &&str| volumes.iter().all(|volume| volume.name() != *name);
        changing.extend(nodes.iter().flat_map(ordered_volumes).filter(is_new).map(str::to_owned));
        let reports = nodes.iter().map(|node| (node.name().to_owned(), current_report(node))).collect();
        Ok(Self {
            directory: host.volume_directory(),
            has_encrypted_archives: !host.cluster.config.backup.recipients.is_empty(),
            volumes,
            reports,
            changing,
            deferred,
            ..Self::default()
        })
    }

    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name() == name)
    }

    /// `None` for a node that is silent, or not in the cluster.
    pub(crate) fn report(&self, node: &str) -> Option<&Report> {
        self.reports.get(node)?.as_ref().ok()
    }

    pub fn silence(&self, node: &str) -> Option<&Silence> {
        self.reports.get(node)?.as_ref().err()
    }

    /// The volumes without a PersistentVolume on `node` that it held when it last reported, however long ago.
    pub fn last_reported_strays(&self, node: &Node) -> Vec<String> {
        let report = annotation(node, REPORT).and_then(|text| Report::decode(text).ok()).unwrap_or_default();
        let held =
            report.volumes.into_iter().filter(|(_, holding)| holding.live.is_some()).map(|(name, _)| name);
        held.filter(|name| self.volume(name).and_then(Volume::node) != Some(node.name())).collect()
    }

    /// Discounts what has changed while the nodes were reading their disks.
    pub(super) fn since(mut self, before: Self, asked: &[String]) -> Self {
        let [old, new] = [&before.volumes, &self.volumes]
            .map(|volumes| BTreeSet::from_iter(volumes.iter().map(|volume| (volume.name(), volume.uid()))));
        self.changing.extend(old.symmetric_difference(&new).map(|(name, _)| (*name).to_owned()));
        self.changing.extend(before.changing);

        for (_, report) in self.reports.iter_mut().filter(|(node, _)| !asked.contains(node)) {
            *report = Err(Silence::NotReady);
        }
        self
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NotReady => "the node is not Ready",
            Self::NeverReported => "the agent is of an earlier release, or does not run",
            Self::NoResponse => "the agent does not respond",
            Self::Unreadable(why) | Self::Failed(why) => why,
        })
    }
}

pub(super) fn current_report(node: &Node) -> Result<Report, Silence> {
    if !cluster::is_ready(node) {
        return Err(Silence::NotReady);
    }

    let text = annotation(node, REPORT).ok_or(Silence::NeverReported)?;
    let report = Report::decode(text).map_err(|error| Silence::Failed(excerpt(&error.to_string())))?;
    match &report.error {
        _ if report.query != annotation(node, QUERY).unwrap_or_default() => Err(Silence::NoResponse),
        Some(error) => Err(Silence::Unreadable(excerpt(error))),
        None => Ok(report),
    }
}

fn names<'a>(journals: impl IntoIterator<Item = &'a Journal>) -> BTreeSet<String> {
    journals.into_iter().flat_map(|journal| &journal.volumes).map(|volume| volume.name().to_owned()).collect()
}
