//! All known copies of the cluster's volumes, and the places from which each can be read now.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use client::{Client, Key};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use tokio::time::timeout;
use wladm_host::cluster;
use wladm_host::node::host::Host;

use super::holdings::Holdings;
use super::index::{Index, VolumeCopy};
use super::retention::Retention;
use super::snapshots::Checks;
use crate::backups::archive::Archive;
use crate::backups::catalog::{Name, SCHEDULED};
use crate::backups::volume_data::entries;
use crate::blocking::detached;
use crate::volumes::history::{History, Ranked};
use crate::volumes::model::Volume;

/// With an archive on two control planes, each of its volumes has a copy away from its own host.
const WANTED_HOLDERS: usize = 2;
/// The backup directory may be on a network filesystem that hangs.
const SCAN_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub struct Directory {
    pub(super) archives: BTreeMap<Name, Stored>,
    /// By control plane: why it mirrors no archive, or why its archives are unknown.
    pub(super) failures: BTreeMap<String, String>,
    /// The URL of the configured bucket.
    pub(super) bucket: Option<String>,
    pub(super) checks: Checks,
    /// The control planes that are up.
    pub(super) up: Vec<String>,
    /// Whether a copy counts that only its volume's own host has.
    pub(super) counts_own_host: bool,
    pub(super) now: Timestamp,
}

/// An archive, and where it is.
#[derive(Debug)]
pub(crate) struct Stored {
    pub index: Index,
    /// The Ready control planes that hold it.
    pub hosts: Vec<String>,
    /// The control planes that held it when they went down.
    pub(super) silent_hosts: Vec<String>,
    pub is_in_bucket: bool,
    /// Whether one of `hosts` has it on a network filesystem.
    pub(super) is_remote: bool,
    /// Where each volume is in the index.
    pub(super) positions: BTreeMap<String, usize>,
}

/// A copy of a volume, in its archive.
#[derive(Clone, Copy, Debug)]
pub struct Located<'a> {
    pub archive: &'a Name,
    pub copy: &'a VolumeCopy,
    pub is_given_up: bool,
}

impl Directory {
    /// Reads this host's disk, and what the other control planes have published.
    pub async fn read(host: &Host, client: &Client) -> Result<Self> {
        let bucket = host.cluster.config.backup.s3.as_ref().map(|s3| s3.url.0.to_string());
        let repository = host.cluster.config.backup.restic.as_ref().map(|restic| restic.repository.clone());
        let checks = Checks { repository, ..Checks::default() };
        let mut directory = Self { bucket, checks, now: Timestamp::now(), ..Self::default() };

        for name in host.cluster.control_planes.iter().map(|machine| &machine.name) {
            let mut holdings = Holdings::read(client, name).await;
            let is_own = *name == host.machine.name;
            if is_own {
                let Holdings { failure, check, .. } = holdings.unwrap_or_default();
                let host = host.clone();
                let scan = detached(move || Ok(Holdings { failure, check, ..Holdings::scan(&host)? }));
                let hung = |_| Err(anyhow!("its backup directory does not respond"));
                holdings = timeout(SCAN_TIMEOUT, scan).await.unwrap_or_else(hung);
            }

            let holdings = holdings.unwrap_or_else(|error| Holdings {
                failure: Some(format!("{error:#}")),
                ..Holdings::default()
            });
            let is_up = is_own
                || client
                    .api::<Node>()
                    .get(&Key::new("", name))
                    .await?
                    .as_ref()
                    .is_some_and(cluster::is_ready);
            directory.add(name, is_up, holdings);
        }
        Ok(directory)
    }

    /// A directory of one archive, which the user has brought from elsewhere.
    pub(crate) fn of_archive(host: &Host, archive: &Archive) -> Result<Self> {
        let name = Name::new(host, archive.manifest.created, &archive.manifest.reason)?;
        let mut index = Index::of(archive, &entries(archive)?)?;
        // The user may have brought a lost host's repository too.
        index.copies.iter_mut().for_each(|copy| copy.snapshot = None);

        let stored = Stored { hosts: vec![host.machine.name.clone()], is_remote: true, ..Stored::new(index) };
        Ok(Self { archives: [(name, stored)].into(), now: Timestamp::now(), ..Self::default() })
    }

    /// Counts the copies on a volume's own host too. A host that is up may have lost only its data disk.
    pub(crate) fn for_recovery(self) -> Self {
        Self { counts_own_host: true, ..self }
    }

    /// Forgets all other archives.
    pub(crate) fn restrict_to(&mut self, name: &Name) -> Result<()> {
        ensure!(self.archive(name).is_some(), "no control plane that is up, and no bucket, has {name}");
        self.archives.retain(|other, _| other == name);
        Ok(())
    }

    /// The volume's history. Unless a restore has rolled its PersistentVolume back, that knows all.
    pub(crate) fn history(&self, volume: &Volume) -> History {
        if !volume.is_unverified() {
            return volume.history();
        }

        // An older archive may be of a branch that the cluster has left since.
        let mut copies = self.archives.values().rev().filter_map(|stored| stored.copy(volume));
        let newest = copies.find(|copy| !copy.unverified).and_then(|copy| copy.history.clone());
        volume.history().caught_up_with(&newest.unwrap_or_default())
    }

    /// The copies of a volume that can be read now, the best first. Except [for a recovery](Self::for_recovery), they must
    /// outlast its host.
    pub(crate) fn recoverable(&self, volume: &Volume) -> Vec<Located<'_>> {
        let counts = |holder: &String| self.counts_own_host || volume.node() != Some(holder);
        let is_elsewhere = |Stored { hosts, is_in_bucket, is_remote, .. }: &Stored| {
            *is_in_bucket || *is_remote || hosts.iter().any(counts)
        };
        let has_data_elsewhere = |copy: &&VolumeCopy| {
            let holder = copy.snapshot.as_ref().and_then(|snapshot| snapshot.host.as_ref());
            !self.checks.is_missing(copy)
                && holder.is_none_or(|holder| self.up.contains(holder) && counts(holder))
        };
        let archives =
            self.archives.iter().filter(|(_, stored)| stored.is_available() && is_elsewhere(stored));
        let copies = archives.filter_map(|(archive, stored)| {
            let copy = stored.copy(volume).filter(has_data_elsewhere)?;
            Some(((archive, copy), copy.provenance(archive)))
        });

        let ranked = self.history(volume).rank(self.now, copies).into_iter();
        ranked
            .map(|Ranked { copy: (archive, copy), is_given_up }| Located { archive, copy, is_given_up })
            .collect()
    }

    /// The copy from which a volume is recovered unless the user names another.
    pub fn best(&self, volume: &Volume) -> Option<Located<'_>> {
        self.recoverable(volume).first().copied().filter(|located| !located.is_given_up)
    }

    /// Why only the user may choose `best`: a consistent copy may be newer. The archives of `lost` hosts are given up
    /// with them.
    pub(crate) fn objection(&self, volume: &Volume, best: Located<'_>, lost: &[String]) -> Option<String> {
        let history = self.history(volume);
        let mut later = self.archives.iter().rev().filter(|(name, _)| name.created > best.archive.created);
        let readable = self.recoverable(volume);

        later.find_map(|(name, stored)| {
            let copy = stored.copy(volume)?;
            if copy.doubt().is_some() || history.has_given_up(copy.provenance(name)) {
                return None;
            }
            if readable.iter().any(|located| located.archive == name) {
                return Some(format!(
                    "{name} is dated after this host's clock, and may be the newest backup"
                ));
            }

            let holder =
                stored.silent_hosts.iter().find(|host| !lost.contains(host) && !stored.is_available())?;
            Some(format!("{holder} is down, and has a newer backup in {name}"))
        })
    }

    /// The best archive with a consistent copy of each of the volumes.
    pub(crate) fn common_archive(&self, volumes: &[Volume]) -> Option<&Name> {
        let consistent = |volume: &Volume| {
            let copies = self.recoverable(volume).into_iter();
            let usable = copies.filter(|located| located.copy.doubt().is_none() && !located.is_given_up);
            Vec::from_iter(usable.map(|located| located.archive))
        };
        let lists = Vec::from_iter(volumes.iter().map(consistent));
        lists.first()?.iter().copied().find(|name| lists.iter().all(|list| list.contains(name)))
    }

    /// The newest archive with an earlier claim that had the name of the volume's.
    pub(crate) fn predecessor(&self, volume: &Volume) -> Option<&Name> {
        let claim = super::index::digest(&volume.label());
        let is_earlier =
            |copy: &VolumeCopy| copy.volume != volume.name() && super::index::digest(&copy.claim) == claim;

        let mut available = self.archives.iter().rev().filter(|(_, stored)| stored.is_available());
        available.find(|(_, stored)| stored.index.copies.iter().any(is_earlier)).map(|(name, _)| name)
    }

    pub(crate) fn archive(&self, name: &Name) -> Option<&Stored> {
        self.archives.get(name).filter(|stored| stored.is_available())
    }

    /// The scheduled archives that `node` should fetch from another control plane, the newest first.
    pub(crate) fn to_mirror(&self, node: &str, retention: &Retention) -> Vec<(&Name, &Stored)> {
        let scheduled = self
            .archives
            .iter()
            .filter(|(name, stored)| name.reason.starts_with(SCHEDULED) && !stored.hosts.is_empty());
        let kept = retention.kept(scheduled.clone().map(|(name, stored)| (name, Some(&stored.index))));

        let is_wanted = |(name, Stored { hosts, .. }): &(&Name, &Stored)| {
            kept.contains(name) && hosts.len() < WANTED_HOLDERS && hosts.iter().all(|host| host != node)
        };
        scheduled.filter(is_wanted).rev().collect()
    }

    /// Adds a control plane's archives. Of one that is down, only what it has uploaded counts.
    pub(super) fn add(&mut self, node: &str, is_up: bool, holdings: Holdings) {
        self.failures.extend(holdings.failure.filter(|_| is_up).map(|why| (node.to_owned(), why)));
        self.up.extend(is_up.then(|| node.to_owned()));
        self.checks.add(node, holdings.check, self.now);

        for (file, index) in holdings.archives {
            let Some(name) = Name::parse(&file) else { continue };
            let is_uploaded = index.bucket.is_some() && index.bucket == self.bucket;
            let stored = self.archives.entry(name).or_insert_with(|| Stored::new(index));
            stored.is_in_bucket |= is_uploaded;
            stored.is_remote |= is_up && holdings.is_remote;
            if is_up { &mut stored.hosts } else { &mut stored.silent_hosts }.push(node.to_owned());
        }
    }
}

impl Stored {
    pub(super) fn new(index: Index) -> Self {
        let positions =
            index.copies.iter().enumerate().map(|(position, copy)| (copy.volume.clone(), position)).collect();
        Self {
            index,
            hosts: Vec::new(),
            silent_hosts: Vec::new(),
            is_in_bucket: false,
            is_remote: false,
            positions,
        }
    }

    pub(super) fn copy(&self, volume: &Volume) -> Option<&VolumeCopy> {
        Some(&self.index.copies[*self.positions.get(volume.name())?])
    }

    pub(super) fn is_available(&self) -> bool {
        self.is_in_bucket || !self.hosts.is_empty()
    }
}
