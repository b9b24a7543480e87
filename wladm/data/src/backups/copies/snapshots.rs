//! What is known of the snapshots in a restic repository: the results of its checks, and which snapshots have expired.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use wladm_host::config::ResticLocation;
use wladm_host::health::Failure;
use wladm_host::node::host::Host;
use wladm_host::terminal::excerpt;
use wladm_host::text::Text;

use super::directory::Directory;
use super::index::{Index, VolumeCopy};
use super::retention::Retention;
use crate::backups::catalog::{self, Name, SCHEDULED};
use crate::backups::restic::{Listed, Repository, Snapshot};
use crate::volumes::model::Volume;

/// The time in which the checks read all data, if [`MAX_PARTS`] allows.
const READ_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);
/// restic's limit for `--read-data-subset`.
const MAX_PARTS: u64 = 256;
/// A small repository is read in fewer parts.
const MIN_PART_BYTES: u64 = 32 << 20;
/// A check that has found something is repeated after this multiple of its own time, within the bounds below.
const RETRY_FACTOR: u32 = 20;
const MIN_RETRY_DELAY: Duration = Duration::from_secs(30);
const MAX_RETRY_DELAY: Duration = Duration::from_hours(1);
/// For this long, another control plane's snapshot may be of a backup that is still running.
const MAX_BACKUP_TIME: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The result of a control plane's last check, which it publishes with its holdings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Check {
    pub(super) repository: Text<ResticLocation>,
    /// When the check is repeated if it has found something.
    pub(super) retry: Timestamp,
    /// The time of this host's newest archive then.
    pub(super) archive: Timestamp,
    /// The `archive` of the last check that has passed.
    pub(super) verified: Option<Timestamp>,
    /// Which part of the data was read, and of how many.
    pub(super) part: (u32, u32),
    pub(super) failure: Option<String>,
    /// The IDs of the snapshots that archives name and the repository lacks.
    pub(super) missing: BTreeSet<String>,
}

/// What the checks of all control planes say of the configured repository.
#[derive(Clone, Debug, Default)]
pub(super) struct Checks {
    pub repository: Option<Text<ResticLocation>>,
    /// By control plane.
    pub results: BTreeMap<String, Check>,
}

/// What decides whether a snapshot is forgotten.
pub(super) struct Expiry<'a> {
    pub host: &'a Host,
    pub directory: &'a Directory,
    pub retention: &'a Retention,
    /// The archives on this host's disk and in the bucket, with or without an index.
    pub others: Vec<Name>,
}

impl Check {
    /// The time of the newest archive whose snapshots are known to be whole.
    pub(crate) fn verified(&self) -> Option<Timestamp> {
        self.verified
    }
}

impl Checks {
    pub(super) fn add(&mut self, node: &str, check: Option<Check>, now: Timestamp) {
        let Some(check) = check.filter(|check| Some(&check.repository) == self.repository.as_ref()) else {
            return;
        };

        // A date from a clock that was ahead would vouch for all archives until then.
        let verified = check.verified.filter(|verified| *verified <= now);
        self.results.insert(node.to_owned(), Check { verified, ..check });
    }

    /// The index without the copies whose snapshots are gone.
    pub(super) fn present<'a>(&self, index: &'a Index) -> Cow<'a, Index> {
        let mut index = Cow::Borrowed(index);
        if index.copies.iter().any(|copy| self.is_missing(copy)) {
            index.to_mut().copies.retain(|copy| !self.is_missing(copy));
        }
        index
    }

    pub(super) fn is_missing(&self, copy: &VolumeCopy) -> bool {
        self.snapshot(copy)
            .is_some_and(|snapshot| self.results.values().any(|check| check.missing.contains(&snapshot.id)))
    }

    /// Whether no check has passed since the archive was written. Its snapshots may then need damaged data.
    pub(super) fn is_unverified(&self, archive: &Name, copies: &[VolumeCopy]) -> bool {
        let is_covered = |check: &Check| check.verified.is_some_and(|verified| archive.created <= verified);
        copies.iter().any(|copy| self.snapshot(copy).is_some()) && !self.results.values().any(is_covered)
    }

    fn snapshot<'a>(&self, copy: &'a VolumeCopy) -> Option<&'a Snapshot> {
        copy.snapshot.as_ref().filter(|snapshot| Some(&snapshot.repository) == self.repository.as_ref())
    }
}

impl Directory {
    /// The newest archive that `host` has written into the repository, if a check is due.
    pub(super) fn due_check(&self, host: &Host, last: Option<&Check>) -> Option<&Name> {
        let writer = catalog::writer(host);
        let own =
            self.snapshots(host).filter(|(name, ..)| name.writer() == writer && name.created <= self.now);
        let newest = own.map(|(name, ..)| name).max()?;

        let is_current = |last: &Check| {
            let has_found = last.failure.is_some() || !last.missing.is_empty();
            let is_old = last.retry <= self.now;
            Some(&last.repository) == self.checks.repository.as_ref()
                && last.archive == newest.created
                && !(has_found && is_old)
        };
        (!last.is_some_and(is_current)).then_some(newest)
    }

    /// Checks the configured repository, and returns its snapshots if it is intact. Blocks.
    pub(super) fn check(
        &self,
        host: &Host,
        repository: Result<&Repository, String>,
        newest: &Name,
        last: Option<&Check>,
    ) -> Result<(Check, Option<Vec<Listed>>)> {
        let location = self.checks.repository.clone().context("backup.restic is not set")?;
        let last = last.filter(|last| last.repository == location);
        let part = self.next_part(host, newest, last);

        let started = Instant::now();
        let describe = |error| format!("{error:#}");
        let listed = repository.clone().and_then(|repository| repository.list().map_err(describe));
        let failure = match &listed {
            Ok(_) => {
                repository.and_then(|repository| repository.check(part.0, part.1).map_err(describe)).err()
            }
            Err(why) => Some(why.clone()),
        };

        let missing = match &listed {
            Ok(listed) => {
                let by_volume = by_volume(listed);
                let snapshots =
                    self.snapshots(host).filter(|(_, copy, snapshot)| !has(&by_volume, copy, snapshot));
                snapshots.map(|(.., snapshot)| snapshot.id.clone()).collect()
            }
            Err(_) => last.map(|last| last.missing.clone()).unwrap_or_default(),
        };
        let verified = match failure {
            None => Some(newest.created),
            // If the clock was set back, the earlier date would vouch for the archive that has just failed.
            Some(_) => last.and_then(|last| last.verified).filter(|verified| *verified <= newest.created),
        };
        let listed = listed.ok().filter(|_| failure.is_none());
        let delay = (started.elapsed() * RETRY_FACTOR).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);

        let check = Check {
            repository: location,
            retry: self.now.saturating_add(started.elapsed() + delay)?,
            archive: newest.created,
            verified,
            part,
            failure,
            missing,
        };
        Ok((check, listed))
    }

    /// What fails `wladm status`: a check that has failed, and snapshots that are gone.
    pub fn repository_faults(&self) -> Vec<Failure> {
        let Some(Text(repository)) = &self.checks.repository else { return Vec::new() };
        // A host that is down, or has no archive left, makes no check that could withdraw its finding.
        let results = self.checks.results.iter().filter(|(node, check)| {
            self.up.contains(node) && self.archives.keys().any(|name| name.created == check.archive)
        });
        let failed = results.filter_map(|(node, check)| {
            Some(Failure::new(
                "ResticCheckFailed",
                format!("the check of the repository {repository} on {node} failed: {}", excerpt(check.failure.as_ref()?)),
                "see \"Repair the repository\" in the manual. No backup of volumes expires until a check passes",
            ))
        });

        let archives = self.archives.iter().filter(|(_, stored)| stored.is_available());
        let mut copies =
            archives.flat_map(|(name, stored)| stored.index.copies.iter().map(move |copy| (name, copy)));
        let missing = copies.find(|(_, copy)| self.checks.is_missing(copy)).map(|(archive, copy)| {
            Failure::new(
                "ResticSnapshotMissing",
                format!(
                    "the repository {repository} lacks snapshots, such as that of {} in {archive}",
                    copy.label()
                ),
                "run `wladm backup --volumes`, and delete such archives or let them expire",
            )
        });
        failed.chain(missing).collect()
    }

    /// Whether the volume's newest snapshot is on the same host as the volume.
    pub(super) fn has_snapshot_on_own_host(&self, volume: &Volume) -> bool {
        let newest = self.archives.values().rev().find_map(|stored| stored.copy(volume));
        let holder = newest.and_then(|copy| self.checks.snapshot(copy)?.host.as_deref());
        holder.is_some() && holder == volume.node()
    }

    /// The known snapshots in the repository that `host` reaches at the configured location.
    fn snapshots<'a>(
        &'a self,
        host: &Host,
    ) -> impl Iterator<Item = (&'a Name, &'a VolumeCopy, &'a Snapshot)> {
        let archives = self.archives.iter();
        let copies =
            archives.flat_map(|(name, stored)| stored.index.copies.iter().map(move |copy| (name, copy)));
        let snapshots = copies.filter_map(|(name, copy)| Some((name, copy, self.checks.snapshot(copy)?)));
        snapshots
            .filter(|(.., snapshot)| snapshot.host.as_ref().is_none_or(|holder| *holder == host.machine.name))
    }

    /// A part that has failed is read again, or the next check would hide the damage.
    fn next_part(&self, host: &Host, newest: &Name, last: Option<&Check>) -> (u32, u32) {
        if let Some(last) = last.filter(|last| last.failure.is_some()) {
            return last.part;
        }

        let sizes =
            self.snapshots(host).filter(|(name, ..)| *name == newest).map(|(.., snapshot)| snapshot.bytes);
        let by_size = sizes.fold(0, u64::saturating_add) / MIN_PART_BYTES;
        let interval =
            host.cluster.config.backup.volumes.as_ref().map_or(1, |volumes| volumes.interval.0.as_secs());
        let by_time = (READ_PERIOD.as_secs() / interval.max(1)).unsigned_abs();

        let parts = by_size.min(by_time).clamp(1, MAX_PARTS) as u32;
        (last.map_or(0, |last| last.part.0) % parts + 1, parts)
    }
}

impl Expiry<'_> {
    /// The IDs of the snapshots to forget.
    pub(super) fn expired<'a>(&self, listed: &'a [Listed]) -> Result<Vec<&'a str>> {
        let Self { host, directory, retention, others } = self;
        let cluster_id = catalog::cluster_id(&host.keys()?);
        let start = catalog::ancestry(host).start;
        let writer = catalog::writer(host);

        let known = directory.archives.keys().chain(others);
        let known = BTreeSet::from_iter(known.map(|name| (name.writer(), name.created)));
        let is_own = |Listed { original, tags, .. }: &Listed| {
            original.is_none()
                && tags.cluster_id == cluster_id
                && tags.archive.fresh_start() == start
                && tags.archive.reason.starts_with(SCHEDULED)
        };
        let has_no_archive = |Listed { tags, .. }: &Listed| {
            let is_over = tags.archive.writer() == writer
                || tags.archive.created.duration_until(directory.now) > MAX_BACKUP_TIME;
            is_over && !known.contains(&(tags.archive.writer(), tags.archive.created))
        };

        // Archives can also be lost, so their absence alone never costs a volume its best snapshot.
        let by_volume = by_volume(listed);
        let mut best = BTreeMap::new();
        for (name, copy, snapshot) in directory.snapshots(host) {
            if has(&by_volume, copy, snapshot) && name.created <= directory.now {
                let rank: &mut Option<_> = best.entry(copy.volume.as_str()).or_default();
                *rank = (*rank).max(Some((copy.doubt().is_none(), name.created)));
            }
        }
        let is_replaced = |Listed { tags, .. }: &Listed| match best.get(tags.volume.as_str()) {
            Some(best) => *best > Some((tags.is_consistent, tags.archive.created)),
            None => !retention.volumes.contains_key(&tags.volume),
        };

        let expired =
            listed.iter().filter(|listed| is_own(listed) && has_no_archive(listed) && is_replaced(listed));
        Ok(expired.map(|listed| listed.id.as_str()).collect())
    }
}

type ByVolume<'a> = BTreeMap<&'a str, Vec<&'a Listed>>;

fn by_volume(listed: &[Listed]) -> ByVolume<'_> {
    let mut volumes = ByVolume::new();
    listed.iter().for_each(|listed| volumes.entry(&listed.tags.volume).or_default().push(listed));
    volumes
}

fn has(listed: &ByVolume<'_>, copy: &VolumeCopy, snapshot: &Snapshot) -> bool {
    listed.get(copy.volume.as_str()).into_iter().flatten().any(|listed| listed.is(snapshot, &copy.volume))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, PermissionsExt};

    use super::super::Holdings;
    use super::super::tests::{archive, database, day, retention};
    use super::*;
    use crate::backups::restic::Tags;
    use crate::backups::restic::tests::Fixture;

    /// A control plane whose archives' names have the cluster's ID.
    fn fixture() -> Fixture {
        let mut fixture = Fixture::new();
        fixture.host.cluster.config.backup.recipients = vec!["age1".to_owned()];
        fixture
    }

    /// An [`archive`] whose copies are snapshots in the repository of `host`, and those snapshots.
    fn backup(host: &Host, number: usize, words: &str) -> (Name, Index, Vec<Listed>) {
        let (name, index) = archive(host, number, words);
        let mut index = index.unwrap();
        let repository = &host.cluster.config.backup.restic.as_ref().unwrap().repository;

        let listed = index.copies.iter_mut().map(|copy| {
            let id = format!("{number}-{}", copy.volume);
            copy.snapshot = Some(Snapshot {
                id: id.clone(),
                tree: String::new(),
                repository: repository.clone(),
                host: None,
                bytes: 1,
            });
            let tags = Tags {
                cluster_id: index.cluster_id.clone(),
                archive: Name::new(host, day(number), "scheduled-volumes").unwrap(),
                volume: copy.volume.clone(),
                claim: copy.claim.clone(),
                is_consistent: copy.doubt().is_none(),
            };
            Listed { id, original: None, tree: String::new(), tags }
        });
        let listed = listed.collect();
        (name, index, listed)
    }

    fn directory(host: &Host, archives: &[(Name, Index)], check: Option<&Check>) -> Directory {
        let repository = host.cluster.config.backup.restic.as_ref().map(|restic| restic.repository.clone());
        let checks = Checks { repository, ..Checks::default() };
        let mut directory = Directory { now: day(100), checks, ..Directory::default() };

        let archives = archives.iter().map(|(name, index)| (name.to_string(), index.clone())).collect();
        directory.add("cp1", true, Holdings { archives, check: check.cloned(), ..Holdings::default() });
        directory
    }

    #[test]
    fn a_snapshot_is_forgotten_after_its_archive_unless_it_is_the_best_of_its_volume() {
        let Fixture { host, .. } = &fixture();
        // The archives of the backups with `gone` are on no disk. The claim of `db1` exists.
        for (backups, expected) in [
            (&["db1", "db1"][..], &[][..]),
            (&["db1 gone", "db1 incomplete", "db1"], &["0-pvc-db1"]),
            (&["db1 gone", "db1 gone"], &[]),
            (&["db1 gone", "db1? gone", "db1?"], &["1-pvc-db1"]),
            (&["db1", "db1 gone"], &[]),
            (&["db1 old1 gone", "other1"], &["0-pvc-old1"]),
            (&["db1 gone", "db1 lost"], &[]),
            (&["db1 gone bucket", "db1"], &[]),
        ] {
            let mut archives = Vec::new();
            let mut others = Vec::new();
            let mut listed = Vec::new();
            for (number, words) in backups.iter().enumerate() {
                let (name, index, snapshots) = backup(host, number, words);
                others.extend(words.contains("bucket").then(|| name.clone()));
                archives.extend((!words.contains("gone")).then_some((name, index)));
                listed.extend(snapshots.into_iter().filter(|_| !words.contains("lost")));
            }

            let directory = &directory(host, &archives, None);
            let expiry = Expiry { host, directory, retention: &retention(1, "db1"), others };
            assert_eq!(expiry.expired(&listed).unwrap(), expected, "{backups:?}");
        }
    }

    #[test]
    fn only_this_schedules_own_snapshots_are_forgotten() {
        let Fixture { host, .. } = &fixture();
        let own = backup(host, 99, "old1").2.remove(0);
        let of = |writer: &str, number, reason: &str| {
            let mut host = host.clone();
            host.machine.name = writer.to_owned();
            let archive = Name::new(&host, day(number), reason).unwrap();
            Listed { tags: Tags { archive, ..own.tags.clone() }, ..own.clone() }
        };

        for (listed, is_expired) in [
            (own.clone(), true),
            (Listed { original: Some("edited".to_owned()), ..own.clone() }, false),
            (
                Listed { tags: Tags { cluster_id: "other".to_owned(), ..own.tags.clone() }, ..own.clone() },
                false,
            ),
            (of("cp1", 1, "manual-volumes"), false),
            (of("cp1-restored-6000000a", 1, "scheduled-volumes"), false),
            (of("cp2", 99, "scheduled-volumes"), false),
            (of("cp2", 1, "scheduled-volumes"), true),
        ] {
            let directory = &directory(host, &[], None);
            let expiry = Expiry { host, directory, retention: &retention(1, "db1"), others: Vec::new() };
            let expired = expiry.expired(std::slice::from_ref(&listed)).unwrap();
            assert_eq!(!expired.is_empty(), is_expired, "{listed:?}");
        }
    }

    #[test]
    fn a_repository_on_a_hosts_own_disk_outlasts_only_other_hosts() {
        let Fixture { host, .. } = &fixture();
        for (holder, node, is_recoverable) in [
            (None, "w1", true),
            (Some("cp1"), "w1", true),
            (Some("cp1"), "cp1", false),
            (Some("cp2"), "w1", false),
        ] {
            let (name, mut index, _) = backup(host, 1, "db1");
            index.copies[0].snapshot.as_mut().unwrap().host = holder.map(str::to_owned);
            let mut directory = directory(host, &[(name, index)], None);
            directory.archives.values_mut().for_each(|stored| stored.is_in_bucket = true);
            assert_eq!(directory.best(&database(node)).is_some(), is_recoverable, "{holder:?} {node}");

            let warnings = directory.warnings(&host.cluster, &[database(node)]);
            assert_eq!(
                warnings.iter().any(|warning| warning.remedy.contains("backup.restic")),
                node == "cp1"
            );
            assert_eq!(directory.for_recovery().best(&database(node)).is_some(), holder != Some("cp2"));
        }
    }

    #[test]
    fn a_check_by_a_clock_that_was_ahead_vouches_for_no_later_archive() {
        let Fixture { host, .. } = &fixture();
        let archives = [1, 2].map(|number| backup(host, number, "db1")).map(|(name, index, _)| (name, index));
        let (newest, index) = &archives[1];
        let failed = |last: Option<&Check>| {
            directory(host, &archives, last).check(host, Err("damaged".to_owned()), newest, last).unwrap().0
        };
        let passed = |number| Check { verified: Some(day(number)), failure: None, ..failed(None) };

        // It is day 100.
        for (check, is_unverified) in
            [(passed(2), false), (passed(150), true), (failed(Some(&passed(50))), true)]
        {
            let checks = directory(host, &archives, Some(&check)).checks;
            assert_eq!(checks.is_unverified(newest, &index.copies), is_unverified, "{check:?}");
        }
    }

    #[test]
    fn a_new_snapshot_displaces_no_copy_while_the_repository_is_damaged_or_lacks_it() {
        let fixture = fixture();
        let host = &fixture.host;
        let repository = fixture.repository();
        let data = fixture.tree("head -c 100K /dev/urandom > f").1;
        let archives = [1, 2].map(|number| {
            let (name, mut index, _) = backup(host, number, "db1");
            let writer = fixture.writer(&name);
            let unpacked = writer.receive(&mut &data[..]).unwrap().unwrap();
            index.copies[0].snapshot =
                Some(writer.store(unpacked, &database("w1"), true, &|_| Ok(())).unwrap());
            (name, index)
        });

        let check = |archives: &[(Name, Index)], last: Option<&Check>| {
            let directory = directory(host, archives, last);
            directory.check(host, Ok(&repository), &archives.last().unwrap().0, last).unwrap().0
        };
        // The days of the archives that stay and of the best copy, and the faults.
        let verdict = |check: &Check| {
            let directory = directory(host, &archives, Some(check));
            let retention = retention(1, "db1").with_checks(&directory);
            let kept = retention.kept(archives.iter().map(|(name, index)| (name, Some(index))));
            let faults = Vec::from_iter(directory.repository_faults().into_iter().map(|fault| fault.reason));
            (kept.len(), directory.best(&database("w1")).unwrap().archive.created, faults.concat())
        };

        let first = check(&archives[..1], None);
        assert_eq!(verdict(&first), (2, day(2), String::new()));
        assert_eq!(directory(host, &archives[..1], None).due_check(host, Some(&first)), None);
        assert_eq!(directory(host, &archives, None).due_check(host, Some(&first)), Some(&archives[1].0));

        let pack =
            fixture.files("data").into_iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
        let intact = std::fs::read(&pack).unwrap();
        std::fs::set_permissions(&pack, std::fs::Permissions::from_mode(0o600)).unwrap();
        let file = std::fs::File::options().write(true).open(&pack).unwrap();
        file.write_all_at(&[!intact[500]], 500).unwrap();
        let damaged = check(&archives, Some(&first));
        assert_eq!(verdict(&damaged), (2, day(2), "ResticCheckFailed".to_owned()));

        assert!(directory(host, &[], Some(&damaged)).repository_faults().is_empty());

        let mut later = directory(host, &archives, None);
        assert_eq!(later.due_check(host, Some(&damaged)), None);
        later.now = damaged.retry;
        assert_eq!(later.due_check(host, Some(&damaged)), Some(&archives[1].0));
        assert_eq!(
            later.next_part(host, &archives[1].0, Some(&Check { part: (7, 9), ..damaged.clone() })),
            (7, 9)
        );

        file.write_all_at(&intact, 0).unwrap();
        let repaired = check(&archives, Some(&damaged));
        assert_eq!(verdict(&repaired), (1, day(2), String::new()));

        // A snapshot that cannot be read now is not gone, and its archive must not expire for that.
        let snapshot = fixture.files("snapshots").remove(0);
        let intact = std::fs::read(&snapshot).unwrap();
        std::fs::write(&snapshot, &intact[1..]).unwrap();
        let unreadable = check(&archives, Some(&repaired));
        assert!(unreadable.failure.is_some() && unreadable.missing.is_empty(), "{unreadable:?}");
        std::fs::write(&snapshot, intact).unwrap();

        fixture.plain(&["forget", &archives[1].1.copies[0].snapshot.as_ref().unwrap().id]);
        let lacking = check(&archives, Some(&repaired));
        assert_eq!(verdict(&lacking), (2, day(1), "ResticSnapshotMissing".to_owned()));
    }
}
