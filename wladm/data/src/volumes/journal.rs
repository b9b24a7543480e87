//! The record of the cluster's one move in progress, in a ConfigMap. Each change is conditional on the version that was
//! read, so a move is either committed or aborted, whoever tries which.
//!
//! A move whose outcome is stored needs nothing more than its own nodes. If one of those fails, the record is deferred
//! to a ConfigMap of its own, so that other work need not wait for that node.

use std::fmt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use client::{Client, Key, ListOptions, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use serde::{Deserialize, Serialize};
use wladm_host::cluster::{NAMESPACE, record};
use wladm_host::format::Format;
use wladm_host::node::host::Host;

use super::location::WORK_PREFIX;
use super::model::{self, Volume};

pub(super) const NAME: &str = "windlass-volume-move";
/// The label of the ConfigMaps of deferred moves.
pub(super) const DEFERRED: &str = "windlass.dev/deferred-move";
const ENTRY: &str = "move.json";
const FORMAT: Format = Format { name: "volume move", version: 1 };

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Journal {
    /// Random. It names the nodes' work directories, so a late request cannot touch those of another move.
    pub id: u32,
    pub coordinator: String,
    pub source: String,
    pub target: String,
    /// The target's directory of volumes.
    pub directory: PathBuf,
    /// The source's PersistentVolumes, of which this is the only record while they are replaced.
    pub volumes: Vec<Volume>,
    pub phase: Phase,
    /// Set if a backup has only stopped the pods: when they resume at the latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_deadline: Option<Timestamp>,
    /// Whether the backup shows with `backup-stop.lock` that it is alive. One of 0.4.0 holds the lock for moves.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_stop_lock: bool,
    /// Whether the chosen node has given its copies to pods. It says whom a deferred move waits for.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_installed: bool,
    /// Whether the target had the data before, by a recovery or the user's choice. Such a move is never undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_repair: bool,
    #[serde(skip)]
    pub is_deferred: bool,
    #[serde(skip)]
    pub resource_version: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Copying,
    /// The volumes stay on the source.
    Aborted,
    /// The target's copies are verified and durable. No pod can use them yet.
    Committed,
    /// The PersistentVolumes name the target, where pods may have written.
    Switched,
}

/// What a journal stands for. Each is stored as a move, so that an agent of any release can end it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Stand-in pods are trying other nodes.
    Rehearsal,
    /// A backup has stopped the volumes' pods, which resume by the deadline.
    BackupStop { deadline: Timestamp },
    /// The volumes are moving, or a repair is replacing their PersistentVolumes.
    Move,
}

impl fmt::Display for Journal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { coordinator, source, target, phase, .. } = self;
        let names = model::names(&self.volumes);
        match self.purpose() {
            Purpose::Rehearsal => {
                write!(formatter, "{coordinator} is choosing another node for workloads of {source}")
            }
            Purpose::BackupStop { .. } => {
                write!(formatter, "{coordinator} is stopping the pods of {names} on {source} for a backup")
            }
            Purpose::Move if self.is_deferred => write!(
                formatter,
                "the move of {names} from {source} to {target} waits for {} (phase {phase:?}; both may have a copy in {})",
                self.awaited_node(),
                self.work_directories().display()
            ),
            Purpose::Move => write!(
                formatter,
                "{coordinator} is moving {names} from {source} to {target} (phase {phase:?}; both may have a copy in {})",
                self.work_directories().display()
            ),
        }
    }
}

impl Journal {
    /// A move of nothing from `node` to itself, which this host coordinates.
    pub(crate) fn empty(host: &Host, node: &str) -> Self {
        Self {
            id: rand::random(),
            coordinator: host.machine.name.clone(),
            source: node.to_owned(),
            target: node.to_owned(),
            directory: host.volume_directory(),
            volumes: Vec::new(),
            phase: Phase::Copying,
            backup_deadline: None,
            has_stop_lock: false,
            is_installed: false,
            is_repair: false,
            is_deferred: false,
            resource_version: None,
        }
    }

    pub(crate) fn purpose(&self) -> Purpose {
        match self.backup_deadline {
            Some(deadline) => Purpose::BackupStop { deadline },
            None if self.volumes.is_empty() => Purpose::Rehearsal,
            None => Purpose::Move,
        }
    }

    pub(crate) fn is_backup_stop(&self) -> bool {
        matches!(self.purpose(), Purpose::BackupStop { .. })
    }

    /// A shell pattern for the directories in which the nodes keep this move's copies.
    pub(super) fn work_directories(&self) -> PathBuf {
        self.directory.join(format!("{WORK_PREFIX}{}-*", self.id))
    }

    /// The move in progress.
    pub(crate) async fn load(client: &Client) -> Result<Option<Self>> {
        client.api::<ConfigMap>().get(&Key::new(NAMESPACE, NAME)).await?.map(Self::decode).transpose()
    }

    pub(crate) async fn list_deferred(client: &Client) -> Result<Vec<Self>> {
        let options = ListOptions { labels: DEFERRED.to_owned(), ..ListOptions::default() };
        client.api::<ConfigMap>().list(NAMESPACE, &options).await?.into_iter().map(Self::decode).collect()
    }

    /// Makes way for other moves. The stored phase must be final, since both records may exist for a while.
    pub(super) async fn defer(&self, client: &Client) -> Result<()> {
        let deferred = Self { is_deferred: true, resource_version: None, ..self.clone() };
        match client.api().create(&deferred.encode()?).await {
            Err(error) if !error.is_already_exists() => Err(error.into()),
            _ => self.delete(client).await,
        }
    }

    /// Takes a volume out of the deferred moves, once the user has chosen other data. Their copies of it stay.
    pub(crate) async fn abandon_deferred(client: &Client, volume: &Volume) -> Result<()> {
        for mut journal in Self::list_deferred(client).await? {
            if journal.volumes.extract_if(.., |member| member.name() == volume.name()).count() > 0 {
                journal.save(client).await?;
            }
        }
        Ok(())
    }

    /// Whether a move is under way on any of the nodes. A step of other work would end its transfer there.
    pub(crate) async fn is_moving_on(client: &Client, nodes: &[&str]) -> Result<bool> {
        let current = Self::load(client).await?.filter(|journal| journal.purpose() == Purpose::Move);
        Ok(current.is_some_and(|journal| nodes.iter().any(|node| journal.involves(node))))
    }

    /// The node whose step a deferred move waits for.
    pub(super) fn awaited_node(&self) -> &str {
        if (self.phase == Phase::Aborted) == self.is_installed { &self.target } else { &self.source }
    }

    pub(super) fn involves(&self, node: &str) -> bool {
        self.source == node || self.target == node
    }

    pub(crate) async fn save(&mut self, client: &Client) -> Result<()> {
        let map = self.encode()?;
        let saved = match self.resource_version {
            Some(_) => client.api().update(&map).await,
            None => client.api().create(&map).await,
        };
        self.resource_version = saved.context("cannot record the move")?.metadata.resource_version;
        Ok(())
    }

    pub(crate) async fn delete(&self, client: &Client) -> Result<()> {
        let preconditions =
            Some(Preconditions { resource_version: self.resource_version.clone(), uid: None });
        let options = DeleteOptions { preconditions, ..DeleteOptions::default() };
        Ok(client.api::<ConfigMap>().delete_with(&Key::new(NAMESPACE, self.name()), options).await?)
    }

    /// The path of a volume on the source or the target.
    pub(crate) fn path(&self, node: &str, volume: &Volume) -> PathBuf {
        if node == self.source { volume.path().to_owned() } else { self.directory.join(volume.name()) }
    }

    fn name(&self) -> String {
        if self.is_deferred { format!("{NAME}-{}", self.id) } else { NAME.to_owned() }
    }

    fn encode(&self) -> Result<ConfigMap> {
        let mut metadata = record::named(&self.name());
        metadata.resource_version.clone_from(&self.resource_version);
        metadata.labels = self.is_deferred.then(|| [(DEFERRED.to_owned(), "true".to_owned())].into());

        let data = Some([(ENTRY.to_owned(), FORMAT.encode(self)?)].into());
        Ok(ConfigMap { metadata, data, ..ConfigMap::default() })
    }

    fn decode(map: ConfigMap) -> Result<Self> {
        let json = map.data.as_ref().and_then(|data| data.get(ENTRY)).map_or("", String::as_str);
        let journal = FORMAT.decode(json.as_bytes(), &format!("the ConfigMap {}", map.key()))?;
        Ok(Self {
            is_deferred: map.name() != NAME,
            resource_version: map.metadata.resource_version,
            ..journal
        })
    }

    /// A new move of two volumes from `w1` to `w2`.
    #[cfg(test)]
    pub(super) fn version_1() -> Self {
        FORMAT.decode(include_bytes!("../../../testdata/volume-move-v1.json"), ENTRY).unwrap()
    }
}
