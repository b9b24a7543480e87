//! Decides which scheduled archives with volumes stay: the newest few, and those that a recovery would choose.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use client::{Client, ListOptions, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::Value;

use super::index::{Index, digest};
use crate::backups::catalog::{INCOMPLETE, Name};
use crate::volumes::history::History;
use crate::volumes::model::Volume;

/// How many volumes of one claim name keep their copies: the present one and three predecessors. Without a bound, a
/// claim that is created anew each day would keep every archive.
const MAX_VOLUMES_PER_CLAIM: usize = 4;

pub(crate) struct Retention {
    pub(super) keep: usize,
    pub(super) now: Timestamp,
    /// The [`digest`]s of the existing claims.
    pub(super) claims: BTreeSet<String>,
    /// The existing local volumes, each with the earliest time at which an archive can have it.
    pub(super) volumes: BTreeMap<String, Timestamp>,
    /// The histories of those volumes that have one.
    pub(super) histories: BTreeMap<String, History>,
}

impl Retention {
    /// Reads the claims and volumes that exist now.
    pub(crate) async fn read(client: &Client, keep: usize) -> Result<Self> {
        let mut claims = BTreeSet::new();
        let mut created = BTreeMap::new();
        // A typed list would leave out a claim that does not decode.
        for json in client.list(&Target::of::<PersistentVolumeClaim>(), &ListOptions::default()).await?.items
        {
            let claim: Value = client::decode(&json)?;
            let text = |pointer| claim.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
            let label = format!("{}/{}", text("/metadata/namespace"), text("/metadata/name"));
            claims.insert(digest(&label));
            created.insert(label, text("/metadata/creationTimestamp").parse().ok());
        }

        // A move replaces the PersistentVolume, so only the claim says how old the data is.
        let since =
            |volume: &Volume| created.get(&volume.label()).copied().flatten().unwrap_or(Timestamp::MIN);
        let mut volumes = Volume::list(client).await?;
        volumes.retain(|volume| volume.node().is_some());
        let mut histories =
            BTreeMap::from_iter(volumes.iter().map(|volume| (volume.name().to_owned(), volume.history())));
        histories.retain(|_, history| !history.is_empty());

        let volumes = volumes.iter().map(|volume| (volume.name().to_owned(), since(volume))).collect();
        Ok(Self { keep, now: Timestamp::now(), claims, volumes, histories })
    }

    /// The archives that stay. One without an index may have any volume.
    ///
    /// An archive that stays among many also stays among fewer, so a mirror never fetches what it then deletes.
    pub(super) fn kept<'a>(
        &self,
        archives: impl IntoIterator<Item = (&'a Name, Option<&'a Index>)>,
    ) -> BTreeSet<&'a Name> {
        let mut archives = Vec::from_iter(archives);
        archives.sort_by_key(|(name, _)| Reverse(*name));

        let mut kept = self.best(&archives);
        let mut newer = Newer::default();
        let present = archives.iter().filter(|(name, _)| name.created <= self.now);
        let mut uncovered = self.groups(present.filter_map(|(_, index)| *index));
        for (name, index) in archives {
            // Either this clock or the writer's is wrong, so such an archive neither expires nor displaces another.
            if name.created > self.now {
                kept.insert(name);
                continue;
            }

            let is_recent = newer.count(name) < self.keep;
            let has_last_copy = match index {
                Some(index) => newer.add_copies(index, is_recent, self),
                None => self
                    .volumes
                    .iter()
                    .any(|(volume, since)| *since <= name.created && !newer.consistent.contains(&**volume)),
            };

            let consistent = index.map(Index::consistent_volumes).unwrap_or_default();
            let covers = |group: &mut Vec<&str>| group.iter().all(|volume| consistent.contains(volume));
            let has_last_group = uncovered.extract_if(.., covers).count() > 0;
            kept.extend((is_recent || has_last_copy || has_last_group).then_some(name));
        }
        kept
    }

    /// The archives from which the existing volumes would be recovered. Newer copies may be given up.
    fn best<'a>(&self, archives: &[(&'a Name, Option<&'a Index>)]) -> BTreeSet<&'a Name> {
        let mut copies: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (name, index) in archives {
            for copy in index.iter().flat_map(|index| &index.copies) {
                copies.entry(&copy.volume).or_default().push((*name, copy.provenance(name)));
            }
        }
        copies.retain(|volume, _| self.volumes.contains_key(*volume));

        let none = History::default();
        let best = |(volume, copies)| {
            Some(self.histories.get::<str>(volume).unwrap_or(&none).rank(self.now, copies).first()?.copy)
        };
        copies.into_iter().filter_map(best).collect()
    }

    /// The existing volumes that are recovered together, as of each one's newest copy. `indexes` begin with the newest.
    fn groups<'a>(&self, indexes: impl Iterator<Item = &'a Index>) -> Vec<Vec<&'a str>> {
        let mut seen = BTreeSet::new();
        let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for copy in indexes.flat_map(|index| &index.copies) {
            if self.volumes.contains_key(&copy.volume)
                && seen.insert(&copy.volume)
                && let Some(group) = &copy.group
            {
                groups.entry(group).or_default().push(&copy.volume);
            }
        }
        groups.into_values().collect()
    }
}

/// What the archives hold that are newer than the one at hand.
#[derive(Default)]
struct Newer<'a> {
    archives: usize,
    complete_archives: usize,
    /// The volumes that have a copy.
    saved: BTreeSet<&'a str>,
    /// The volumes that have a consistent copy.
    consistent: BTreeSet<&'a str>,
    /// The claims in the newest archives. They count as existing, so a claim that is gone for a moment loses nothing.
    recent_claims: BTreeSet<String>,
    /// The latest volumes of each claim.
    volumes_of_claim: BTreeMap<String, BTreeSet<&'a str>>,
}

impl<'a> Newer<'a> {
    /// Adds an archive, and returns how many count against it. An incomplete one does not count against a complete one.
    fn count(&mut self, name: &Name) -> usize {
        let is_complete = !name.reason.ends_with(INCOMPLETE);
        let successors = if is_complete { self.complete_archives } else { self.archives };

        self.archives += 1;
        self.complete_archives += usize::from(is_complete);
        successors
    }

    /// Adds an archive's copies, and returns whether one is the newest, or the newest consistent, of a wanted volume.
    fn add_copies(&mut self, index: &'a Index, is_recent: bool, retention: &Retention) -> bool {
        let mut has_last_copy = false;
        for copy in &index.copies {
            let volume = copy.volume.as_str();
            let is_newest = self.saved.insert(volume);
            let is_newest_consistent = copy.doubt().is_none() && self.consistent.insert(volume);

            let claim = digest(&copy.claim);
            self.recent_claims.extend(is_recent.then(|| claim.clone()));
            let exists = retention.claims.contains(&claim) || self.recent_claims.contains(&claim);
            let latest = self.volumes_of_claim.entry(claim).or_default();
            if latest.len() < MAX_VOLUMES_PER_CLAIM {
                latest.insert(volume);
            }

            let is_claimed = exists && latest.contains(volume);
            let is_wanted = is_claimed || retention.volumes.contains_key(volume);
            has_last_copy |= is_wanted && (is_newest || is_newest_consistent);
        }
        has_last_copy
    }
}
