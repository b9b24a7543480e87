//! The archive's format, retention, the schedule, and setting data aside.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret;
use anyhow::{Result, bail};
use jiff::{SignedDuration, Timestamp};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use wladm_host::config::Component;
use wladm_host::machine::PKI;
use wladm_host::node::data_directory::DataDirectory;
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::pki::keys::Keys;
use wladm_host::store::history::LocalHistory;

use super::archive::{Archive, Manifest};
use super::catalog::{self, Name, SCHEDULED};
use super::encryption::{self, Identities};
use super::framing;
use super::save::PartialArchive;
use crate::backups::copies;
use crate::backups::status::Series;

fn host() -> (TempDir, Host) {
    let root = tempfile::tempdir().unwrap();
    let host = Host::example(root.path());
    Keys::create(&host.path(PKI)).unwrap();
    host.save().unwrap();
    (root, host)
}

/// All that wladm itself knows of a snapshot: a tag, and a SHA-256 at the end.
fn snapshot(length: usize) -> Vec<u8> {
    let content: Vec<_> = b"wlsnap01".iter().copied().chain((0..length).map(|at| (at % 251) as u8)).collect();
    [&content[..], &Sha256::digest(&content)].concat()
}

fn encoded(host: &Host, snapshot: &[u8]) -> Vec<u8> {
    let manifest = Manifest {
        created: Timestamp::UNIX_EPOCH,
        reason: "manual".to_owned(),
        node: host.machine.name.clone(),
        release: "0.1.0".to_owned(),
        cluster: host.cluster.clone(),
        keys: host.keys().unwrap(),
        has_volumes: false,
        ancestry: None,
    };
    let mut bytes = Vec::new();
    framing::write(
        &mut bytes,
        &serde_json::to_string(&manifest).unwrap(),
        |out| Ok(out.write_all(snapshot)?),
    )
    .unwrap();
    bytes
}

fn open(host: &Host, bytes: &[u8]) -> Result<Archive> {
    let path = host.path("archive");
    // Unlinked first: ext4 flushes a file that is truncated and written again.
    let _ = fs::remove_file(&path);
    fs::write(&path, bytes).unwrap();
    Archive::open(&path, Identities::default())
}

fn rejection(host: &Host, bytes: &[u8]) -> String {
    format!("{:#}", open(host, bytes).err().expect("the archive was accepted"))
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn at(hour: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + hour * 3600).unwrap()
}

fn plant(host: &Host, hour: i64, reason: &str) -> PathBuf {
    let path = Name::new(host, at(hour), reason).unwrap().path(host);
    wladm_host::files::write_secret(&path, encoded(host, &snapshot(10))).unwrap();
    path
}

fn prune(host: &Host, verified: &Path) -> Result<()> {
    let name = Name::parse(verified.file_name().unwrap().to_str().unwrap()).unwrap();
    catalog::prune(host, &name, host.cluster.config.backup.keep)
}

fn due(host: &Host, now: Timestamp) -> Result<Timestamp> {
    Series::State.policy(host, "cp1").unwrap().due(host, now)
}

/// Makes a new key the only recipient, and returns its file, saved as on Windows.
fn encrypt(host: &mut Host) -> [PathBuf; 1] {
    let (key, path) = (age::pq::Identity::generate(), host.path("key.txt"));
    host.cluster.config.backup.recipients = vec![key.to_public().to_string()];
    fs::write(&path, format!("\u{feff}# a comment\r\n{} \r\n", key.to_string().expose_secret())).unwrap();
    [path]
}

#[test]
fn an_encrypted_archive_opens_only_whole_and_with_a_recipients_key() {
    let ((_root, mut host), (_other_root, mut other)) = (host(), host());
    let (key, wrong) = (encrypt(&mut host), encrypt(&mut other));
    let (plain, mut bytes, path) = (encoded(&host, &snapshot(500)), Vec::new(), host.path("archive"));
    assert!(plain.starts_with(b"windlass-backup 1\n"), "earlier releases read only version 1");
    let ephemeral =
        encryption::write(&mut bytes, &host.cluster.config.backup, |out| Ok(out.write_all(&plain)?));
    fs::write(&path, &bytes).unwrap();
    for identities in [ephemeral, Identities::read(&key)] {
        assert_eq!(Archive::open(&path, identities.unwrap()).unwrap().manifest.cluster, host.cluster);
    }
    let whole = bytes.len();
    for (length, key, expected) in [
        (whole, &[][..], "it is encrypted"),
        (whole, &wrong, "not encrypted to any key"),
        (whole - 1, &key, "damaged"),
        (100, &key, "damaged"),
    ] {
        fs::write(&path, &bytes[..length]).unwrap();
        let error = format!("{:#}", Archive::open(&path, Identities::read(key).unwrap()).err().unwrap());
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn turning_encryption_on_makes_a_backup_due_and_keeps_retention_within_the_cluster() {
    let ((_root, mut host), (_other_root, mut earlier)) = (host(), host());
    host.cluster.config.backup.keep = 1;
    let plain = plant(&host, 1, SCHEDULED);
    encrypt(&mut host);
    encrypt(&mut earlier);
    assert_eq!(due(&host, at(2)).unwrap(), at(2));
    let foreign = Name::new(&earlier, at(0), SCHEDULED).unwrap().path(&host);
    fs::write(&foreign, "archive").unwrap();
    let paths = [foreign, plain, plant(&host, 2, SCHEDULED), plant(&host, 3, SCHEDULED)];
    prune(&host, &paths[3]).unwrap();
    assert_eq!(paths.map(|path| path.exists()), [true, false, false, true]);
}

#[test]
fn an_archive_that_lacks_volumes_is_repeated_sooner() {
    let (_root, mut host) = host();
    host.cluster.config.backup.volumes = Some(Default::default());
    let policy = Series::Volumes.policy(&host, "cp1").unwrap();
    plant(&host, 0, "scheduled-volumes");
    plant(&host, 1, SCHEDULED);
    assert_eq!(policy.due(&host, at(2)).unwrap(), at(24));
    plant(&host, 24, "scheduled-incomplete");
    assert_eq!((policy.due(&host, at(25)).unwrap(), due(&host, at(25)).unwrap()), (at(30), at(13)));
}

#[test]
fn an_earlier_releases_archive_gets_an_index_of_the_volumes_that_it_has_saved() {
    let (_root, host) = host();
    let mut manifest = open(&host, &encoded(&host, &snapshot(10))).unwrap().manifest;
    manifest.has_volumes = true;
    let path = plant(&host, 0, "scheduled-incomplete");
    framing::write_version(
        framing::VERSION,
        File::create(&path).unwrap(),
        &serde_json::to_string(&manifest).unwrap(),
        |out| Ok(out.write_all(&snapshot(10))?),
        |out| Ok(out.write_all(include_bytes!("../../../testdata/backup-volumes-v2"))?),
    )
    .unwrap();
    fs::write(plant(&host, 1, "scheduled-volumes"), "damaged").unwrap();

    copies::local::add_indexes(&host, &mut Default::default()).unwrap();
    let indexes = Vec::from_iter(copies::Holdings::scan(&host).unwrap().archives.into_values());
    let [index] = &indexes[..] else { panic!("not one index") };
    assert_eq!(Vec::from_iter(index.copies.iter().map(|copy| copy.label())), ["default/files"]);
}

#[test]
fn an_archive_gives_back_its_keys_record_and_snapshot() {
    let (_root, host) = host();
    let archive = open(&host, &encoded(&host, &snapshot(300_000))).unwrap();
    assert!(archive.manifest.keys == host.keys().unwrap());
    assert_eq!(archive.manifest.cluster, host.cluster);
    let mut read = Vec::new();
    archive.snapshot().unwrap().read_to_end(&mut read).unwrap();
    assert!(read == snapshot(300_000));
}

#[test]
fn damage_at_any_offset_and_truncation_at_any_length_are_rejected() {
    let (_root, host) = host();
    let whole = encoded(&host, &snapshot(500));
    for offset in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[offset] ^= 1;
        for bytes in [&flipped[..], &whole[..offset]] {
            let error = rejection(&host, bytes);
            assert!(error.contains("damaged"), "at {offset}: {error}");
        }
    }
    assert!(rejection(&host, &[&whole[..], b"\n"].concat()).contains("damaged"));
}

#[test]
fn an_intact_archive_of_a_bad_snapshot_is_rejected() {
    let (_root, host) = host();
    assert!(rejection(&host, &encoded(&host, &snapshot(500)[..400])).contains("snapshot is damaged"));
    assert!(rejection(&host, &encoded(&host, &[0; 4096])).contains("not one of windlass-store"));
}

#[test]
fn a_newer_format_is_rejected_by_name() {
    let (_root, host) = host();
    let error = rejection(&host, b"windlass-backup 3\nanything");
    assert!(error.contains("backup format version 3 is newer") && !error.contains("damaged"), "{error}");
}

#[test]
fn a_failed_backup_leaves_nothing_and_replaces_nothing() {
    let (_root, host) = host();
    let draft = || PartialArchive::new(&host, "manual", None).unwrap();
    assert!(draft().write(|_| bail!("the store went away")).is_err());
    assert!(draft().write(|out| Ok(out.write_all(&snapshot(500)[..400])?)).is_err());
    assert_eq!(names(&catalog::directory(&host)), [""; 0]);
    let existing = plant(&host, 0, "manual");
    assert!(PartialArchive::new(&host, "manual", Some(&existing)).is_err());
}

#[test]
fn the_remains_of_a_killed_backup_are_removed_but_not_a_running_one() {
    let (_root, host) = host();
    let directory = catalog::directory(&host);
    let _running = PartialArchive::new(&host, "manual", None).unwrap();
    let running = names(&directory);
    fs::write(directory.join(&running[0]), "half").unwrap();
    assert_eq!(directory.join(&running[0]).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    fs::write(directory.join(".wladm-backup-killed"), "half").unwrap();
    File::create(directory.join(".wladm-backup-empty")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    drop(PartialArchive::new(&host, "manual", None).unwrap());
    assert_eq!(names(&directory), running);
}

#[test]
fn retention_removes_only_the_oldest_scheduled_archives_of_this_host() {
    let (_root, mut host) = host();
    host.cluster.config.backup.keep = 2;
    let mut other = host.clone();
    other.machine.name = "cp1-b".to_owned();
    let foreign = [plant(&host, 0, "manual"), plant(&host, 0, "upgrade"), plant(&other, 0, SCHEDULED)];
    let own = [1, 2, 3, 4].map(|hour| plant(&host, hour, SCHEDULED));
    prune(&host, &own[3]).unwrap();
    assert_eq!(own.each_ref().map(|path| path.exists()), [false, false, true, true]);

    let after_the_clock_was_set_back = plant(&host, -5, SCHEDULED);
    prune(&host, &after_the_clock_was_set_back).unwrap();
    assert!(after_the_clock_was_set_back.exists() && own[3].exists() && !own[2].exists());
    assert!(foreign.iter().all(|path| path.exists()));
}

#[test]
fn retention_spares_the_archives_of_an_earlier_cluster_of_the_same_name() {
    let ((_root, mut host), (_other_root, earlier)) = (host(), host());
    host.cluster.config.backup.keep = 1;
    let paths = [(1, &earlier), (2, &host), (3, &host)].map(|(hour, writer)| {
        let path = plant(&host, hour, SCHEDULED);
        fs::write(&path, encoded(writer, &snapshot(10))).unwrap();
        path
    });
    prune(&host, &paths[2]).unwrap();
    assert_eq!(paths.map(|path| path.exists()), [true, false, true]);
}

#[test]
fn a_rehearsal_prunes_neither_the_real_clusters_archives_nor_unreadable_ones() {
    let (_root, mut host) = host();
    host.cluster.config.backup.keep = 1;
    let real = plant(&host, 1, SCHEDULED);

    let mut local = LocalHistory::default();
    local.lineage.fresh_start = Some(at(2));
    local.save(&host).unwrap();
    let [unreadable, old, new] = [3, 4, 5].map(|hour| plant(&host, hour, SCHEDULED));
    fs::write(&unreadable, "windlass-backup 99\n").unwrap();

    prune(&host, &new).unwrap();
    fs::write(host.path(LocalHistory::PATH), "{").unwrap();
    prune(&host, &plant(&host, 6, SCHEDULED)).unwrap();
    assert_eq!([real, unreadable, old, new].map(|path| path.exists()), [true, true, false, true]);
}

#[test]
fn the_schedule_follows_from_the_archives_on_disk() {
    let (_root, host) = host();
    File::open(host.path("/etc/windlass/host.json")).unwrap().set_modified(at(0).into()).unwrap();
    assert_eq!(due(&host, at(0)).unwrap(), at(0) + SignedDuration::from_mins(10));
    for (hour, reason) in [(1, SCHEDULED), (5, "manual")] {
        plant(&host, hour, reason);
    }
    assert_eq!(due(&host, at(6)).unwrap(), at(13));
    assert_eq!(due(&host, at(20)).unwrap(), at(13));
}

#[test]
fn an_archive_that_is_dated_ahead_is_older_than_the_next_and_makes_one_due_at_its_date() {
    let (_root, host) = host();
    let ahead = plant(&host, 500_000, SCHEDULED);
    assert_eq!(due(&host, at(0)).unwrap(), at(0));

    drop(PartialArchive::new(&host, SCHEDULED, None).unwrap());
    let next = plant(&host, 499_990, SCHEDULED);
    let order = Vec::from_iter(catalog::scheduled(&host).unwrap().iter().map(|name| name.path(&host)));
    assert_eq!(order, [ahead, next]);
    assert_eq!([499_999, 500_000].map(|hour| due(&host, at(hour)).unwrap()), [at(500_002), at(500_000)]);
}

/// Runs the schedule once an hour, on a clock that steps by hours or decades and is right in the end.
#[test]
fn the_archives_that_were_written_last_stay_however_the_clock_steps() {
    const HOURS: i64 = 40;
    const INTERVAL_HOURS: i64 = 3;
    const KEEP: usize = 3;

    for seed in 0..12 {
        let mut random = StdRng::seed_from_u64(seed);
        let (_root, mut host) = host();
        host.cluster.config.backup.recipients = vec!["age1".to_owned()];
        host.cluster.config.backup.interval.0 = SignedDuration::from_hours(INTERVAL_HOURS);
        File::open(host.path("/etc/windlass/host.json")).unwrap().set_modified(at(-1).into()).unwrap();
        fs::create_dir_all(catalog::directory(&host)).unwrap();
        let policy = Series::State.policy(&host, "cp1").unwrap();

        let mut offset = 0;
        let mut written = Vec::new();
        let mut last_hour = 0;
        for hour in 0..HOURS {
            if hour >= HOURS / 2 {
                offset = 0;
            } else if hour > 0 && random.random_ratio(1, 4) {
                offset = *[0, 10, -10, 100_000, -499_000].choose(&mut random).unwrap();
            }

            // The seconds keep two names apart when the clock shows an hour twice.
            let now = at(hour + offset) + SignedDuration::from_secs(hour);
            if policy.due(&host, now).unwrap() <= now {
                let name = Name::new(&host, now, SCHEDULED).unwrap();
                catalog::record_order(&host, &name).unwrap();
                fs::write(name.path(&host), "").unwrap();
                written.push(name);
                last_hour = hour;
            }
            catalog::prune(&host, &policy.newest(&host).unwrap().unwrap(), KEEP).unwrap();

            let expected = &written[written.len().saturating_sub(KEEP)..];
            assert_eq!(catalog::scheduled(&host).unwrap(), expected, "seed {seed}, hour {hour}");
            assert!(policy.due(&host, now).unwrap() > now, "seed {seed}, hour {hour}: it repeats");
            assert!(offset != 0 || hour - last_hour < INTERVAL_HOURS, "seed {seed}, hour {hour}: overdue");
        }
        assert_eq!(names(&catalog::directory(&host)).len(), KEEP, "seed {seed}: only archives are left");
    }
}

#[test]
fn old_data_is_set_aside_whole_and_never_under_a_running_member() {
    for log in ["/var/lib/windlass/store/wal", "/disk/log"] {
        let (_root, mut host) = host();
        host.cluster.config.extra_flags.insert(Component::Store, vec![format!("--wal-dir={log}")]);
        let data = DataDirectory::of(&host);
        for file in [data.path.join("identity.json"), host.path(log).join("1.wal")] {
            wladm_host::files::write_public(&file, "old").unwrap();
        }
        let member = File::open(&data.path).unwrap();
        member.lock().unwrap();
        assert!(data.set_aside("replaced-1").is_err() && data.has_member());
        member.unlock().unwrap();

        for name in ["replaced-1", "replaced-1", "replaced-2"] {
            data.set_aside(name).unwrap();
        }
        assert_eq!(names(&data.path), ["replaced-1"]);
        assert!(data.path.join("replaced-1/identity.json").exists());
        let kept = [data.path.join("replaced-1/wal/1.wal"), host.path("/disk/log/replaced-1/1.wal")];
        assert!(kept.iter().any(|path| path.exists()) && !host.path(log).join("1.wal").exists());
    }
}

#[test]
fn a_backup_names_a_missing_data_disk() {
    let (_root, mut host) = host();
    host.settings.data_dir = Some("/disk".into());
    wladm_host::node::data_links::create(&host).unwrap();
    fs::rename(host.path("/disk"), host.path("/unmounted")).unwrap();

    let error = PartialArchive::new(&host, "manual", None).err().unwrap();
    assert!(error.to_string().contains("the data disk is missing"), "{error:#}");
}
