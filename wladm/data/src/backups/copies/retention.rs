//! Decides which scheduled archives with volumes stay: the newest few, and those that a recovery would choose.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use client::{Client, ListOptions, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::Value;

use super::directory::Directory;
use super::index::{Index, VolumeCopy, digest};
use super::snapshots::Checks;
use crate::backups::catalog::{INCOMPLETE, Name};
use crate::volumes::history::History;
use crate::volumes::model::Volume;

/// How many volumes of one claim name keep their copies: the present one and three predecessors. Without a bound, a
/// claim that is created anew each day would keep every archive.
const MAX_VOLUMES_PER_CLAIM: usize = 4;
/// How many expired archives stay for the sake of one namespace, if there are several. Each also has the other
/// namespaces' data, and takes the space of their next copies. Only the last copies of existing volumes may exceed it.
const MAX_PINNED_ARCHIVES: usize = 3;

pub(crate) struct Retention {
    pub(super) keep: usize,
    pub(super) now: Timestamp,
    /// The namespaces of the existing claims, by their [`digest`]s.
    pub(super) claims: BTreeMap<String, String>,
    /// The existing local volumes, each with the earliest time at which an archive can have it.
    pub(super) volumes: BTreeMap<String, Timestamp>,
    /// The histories of those volumes that have one.
    pub(super) histories: BTreeMap<String, History>,
    pub(super) checks: Checks,
}

/// A copy for whose sake an archive is wanted.
struct Pin<'a> {
    archive: &'a Name,
    copy: &'a VolumeCopy,
    /// Whether an existing volume has no newer copy that is of use.
    is_last: bool,
}

/// The archives that stay.
struct Kept<'a> {
    /// Those that are recent, or of unknown age or contents.
    common: BTreeSet<&'a Name>,
    /// The others, by the namespaces that they stay for.
    pinned: BTreeMap<String, BTreeSet<&'a Name>>,
}

impl Retention {
    /// Reads the claims and volumes that exist now.
    pub(crate) async fn read(client: &Client, keep: usize) -> Result<Self> {
        let mut claims = BTreeMap::new();
        let mut created = BTreeMap::new();
        // A typed list would leave out a claim that does not decode.
        for json in client.list(&Target::of::<PersistentVolumeClaim>(), &ListOptions::default()).await?.items
        {
            let claim: Value = client::decode(&json)?;
            let text = |pointer| claim.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
            let label = format!("{}/{}", text("/metadata/namespace"), text("/metadata/name"));
            claims.insert(digest(&label), text("/metadata/namespace").to_owned());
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
        Ok(Self { keep, now: Timestamp::now(), claims, volumes, histories, checks: Checks::default() })
    }

    /// Adds what is known of the restic repository. Whoever deletes archives needs that.
    pub(crate) fn with_checks(self, directory: &Directory) -> Self {
        Self { checks: directory.checks.clone(), ..self }
    }

    /// The archives that stay. One without an index may have any volume.
    ///
    /// An archive that stays among many also stays among fewer, so a mirror never fetches what it then deletes.
    pub(super) fn kept<'a>(
        &self,
        archives: impl IntoIterator<Item = (&'a Name, Option<&'a Index>)>,
    ) -> BTreeSet<&'a Name> {
        let archives =
            archives.into_iter().map(|(name, index)| (name, index.map(|index| self.checks.present(index))));
        let archives = Vec::from_iter(archives);

        // Until its snapshots are known to be whole, an archive neither expires nor displaces another.
        let is_unverified = |(name, index): &(&Name, Option<Cow<'_, Index>>)| {
            index.as_ref().is_some_and(|index| self.checks.is_unverified(name, &index.copies))
        };
        let verified = archives.iter().filter(|archive| !is_unverified(archive));
        let Kept { common, pinned } = self.decide(verified.map(|(name, index)| (*name, index.as_deref())));
        let kept = BTreeSet::from_iter(common.into_iter().chain(pinned.into_values().flatten()));

        let kept = archives.iter().filter(|archive| is_unverified(archive) || kept.contains(archive.0));
        kept.map(|(name, _)| *name).collect()
    }

    /// The namespaces whose last copies keep more archives than their share, each with the size of those.
    pub(crate) fn overdrawn(&self, archives: &BTreeMap<Name, Index>) -> BTreeMap<String, u64> {
        let mut pinned = self.decide(archives.iter().map(|(name, index)| (name, Some(index)))).pinned;
        pinned.retain(|_, names| names.len() > self.max_pinned());

        let bytes = |names: BTreeSet<&Name>| names.into_iter().map(|name| archives[name].bytes).sum();
        pinned.into_iter().map(|(namespace, names)| (namespace, bytes(names))).collect()
    }

    fn decide<'a>(&self, archives: impl IntoIterator<Item = (&'a Name, Option<&'a Index>)>) -> Kept<'a> {
        let mut archives = Vec::from_iter(archives);
        archives.sort_by_key(|(name, _)| Reverse(*name));

        let mut common = BTreeSet::new();
        let mut pins = self.best(&archives);
        let mut newer = Newer::default();
        let present = archives.iter().filter(|(name, _)| name.created <= self.now);
        let mut uncovered = self.groups(present.filter_map(|(_, index)| *index));
        for (name, index) in archives {
            // Either this clock or the writer's is wrong, so such an archive neither expires nor displaces another.
            if name.created > self.now {
                common.insert(name);
                continue;
            }

            let is_recent = newer.count(name) < self.keep;
            common.extend(is_recent.then_some(name));
            let Some(index) = index else {
                let may_be_last = |(volume, since): (&String, &Timestamp)| {
                    *since <= name.created && !newer.consistent.contains(&**volume)
                };
                common.extend(self.volumes.iter().any(may_be_last).then_some(name));
                continue;
            };
            pins.extend(newer.add_copies(name, index, is_recent, self));

            let consistent = index.consistent_volumes();
            let covers = |group: &mut Vec<&VolumeCopy>| {
                group.iter().all(|copy| consistent.contains(copy.volume.as_str()))
            };
            let groups = uncovered.extract_if(.., covers);
            pins.extend(groups.map(|group| Pin { archive: name, copy: group[0], is_last: false }));
        }

        pins.retain(|pin| !common.contains(pin.archive));
        Kept { pinned: self.ration(pins), common }
    }

    /// Grants each namespace its last copies, and then the newest of its other pins.
    fn ration<'a>(&self, mut pins: Vec<Pin<'a>>) -> BTreeMap<String, BTreeSet<&'a Name>> {
        pins.sort_by_key(|pin| Reverse((pin.is_last, pin.archive)));
        let max_pinned = self.max_pinned();

        let mut pinned: BTreeMap<String, BTreeSet<&Name>> = BTreeMap::new();
        for Pin { archive, copy, is_last } in pins {
            let recorded = copy.claim.split_once('/').map(|(namespace, _)| namespace);
            let namespace = recorded.or_else(|| self.claims.get(&copy.claim).map(String::as_str));

            let own = pinned.entry(namespace.unwrap_or_default().to_owned()).or_default();
            if is_last || own.len() < max_pinned {
                own.insert(archive);
            }
        }
        pinned
    }

    fn max_pinned(&self) -> usize {
        let first = self.claims.values().next();
        let is_shared = self.claims.values().any(|namespace| Some(namespace) != first);
        if is_shared { MAX_PINNED_ARCHIVES } else { usize::MAX }
    }

    /// The copies from which the existing volumes would be recovered, and the newest ones that are not given up.
    fn best<'a>(&self, archives: &[(&'a Name, Option<&'a Index>)]) -> Vec<Pin<'a>> {
        let mut copies: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (name, index) in archives {
            for copy in index.iter().flat_map(|index| &index.copies) {
                copies.entry(&copy.volume).or_default().push(((*name, copy), copy.provenance(name)));
            }
        }
        copies.retain(|volume, _| self.volumes.contains_key(*volume));

        let none = History::default();
        let mut pins = Vec::new();
        for (volume, copies) in copies {
            let ranked = self.histories.get(volume).unwrap_or(&none).rank(self.now, copies);
            let usable = ranked.iter().filter(|ranked| !ranked.is_given_up);
            let newest = usable.max_by_key(|ranked| ranked.copy.0);

            for (found, is_last) in [(ranked.first(), false), (newest, true)] {
                pins.extend(found.map(|found| Pin { archive: found.copy.0, copy: found.copy.1, is_last }));
            }
        }
        pins
    }

    /// The existing volumes that are recovered together, as of each one's newest copy. `indexes` begin with the newest.
    fn groups<'a>(&self, indexes: impl Iterator<Item = &'a Index>) -> Vec<Vec<&'a VolumeCopy>> {
        let mut seen = BTreeSet::new();
        let mut groups: BTreeMap<&str, Vec<&VolumeCopy>> = BTreeMap::new();
        for copy in indexes.flat_map(|index| &index.copies) {
            if self.volumes.contains_key(&copy.volume)
                && seen.insert(&copy.volume)
                && let Some(group) = &copy.group
            {
                groups.entry(group).or_default().push(copy);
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

    /// Adds an archive's copies, and returns those that are the newest, or the newest consistent, of a wanted volume.
    fn add_copies(
        &mut self,
        archive: &'a Name,
        index: &'a Index,
        is_recent: bool,
        retention: &Retention,
    ) -> Vec<Pin<'a>> {
        let mut pins = Vec::new();
        for copy in &index.copies {
            let volume = copy.volume.as_str();
            let is_newest = self.saved.insert(volume);
            let is_newest_consistent = copy.doubt().is_none() && self.consistent.insert(volume);

            let claim = digest(&copy.claim);
            self.recent_claims.extend(is_recent.then(|| claim.clone()));
            let exists = retention.claims.contains_key(&claim) || self.recent_claims.contains(&claim);
            let latest = self.volumes_of_claim.entry(claim).or_default();
            if latest.len() < MAX_VOLUMES_PER_CLAIM {
                latest.insert(volume);
            }

            let is_claimed = exists && latest.contains(volume);
            let has_data = retention.volumes.contains_key(volume);
            if (is_claimed || has_data) && (is_newest || is_newest_consistent) {
                pins.push(Pin { archive, copy, is_last: has_data && is_newest });
            }
        }
        pins
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::volume_data::Consistency;

    /// Ten archives with `keep: 2`. From each day on, one more claim of `tenant` is inconsistent or, if `is_missing`, not
    /// saved. The claim of `other` is inconsistent from the second day.
    fn history(is_missing: bool) -> (Retention, BTreeMap<Name, Index>) {
        let claims = (1..=7).map(|number| ("tenant", number)).chain([("other", 1)]);
        let copies = |day| {
            let saved =
                claims.clone().filter(move |(owner, last)| !is_missing || *owner == "other" || day <= *last);
            saved.map(move |(namespace, last_good_day)| {
                let consistency = match day <= last_good_day {
                    true => Consistency::Consistent,
                    false => Consistency::MayBeInconsistent(String::new()),
                };
                serde_json::json!({
                    "volume": format!("pvc-{namespace}{last_good_day}"),
                    "claim": format!("{namespace}/c{last_good_day}"),
                    "consistency": consistency,
                })
            })
        };
        let archives = BTreeMap::from_iter((1..=10).map(|day| {
            let name = Name::parse(&format!("c_cp1_202001{day:02}T000000.000Z_scheduled-volumes.backup"));
            let index =
                serde_json::json!({"clusterId": "", "bytes": 10, "copies": Vec::from_iter(copies(day))});
            (name.unwrap(), serde_json::from_value::<Index>(index).unwrap())
        }));

        let all = &archives.values().next().unwrap().copies;
        let namespace = |copy: &VolumeCopy| copy.claim.split('/').next().unwrap().to_owned();
        let retention = Retention {
            keep: 2,
            now: Timestamp::MAX,
            claims: all.iter().map(|copy| (digest(&copy.claim), namespace(copy))).collect(),
            volumes: all.iter().map(|copy| (copy.volume.clone(), Timestamp::MIN)).collect(),
            histories: BTreeMap::new(),
            checks: Checks::default(),
        };
        (retention, archives)
    }

    fn days(retention: &Retention, archives: &BTreeMap<Name, Index>) -> Vec<usize> {
        let kept = retention.kept(archives.iter().map(|(name, index)| (name, Some(index))));
        (1..).zip(archives.keys()).filter(|(_, name)| kept.contains(name)).map(|(day, _)| day).collect()
    }

    #[test]
    fn a_namespace_keeps_three_expired_archives_and_takes_none_from_another() {
        let (mut retention, archives) = history(false);
        assert_eq!(days(&retention, &archives), [1, 5, 6, 7, 9, 10]);
        assert!(retention.overdrawn(&archives).is_empty());

        let redacted = archives.iter().map(|(name, index)| (name.clone(), index.redacted())).collect();
        assert_eq!(days(&retention, &redacted), [1, 5, 6, 7, 9, 10]);

        retention.claims.retain(|_, namespace| namespace == "tenant");
        assert_eq!(days(&retention, &archives), [1, 2, 3, 4, 5, 6, 7, 9, 10], "it shares with nobody");
    }

    #[test]
    fn last_copies_stay_beyond_the_share_and_are_charged_to_their_namespace() {
        let (retention, archives) = history(true);
        assert_eq!(days(&retention, &archives), [1, 2, 3, 4, 5, 6, 7, 9, 10]);
        assert_eq!(retention.overdrawn(&archives), [("tenant".to_owned(), 70)].into());
    }
}
