//! Retention, mirroring and the choice of a copy, on tables, on disks and in a mock bucket.

use std::fs;
use std::io::{BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rusty_s3::Credentials;
use tempfile::TempDir;
use wladm_host::config::{Component, S3Config};
use wladm_host::files;
use wladm_host::machine::PKI;
use wladm_host::node::host::Host;
use wladm_host::pki::keys::Keys;
use wladm_host::store::history::Ancestry;

use super::index::{self, VolumeCopy, digest};
use super::{Directory, Holdings, Index, Retention, bucket, holdings, local, mirror};
use crate::backups::catalog::{self, Name};
use crate::backups::s3::Bucket;
use crate::backups::s3::mock::{self, Action, Store};
use crate::backups::volume_data::Consistency;
use crate::reserve::Reserve;
use crate::volumes::history::{History, Kind, Predecessor};
use crate::volumes::model::Volume;
use crate::volumes::transfer::Duplex;
use crate::volumes::transfer::pace::Pace;

const INDEX_V1: &str = include_str!("../../../../testdata/archive-index-v1.json");
const HOLDINGS_V1: &str = include_str!("../../../../testdata/archive-holdings-v1.json");
const CONTENT: &str = "abc";

/// The ancestry of a cluster that an earlier release has restored on a fresh host.
fn restored_on(number: usize) -> Ancestry {
    Ancestry { start: Some(day(number).as_second()), ancestors: Vec::new() }
}

pub(super) fn day(number: usize) -> Timestamp {
    Timestamp::from_second(1_600_000_000 + 86_400 * i64::try_from(number).unwrap()).unwrap()
}

/// An encrypted archive that `host` wrote on a day. A word such as `db1` is a consistent copy of the first volume of the
/// claim `db`, and `db1?` one that may be inconsistent. `incomplete` and `unindexed` describe the archive, and with
/// `together` one pod used all its volumes.
pub(super) fn archive(host: &Host, number: usize, words: &str) -> (Name, Option<Index>) {
    let reason = if words.contains("incomplete") { "scheduled-incomplete" } else { "scheduled-volumes" };
    let name = Name::new(host, day(number), reason).unwrap();

    let copy = |word: &str| VolumeCopy {
        volume: format!("pvc-{}", word.trim_end_matches('?')),
        claim: format!("default/{}", word.trim_end_matches(|character: char| !character.is_alphabetic())),
        consistency: match word.ends_with('?') {
            true => Consistency::MayBeInconsistent("a secret hook failed".to_owned()),
            false => Consistency::Consistent,
        },
        group: words.contains("together").then(|| "pvc-db1".to_owned()),
        history: Some(History::default()),
        unverified: false,
        snapshot: None,
    };
    let index = Index {
        cluster_id: name.cluster_id.clone().unwrap(),
        bytes: CONTENT.len() as u64,
        copies: words.split(' ').filter(|word| word.contains(char::is_numeric)).map(copy).collect(),
        bucket: None,
    };
    (name, (words != "unindexed").then_some(index))
}

/// Writes an [`archive`] into the backup directory.
fn plant(host: &Host, number: usize, words: &str) -> Name {
    let (name, index) = archive(host, number, words);
    files::write_secret(&name.path(host), CONTENT).unwrap();
    index.inspect(|index| index.write(&name.path(host)).unwrap());
    name
}

/// `existing` has a word such as `db1` for a bound claim, and `db` for one without a volume.
pub(super) fn retention(keep: usize, existing: &str) -> Retention {
    let claim = |word: &str| digest(&format!("default/{}", word.trim_end_matches(char::is_numeric)));
    let bound = existing.split(' ').filter(|word| word.contains(char::is_numeric));
    Retention {
        keep,
        now: day(100),
        claims: existing.split(' ').map(|word| (claim(word), "default".to_owned())).collect(),
        volumes: bound.map(|word| (format!("pvc-{word}"), day(0))).collect(),
        histories: Default::default(),
        checks: Default::default(),
    }
}

/// The volume `db1`, on `node`.
pub(super) fn database(node: &str) -> Volume {
    let mut volume = Volume::example(Path::new("/v"));
    volume.set(&["metadata", "name"], "pvc-db1");
    volume.set(&["metadata", "annotations", "local.windlass.dev/node"], node);
    volume.set(&["spec", "claimRef", "name"], "db");
    volume
}

/// `cp1` and `cp2` of a cluster that encrypts its archives.
fn control_planes() -> (TempDir, [Host; 2]) {
    let root = tempfile::tempdir().unwrap();
    let keys = Keys::create(root.path()).unwrap();
    let hosts = ["cp1", "cp2"].map(|name| {
        let mut host = Host::example(&root.path().join(name));
        host.machine.name = name.to_owned();
        host.cluster.config.backup.recipients = vec!["age1".to_owned()];
        host.cluster.config.extra_flags.insert(Component::Kubelet, vec!["--eviction-hard=".to_owned()]);
        keys.write(&host.path(PKI)).unwrap();
        host
    });
    (root, hosts)
}

/// What the hosts that are `up` publish.
fn directory(up: &[&Host]) -> Directory {
    let mut directory = Directory { now: day(100), ..Directory::default() };
    up.iter().for_each(|host| directory.add(&host.machine.name, true, Holdings::scan(host).unwrap()));
    directory
}

impl Duplex for UnixStream {
    fn set_limits(&mut self, pace: Pace, _: Duration) {
        self.set_read_timeout(Some(pace.remaining())).unwrap();
    }
}

/// Does one round of the agent of `host`, which fetches from `holder` over a socket.
fn mirror_from(host: &Host, holder: &Host, retention: &Retention) -> anyhow::Result<()> {
    for (name, stored) in directory(&[host, holder]).to_mirror(&host.machine.name, retention) {
        let (near, far) = UnixStream::pair().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || mirror::send(holder, &mut BufReader::new(Box::new(far))));
            mirror::store(host, name, &stored.index, |file| {
                mirror::receive(&mut BufReader::new(Box::new(near)), name, file, &Reserve::default())
            })
        })?;
    }
    local::prune(host, retention, None)
}

fn days(host: &Host) -> Vec<usize> {
    let names = Vec::from_iter(local::indexed(host).unwrap().into_iter().map(|archive| archive.name.created));
    (0..200).filter(|number| names.contains(&day(*number))).collect()
}

#[test]
fn retention_keeps_each_claims_newest_and_newest_consistent_copy() {
    let (_root, [host, _]) = control_planes();
    // The archives are of the days 1, 2 and so on.
    for (archives, keep, existing, expected) in [
        ("db1, db1, db1", 2, "db1", &[2, 3][..]),
        ("db1 incomplete, db1 incomplete, incomplete, incomplete", 1, "db1 old1", &[2, 4]),
        ("db1, db1, db1?, db1?, db1?", 2, "db1", &[2, 4, 5]),
        ("db1, db1? incomplete, web1, web1", 1, "db1 web1", &[1, 2, 4]),
        ("db1, db1, web1", 1, "web1", &[3]),
        // A claim that was created again, once or many times, and perhaps has no volume yet.
        ("db1, db1, db1?, db2, db2", 1, "db2", &[2, 3, 5]),
        ("db1, web1", 1, "db web1", &[1, 2]),
        ("db1, db1?, db1?", 1, "web1", &[1, 3]),
        ("db1, db2, db3, db4, db5, db6", 1, "db6", &[3, 4, 5, 6]),
        // An incomplete archive displaces no complete one, and expires once backups are complete again.
        ("db1, db1 incomplete, db1 incomplete", 1, "db1", &[1, 3]),
        ("db1, db1 incomplete, db1 incomplete, db1", 2, "db1", &[1, 3, 4]),
        // The claims of one pod are recovered from one archive, also one from when no pod ran.
        ("db1 wal1, db1 wal1, db1 wal1? together, db1? wal1 together", 1, "db1 wal1", &[2, 3, 4]),
        ("db1 wal1, db1 wal1?, db1? wal1", 1, "db1 wal1", &[2, 3]),
        ("db1 wal1 together, db1 wal1? together, wal1 together incomplete", 1, "db1 wal1", &[1, 2, 3]),
        ("db1 wal1 together, db1 wal1? together, db1 together", 1, "db1", &[3]),
        // An encrypted archive of an earlier release may have anything.
        ("unindexed, db1", 1, "db1", &[2]),
        ("unindexed, db1?", 1, "db1", &[1, 2]),
        ("unindexed, db1", 1, "db1 old1", &[1, 2]),
    ] {
        let all = Vec::from_iter(
            (1..).zip(archives.split(", ")).map(|(number, words)| archive(&host, number, words)),
        );
        let kept = retention(keep, existing).kept(all.iter().map(|(name, index)| (name, index.as_ref())));

        let found = Vec::from_iter(
            (1..).zip(&all).filter(|(_, (name, _))| kept.contains(name)).map(|(number, _)| number),
        );
        assert_eq!(found, expected, "{archives}");
    }
}

#[test]
fn an_archive_that_stays_among_all_stays_once_it_is_mirrored() {
    let (_root, [host, _]) = control_planes();
    let words = [
        "",
        "db1",
        "db1?",
        "db2",
        "db3?",
        "db4",
        "db5",
        "db6 web1",
        "db6 web1? together",
        "db6? web1 together",
        "web1?",
        "web1 incomplete",
        "incomplete",
    ];
    let retention = retention(2, "db6 web1");
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        // It is day 100. With odd seeds, the writer's clock is at times far behind or ahead.
        let starts = if seed % 2 == 0 { &[80][..] } else { &[80, 80, 0, 200] };
        let all = Vec::from_iter((1..12).map(|number| {
            let start = starts.choose(&mut random).unwrap();
            archive(&host, start + number, words.choose(&mut random).unwrap())
        }));
        let pairs = || all.iter().map(|(name, index)| (name, index.as_ref()));
        let wanted = retention.kept(pairs());

        let held = Vec::from_iter(pairs().filter(|(name, _)| wanted.contains(name) || random.random()));
        assert!(retention.kept(held).is_superset(&wanted), "seed {seed}");
    }
}

#[test]
fn the_last_copy_of_a_dead_hosts_volume_stays_on_disk() {
    let (_root, [host, other]) = control_planes();
    plant(&host, 1, "db1 incomplete");
    for number in 2..6 {
        plant(&host, number, "incomplete");
        local::prune(&host, &retention(2, "db1 old1"), None).unwrap();
    }
    assert_eq!(days(&host), [1, 4, 5]);
    assert_eq!(fs::read_dir(catalog::directory(&host)).unwrap().count(), 6, "an index for each");

    // Neither a wrong clock nor a host that shares the directory costs an archive.
    plant(&host, 150, "db1");
    let (foreign, index) = archive(&other, 0, "");
    fs::write(foreign.path(&host), CONTENT).unwrap();
    index.unwrap().write(&foreign.path(&host)).unwrap();
    local::prune(&host, &retention(1, "db1"), None).unwrap();
    assert_eq!(days(&host), [0, 1, 5, 150]);
}

#[test]
fn a_second_control_plane_mirrors_what_retention_keeps() {
    let (_root, [first, second]) = control_planes();
    let retention = retention(1, "db1");
    for (number, words) in [(1, "db1"), (2, "db1"), (3, "db1?")] {
        plant(&first, number, words);
    }
    assert!(directory(&[&first, &second]).best(&database("cp1")).is_none(), "it would die with its host");
    let in_place = directory(&[&first, &second]).for_recovery();
    assert_eq!(in_place.best(&database("cp1")).unwrap().archive.created, day(2));

    mirror_from(&second, &first, &retention).unwrap();
    assert_eq!(days(&second), [2, 3]);
    let both = directory(&[&first, &second]);
    assert!(["cp1", "cp2", "cp3"].iter().all(|node| both.to_mirror(node, &retention).is_empty()));

    let survivor = directory(&[&second]);
    let best = survivor.best(&database("cp1")).unwrap();
    assert_eq!((best.archive.created, survivor.recoverable(&database("cp1")).len()), (day(2), 2));
    assert_eq!(files::read(&mirror::find(&second, &best.archive.to_string()).unwrap()).unwrap(), CONTENT);
    assert_eq!(survivor.to_mirror("cp3", &retention).len(), 2);

    // The standby's own archives displace the mirrored ones.
    plant(&second, 4, "db1");
    local::prune(&second, &retention, None).unwrap();
    assert_eq!(days(&second), [4]);
}

#[test]
fn a_short_disk_or_a_broken_transfer_skips_the_new_copy_and_keeps_the_old() {
    let (_root, [first, mut second]) = control_planes();
    let retention = retention(1, "db1");
    plant(&first, 1, "db1");
    mirror_from(&second, &first, &retention).unwrap();

    let name = plant(&first, 2, "db1");
    let index = Index::read(&name.path(&first)).unwrap().unwrap();
    assert!(mirror::store(&second, &name, &index, |mut file| Ok(file.write_all(b"ab")?)).is_err());

    let flags = vec!["--eviction-hard=nodefs.available<99%".to_owned()];
    second.cluster.config.extra_flags.insert(Component::Kubelet, flags);
    let error = format!("{:#}", mirror_from(&second, &first, &retention).unwrap_err());
    assert!(error.contains("not enough disk space"), "{error}");
    assert_eq!(days(&second), [1]);
    assert_eq!(fs::read_dir(local::mirror(&second)).unwrap().count(), 2, "one archive and its index");
}

#[test]
fn only_whole_archives_of_this_clusters_history_count() {
    let (_root, [host, mut rehearsal]) = control_planes();
    rehearsal.machine.name = "cp1-restored-5f5e1000".to_owned();
    let (_other_root, [stranger, _]) = control_planes();
    for (writer, number) in [(&rehearsal, 1), (&stranger, 2)] {
        let (name, index) = archive(writer, number, "db1");
        files::write_secret(&name.path(&host), CONTENT).unwrap();
        index.unwrap().write(&name.path(&host)).unwrap();
        assert!(mirror::find(&host, &name.to_string()).is_err());
    }
    fs::write(plant(&host, 3, "db1").path(&host), "a").unwrap();
    fs::write(index::path(&plant(&host, 4, "db1").path(&host)), r#"{"version": 2}"#).unwrap();
    plant(&host, 5, "db1");
    assert_eq!(days(&host), [5]);

    // The restored cluster has its own archives, and those from before its restore.
    let [before, own, after] =
        [(&host, 0), (&rehearsal, 2), (&host, 2)].map(|(writer, number)| archive(writer, number, "").0);
    assert!(
        before.is_of_history(&restored_on(1))
            && own.is_of_history(&restored_on(0))
            && !after.is_of_history(&restored_on(0))
    );
}

#[test]
fn status_warns_once_of_all_volumes_without_a_copy_elsewhere() {
    let (_root, [first, second]) = control_planes();
    let volumes = [database("cp1"), Volume::example(Path::new("/v"))];
    let warnings = |directory: Directory| {
        let found = directory.warnings(&first.cluster, &volumes);
        Vec::from_iter(found.into_iter().map(|failure| format!("{}: {}", failure.reason, failure.cause)))
    };

    plant(&first, 1, "db1?");
    let [unsaved] = &warnings(directory(&[&first]))[..] else { panic!("not one warning") };
    assert!(
        unsaved.starts_with("VolumeNotBackedUp") && unsaved.contains("default/db, default/data"),
        "{unsaved}"
    );

    mirror_from(&second, &first, &retention(1, "db1")).unwrap();
    let [unsaved, doubtful] = &warnings(directory(&[&first, &second]))[..] else {
        panic!("not two warnings")
    };
    assert!(!unsaved.contains("default/db"), "{unsaved}");
    assert!(doubtful.contains("default/db may be inconsistent (a secret hook failed)"), "{doubtful}");

    let fallback = plant(&second, 0, "db1");
    let doubtful = warnings(directory(&[&first, &second])).concat();
    assert!(
        doubtful.contains(&format!("{fallback} is kept for the last consistent copy of default/db")),
        "{doubtful}"
    );
}

#[test]
fn volumes_of_one_workload_come_from_one_archive_if_it_has_all_consistent() {
    let (_root, [host, _]) = control_planes();
    let mut group = [database("w1"), database("w1")];
    group[1].set(&["metadata", "name"], "pvc-wal1");
    let common = || directory(&[&host]).common_archive(&group).map(|name| name.created);

    plant(&host, 2, "db1? wal1");
    plant(&host, 3, "db1 wal1?");
    assert_eq!(common(), None);
    plant(&host, 1, "db1 wal1");
    assert_eq!(common(), Some(day(1)));

    let earlier_rehearsal = "c_cp1-restored-5f5e1000_20200915T000000.000Z_scheduled-volumes.backup";
    assert!(!Name::parse(earlier_rehearsal).unwrap().is_of_history(&restored_on(50)));
}

#[tokio::test]
async fn a_bucket_keeps_the_last_copies_and_names_them_to_a_host_without_archives() {
    let (_root, [writer, fresh]) = control_planes();
    let store = Arc::new(Mutex::new(Store::default()));
    let config = S3Config::new("s3://bucket/prod".parse().unwrap(), mock::serve(store.clone()).await);
    let bucket = Bucket::new(&config, Credentials::new("id", "secret"), None).unwrap();

    let mut names = Vec::new();
    for (number, words) in (1..).zip(["db1", "db1", "db1?", "db2", "db2"]) {
        let name = plant(&writer, number, words);
        let synced = bucket::sync(&bucket, &catalog::directory(&writer), &name, &retention(1, "db2")).await;
        assert_eq!(synced.unwrap(), None);
        assert_eq!(Index::read(&name.path(&writer)).unwrap().unwrap().bucket.unwrap(), "s3://bucket/prod/");

        // From now on, only the bucket knows what the archive has.
        fs::remove_file(index::path(&name.path(&writer))).unwrap();
        names.push(name.to_string());
    }

    let objects = store.lock().unwrap().objects.clone();
    let expected = [1, 2, 4].map(|at| [names[at].clone(), format!("{}.index", names[at])]);
    assert_eq!(Vec::from_iter(objects.keys().cloned()), expected.concat());
    for text in objects.values().map(|bytes| String::from_utf8_lossy(bytes)) {
        assert!(!text.contains("default") && !text.contains("secret"), "{text}");
    }

    let mut directory = directory(&[&fresh]);
    directory.add_bucket(&fresh, &bucket).await.unwrap();
    assert_eq!(directory.best(&database("cp1")).unwrap().archive.created, day(2));
    assert_eq!(directory.predecessor(&database("cp1")).unwrap().created, day(5));

    // A policy that admits only archives fails no backup.
    store.lock().unwrap().rejected = vec![(Action::Put, (403, "AccessDenied"))];
    let name = plant(&writer, 6, "db2");
    bucket::sync(&bucket, &catalog::directory(&writer), &name, &retention(1, "db2")).await.unwrap();
    assert!(store.lock().unwrap().objects.contains_key(&name.to_string()));
}

#[test]
fn the_index_and_the_holdings_of_version_1_open() {
    let index: Index = index::FORMAT.decode(INDEX_V1.as_bytes(), "the index").unwrap();
    let doubts = Vec::from_iter(index.copies.iter().map(|copy| (copy.label(), copy.doubt())));
    assert_eq!(doubts, [("default/data", None), ("shop/logs", Some("1 of 5 files changed during the copy"))]);
    assert_eq!((index.bytes, index.bucket.as_deref()), (3, Some("s3://bucket/prod/")));

    let holdings: Holdings = holdings::FORMAT.decode(HOLDINGS_V1.as_bytes(), "the holdings").unwrap();
    let volume = Volume::example(Path::new("/v"));
    for is_up in [true, false] {
        let mut directory = Directory { now: day(100), ..Directory::default() };
        directory.add("cp1", is_up, holdings.clone());
        assert_eq!(
            (directory.best(&volume).is_some(), directory.failures.contains_key("cp1")),
            (is_up, is_up)
        );
    }
}

#[test]
fn a_copy_that_a_recovery_passed_over_is_neither_chosen_nor_counted() {
    let (_root, [host, _]) = control_planes();
    for number in 1..4 {
        plant(&host, number, "db1");
    }
    let predecessor = Some(Predecessor { generation: 0, backup: Some(day(1)) });
    let history = History::default().then(Kind::Recovery, "w2", predecessor, &["w1"]);
    let recovered = database("w2").with_history(&history);
    assert_eq!(directory(&[&host]).best(&recovered).unwrap().archive.created, day(1));

    let retention = Retention { histories: [("pvc-db1".to_owned(), history)].into(), ..retention(1, "db1") };
    local::prune(&host, &retention, None).unwrap();
    assert_eq!(days(&host), [1, 3]);
}

#[test]
fn a_cluster_knows_the_archives_of_all_its_ancestors_until_it_left_them() {
    let start = |number| Some(day(number).as_second());
    let mut ancestry = Ancestry::default();
    for rebuild in (10..1000).step_by(10) {
        // The fresh host's clock is behind the archive's.
        ancestry =
            Ancestry { start: start(rebuild), ancestors: ancestry.continued(day(rebuild + 1), day(rebuild)) };
    }

    for (writer, written, expected) in [
        (None, 5, true),
        (None, 12, false),
        (start(10), 21, true),
        (start(10), 22, false),
        (start(15), 16, false),
        (start(990), 2000, true),
    ] {
        assert_eq!(ancestry.includes(writer, day(written)), expected, "{writer:?} {written}");
    }
}

#[test]
fn a_restored_volume_learns_its_history_from_the_newest_verified_copy() {
    let (_root, [host, _]) = control_planes();
    let recovered = History::default().then(Kind::Recovery, "w2", None, &["w1"]);
    let mut volume = database("w1");
    volume.set(&["metadata", "labels"], Volume::unverified(None)["metadata"]["labels"].take());

    for (number, history, unverified, expected) in [
        (1, &recovered, false, &recovered),
        (2, &History::default(), true, &recovered),
        (3, &History::default(), false, &History::default()),
    ] {
        let path = plant(&host, number, "db1").path(&host);
        let mut index = Index::read(&path).unwrap().unwrap();
        index.copies[0] =
            VolumeCopy { history: Some(history.clone()), unverified, ..index.copies[0].clone() };
        index.write(&path).unwrap();

        assert_eq!(directory(&[&host]).history(&volume), *expected, "day {number}");
    }
}

#[test]
fn only_the_user_passes_over_a_newer_consistent_copy() {
    let (_root, [first, second]) = control_planes();
    let holdings = |host: &Host, number, words| {
        let (name, index) = archive(host, number, words);
        Holdings { archives: [(name.to_string(), index.unwrap())].into(), ..Holdings::default() }
    };

    for (number, words, is_up, lost, expected) in [
        (5, "db1", true, "w1", None),
        (5, "db1", false, "w1", Some("cp2 is down")),
        (5, "db1", false, "cp2", None),
        (5, "db1?", false, "w1", None),
        (1, "db1", false, "w1", None),
        (20, "db1", true, "w1", Some("this host's clock")),
    ] {
        let mut directory = Directory { now: day(10), ..Directory::default() };
        directory.add("cp1", true, holdings(&first, 2, "db1"));
        directory.add("cp2", is_up, holdings(&second, number, words));

        let volume = database("w1");
        let objection = directory.objection(&volume, directory.best(&volume).unwrap(), &[lost.to_owned()]);
        assert_eq!(objection.is_some(), expected.is_some(), "{number} {words} {is_up} {lost}: {objection:?}");
        assert!(objection.unwrap_or_default().contains(expected.unwrap_or_default()));
    }
}
