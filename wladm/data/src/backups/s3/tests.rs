//! Transfers, listings and retention with the stores' dialects, protected buckets and outages.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::anyhow;
use tokio::time::Instant;

use super::mock::Action::{Abort, Complete, Create, Delete, Get, Head, List, Part};
use super::mock::{Failure, Store};
use super::response::Rejection;
use super::*;

const DENIED: Failure = (403, "AccessDenied");

struct Fixture {
    config: S3Config,
    store: Arc<Mutex<Store>>,
    directory: tempfile::TempDir,
}

impl Fixture {
    async fn new(names: &[String]) -> Self {
        let objects = names.iter().map(|name| (name.clone(), b"old".to_vec())).collect();
        let store = Arc::new(Mutex::new(Store { objects, ..Store::default() }));
        let config = S3Config::new("s3://bucket/prod".parse().unwrap(), mock::serve(store.clone()).await);
        Self { config, store, directory: tempfile::tempdir().unwrap() }
    }

    fn bucket(&self) -> Bucket {
        Bucket::new(&self.config, Credentials::new_with_token("id", "secret", "hunter2"), None).unwrap()
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }

    fn names(&self) -> Vec<String> {
        self.store().objects.keys().cloned().collect()
    }

    fn local_files(&self) -> usize {
        fs::read_dir(self.directory.path()).unwrap().count()
    }

    /// Syncs the archive of `day`, as a newly started agent does.
    async fn sync(&self, day: u8, keep: usize) -> Result<Option<String>, String> {
        let path = self.directory.path().join(name(day));
        fs::write(&path, "abc").unwrap();
        let synced = self.bucket().sync(self.directory.path(), &Name::parse(&name(day)).unwrap(), keep).await;
        // A process that another test is spawning may still share the archive's lock.
        File::open(path).unwrap().lock_shared().unwrap();
        synced.map_err(|error| format!("{error:#}"))
    }
}

fn name(day: u8) -> String {
    format!("c_cp1_202701{day:02}T000000.000Z_scheduled.0a0a0a0a.backup.age")
}

#[tokio::test]
async fn only_the_own_series_expires_in_any_xml_namespace() {
    let foreign =
        [("cp1", "cp2"), ("0a0a", "0b0b"), ("scheduled", "manual"), ("scheduled", "scheduled-volumes")];
    let foreign = foreign.map(|(from, to)| name(1).replace(from, to));
    let mut expected = [&foreign[..], &[3, 4].map(name)].concat();
    expected.sort();
    let amazon = r#" xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#;
    for xmlns in [amazon, " xmlns='http://doc.s3.amazonaws.com/2006-03-01'", ""] {
        let fixture = Fixture::new(&[&foreign[..], &[1, 2, 3].map(name)].concat()).await;
        fixture.store().xmlns = xmlns;
        assert_eq!(fixture.sync(4, 2).await, Ok(None));
        assert_eq!(Vec::from_iter(fixture.bucket().list().await.unwrap().into_keys()), expected);
    }
}

#[tokio::test]
async fn archives_that_are_dated_ahead_displace_no_other() {
    let fixture = Fixture::new(&[1, 2, 20, 21].map(name)).await;
    fixture.sync(3, 2).await.unwrap();
    assert_eq!(fixture.names(), [2, 3, 20, 21].map(name));
}

#[tokio::test]
async fn a_failed_upload_expires_nothing_and_is_aborted_then_or_later() {
    let fixture = Fixture::new(&[name(1)]).await;
    for (day, rejected, unfinished) in [
        (2, vec![(Complete, (200, "Injected"))], 0),
        (3, vec![(Part, (403, "Injected")), (Abort, DENIED)], 1),
    ] {
        fixture.store().rejected = rejected;
        let error = fixture.sync(day, 1).await.unwrap_err();
        assert!(error.contains("Injected") && !error.contains("hunter2"), "{error}");
        assert_eq!(fixture.names(), [name(1)]);
        assert_eq!(fixture.store().uploads.len(), unfinished);
    }
    fixture.store().rejected.clear();
    fixture.sync(4, 1).await.unwrap();
    assert_eq!(fixture.names(), [name(4)]);
    assert!(fixture.store().uploads.is_empty());
}

#[tokio::test]
async fn parts_have_checksums_and_are_removed_if_no_object_appears() {
    for rejected in [vec![], vec![(Head, DENIED)]] {
        let fixture = Fixture::new(&[]).await;
        *fixture.store() = Store { rejected, never_completes: true, ..Store::default() };
        assert!(fixture.sync(1, 1).await.unwrap_err().contains("did not confirm"));
        // The digest of "abc" in RFC 1321.
        assert_eq!(fixture.store().requests(Part)[0]["content-md5"], "kAFQmDzST7DWlj99KOF/cg==");
        assert!(fixture.store().uploads.is_empty());
    }
}

#[tokio::test]
async fn a_different_object_is_replaced_even_if_the_last_response_is_lost() {
    for failure in [(404, "NoSuchUpload"), (400, "InvalidRequest")] {
        let fixture = Fixture::new(&[name(1)]).await;
        fixture.store().after_completion = Some(failure);
        assert_eq!(fixture.sync(1, 1).await, Ok(None));
        assert_eq!(fixture.store().objects[&name(1)], b"abc");
    }
}

#[tokio::test]
async fn any_key_that_can_write_uploads_an_archive_once() {
    for (denied, expires) in [
        (vec![], true),
        (vec![Head, Get], true),
        (vec![Delete], false),
        (vec![List], false),
        (vec![List, Head, Get, Delete, Abort], false),
    ] {
        let fixture = Fixture::new(&[name(1)]).await;
        fixture.store().rejected = denied.iter().map(|action| (*action, DENIED)).collect();
        for _ in 0..2 {
            assert_eq!(fixture.sync(2, 1).await.unwrap().is_none(), expires, "{denied:?}");
        }
        assert_eq!(fixture.store().requests(Create).len(), 1, "{denied:?}");
        assert_eq!(fixture.names(), [1, 2].map(name)[usize::from(expires)..], "{denied:?}");
    }
}

#[tokio::test]
async fn markers_and_receipts_do_not_pile_up() {
    let fixture = Fixture::new(&[]).await;
    fixture.store().rejected = [Head, Abort, Part].map(|action| (action, DENIED)).to_vec();
    fixture.sync(1, 1).await.unwrap_err();
    fixture.store().rejected.pop();
    for day in [2, 3] {
        fs::remove_file(fixture.directory.path().join(name(day - 1))).unwrap();
        fixture.sync(day, 1).await.unwrap();
        assert_eq!(fixture.local_files(), 2, "the archive and its receipt");
    }
}

#[tokio::test]
async fn locked_archives_stay_until_their_locks_end_and_others_expire() {
    for lock in [(403, "RetentionPolicyNotMet"), (409, "ObjectLockedByBucketPolicy")] {
        let fixture = Fixture::new(&Vec::from_iter((1..30).map(name))).await;
        fixture.store().locked = (1..30).filter(|day| *day != 2).map(|day| (name(day), lock)).collect();
        assert!(fixture.sync(30, 1).await.unwrap().unwrap().contains(lock.1));
        assert!(!fixture.names().contains(&name(2)));
        assert_eq!(fixture.store().requests(Delete).len(), MAX_DENIED_DELETIONS + 1);
        fixture.store().locked.clear();
        assert_eq!(fixture.sync(31, 1).await, Ok(None));
        assert_eq!(fixture.names(), [name(31)]);
    }
}

#[tokio::test]
async fn a_deletion_warns_of_versions_ignores_a_missing_object_and_fails_otherwise() {
    let fixture = Fixture::new(&[name(1)]).await;
    fixture.store().is_versioned = true;
    assert!(fixture.sync(2, 1).await.unwrap().unwrap().contains("noncurrent versions"));
    fixture.store().rejected = vec![(Delete, (404, "NoSuchKey"))];
    assert_eq!(fixture.sync(3, 1).await, Ok(None));
    fixture.store().rejected = vec![(Delete, (403, "InvalidAccessKeyId"))];
    assert!(fixture.sync(3, 1).await.unwrap_err().contains("check the credentials"));
}

#[tokio::test]
async fn server_side_encryption_is_suggested_and_is_requested_only_when_an_upload_begins() {
    const HEADER: &str = "x-amz-server-side-encryption";
    let mut fixture = Fixture::new(&[]).await;
    fixture.store().rejected = vec![(Create, DENIED)];
    assert!(fixture.sync(1, 1).await.unwrap_err().contains("backup.s3.serverSideEncryption"));
    fixture.store().rejected.clear();
    fixture.config.server_side_encryption = Some("aws:kms".into());
    fixture.config.kms_key_id = Some("alias/backups".into());
    fixture.sync(2, 1).await.unwrap();
    let store = fixture.store();
    assert_eq!(store.requests(Create)[1][HEADER], "aws:kms");
    assert_eq!(store.requests(Create)[1]["x-amz-server-side-encryption-aws-kms-key-id"], "alias/backups");
    assert_eq!(store.served.iter().filter(|one| one.1.contains_key(HEADER)).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn transfers_continue_after_an_outage_before_each_request_but_the_first() {
    // A blocking task keeps the paused clock from jumping to a timeout while a socket is awaited.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_mins(5)));
    let fixture = Fixture::new(&[]).await;
    let expected = [Create, Part, Part, Complete, Head, Get, Get, Head, Get, Get];
    fixture.store().outages = (1..6).chain(7..10).map(|served| (served, 10)).collect();
    let content = b"1234567".repeat(PART_BYTES as usize / 6);
    let path = fixture.directory.path().join(name(1));
    fs::write(&path, &content).unwrap();
    let started = Instant::now();

    fixture.bucket().upload(&path, &name(1)).await.unwrap();
    fixture.bucket().download(&name(1), &File::create(&path).unwrap(), &Reserve::default()).await.unwrap();

    assert!(fs::read(path).unwrap() == content);
    assert_eq!(Vec::from_iter(fixture.store().served.iter().map(|one| one.0)), expected);
    assert_eq!(started.elapsed(), Duration::from_mins(80));
}

#[tokio::test(start_paused = true)]
async fn a_part_on_a_slow_link_completes_and_a_stalled_one_ends() {
    // 8 MiB at 8 KiB a second.
    for (part_time, is_done) in [(Duration::from_secs(1024), true), (Duration::MAX, false)] {
        let attempt = |timeout| async move {
            let late = process::https::Error::Timeout { timeout, was_connected: true };
            let sent = tokio::time::timeout(timeout, tokio::time::sleep(part_time)).await;
            sent.map_err(|_| anyhow::Error::from(late).context("endpoint"))
        };

        let started = Instant::now();
        assert_eq!(Retry::ThroughOutage.run(attempt).await.is_ok(), is_done);
        assert!(started.elapsed() < Duration::from_mins(36));
    }
}

#[tokio::test(start_paused = true)]
async fn only_transient_errors_are_retried_and_not_forever() {
    async fn seconds(retry: Retry, error: impl Fn() -> anyhow::Error) -> u64 {
        let started = Instant::now();
        retry.run(|_| std::future::ready(Err::<(), _>(error().context("endpoint")))).await.unwrap_err();
        started.elapsed().as_secs()
    }
    let broken = || anyhow::Error::from(process::https::Error::Body("connection reset".into()));
    assert_eq!(seconds(Retry::Briefly, broken).await, 7);
    assert_eq!(seconds(Retry::ThroughOutage, broken).await / 60, 15);
    for (status, text, minutes) in [
        (200, "<Code>InternalError", 15),
        (400, "<Code>ClientDisconnect", 15),
        (400, "<Code>InvalidRequest</Code><Message>The request body was too small", 15),
        (408, "", 15),
        (429, "", 15),
        (502, "<html>", 15),
        (400, "<Code>InvalidRequest", 0),
        (403, "<Code>AccessDenied", 0),
        (501, "<Code>NotImplemented", 0),
        (507, "<Code>XMinioStorageFull", 0),
    ] {
        let error = || anyhow!(Rejection::new(StatusCode::from_u16(status).unwrap(), text));
        assert_eq!(seconds(Retry::ThroughOutage, error).await / 60, minutes, "{status} {text}");
    }
}
