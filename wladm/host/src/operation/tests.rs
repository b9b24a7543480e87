//! Commands on several hosts against a simulated Lease, in paused time.

use std::cell::{Cell, RefCell};

use k8s_openapi::api::coordination::v1::Lease;

use super::lease::{ANNOTATION, DURATION, Written};
use super::*;

const HOUR: u64 = 3600;

#[derive(Default)]
struct Server {
    lease: RefCell<Lease>,
    is_down: Cell<bool>,
    is_full: Cell<bool>,
}

impl LeaseApi for &Server {
    async fn read(&mut self) -> Result<Lease> {
        ensure!(!self.is_down.get(), "down");
        let lease = self.lease.borrow().clone();
        tokio::task::yield_now().await;
        Ok(lease)
    }

    async fn write(&mut self, lease: &Lease) -> Result<Written> {
        let mut stored = self.lease.borrow_mut();
        if self.is_full.get() {
            return Ok(Written::ReadOnly);
        } else if stored.metadata.resource_version != lease.metadata.resource_version {
            return Ok(Written::Conflict);
        }

        stored.clone_from(lease);
        stored.metadata.resource_version.get_or_insert_default().push('1');
        Ok(Written::Stored)
    }

    fn has_rivals(&self) -> bool {
        true
    }
}

fn holder(name: &str) -> Holder {
    Holder { id: name.to_owned(), description: name.to_owned() }
}

/// Starts a command on a host of its own.
async fn begin(mut server: &Server, name: &str, scope: Scope, timeout: u64) -> Result<Candidate> {
    let host = tempfile::tempdir()?;
    Ok(acquire(host.path(), &mut server, &holder(name), scope, Timeout { timeout }).await?.1)
}

/// Runs `other` while the command of `candidate` lives.
async fn beside<T>(mut server: &Server, candidate: &mut Candidate, other: impl Future<Output = T>) -> T {
    tokio::select! {
        () = candidate.renew_until_lost(&mut server) => panic!("a live command has lost its lock"),
        result = other => result,
    }
}

#[tokio::test(start_paused = true)]
async fn commands_that_start_at_once_run_in_turn() {
    let server = &Server::default();
    let is_running = Cell::new(false);
    let run = async |name| {
        let mut candidate = begin(server, name, Scope::Cluster, HOUR).await.unwrap();
        assert!(!is_running.replace(true));
        beside(server, &mut candidate, sleep(DURATION * 3)).await;
        is_running.set(false);
        candidate.release(&mut &*server).await;
    };

    let started = Instant::now();
    tokio::join!(run("a"), run("b"), run("c"));
    assert!(started.elapsed() < DURATION * 10, "a finished command was waited for");
}

#[tokio::test(start_paused = true)]
async fn a_live_holder_admits_its_own_steps_and_is_named_to_others() {
    let server = &Server::default();
    let mut first = begin(server, "alice", Scope::Cluster, 0).await.unwrap();

    for scope in [Scope::Cluster, Scope::Recovery] {
        beside(server, &mut first, begin(server, "alice", scope, 0)).await.unwrap();
        let error = beside(server, &mut first, begin(server, "bob", scope, 100)).await.err().unwrap();
        assert!(error.to_string().contains("alice"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_holder_is_replaced_and_learns_of_it() {
    let mut server = &Server::default();
    let mut suspended = begin(server, "alice", Scope::Cluster, 0).await.unwrap();
    assert!(!lease::supersedes(&server.lease.borrow(), &holder("alice")));

    let started = Instant::now();
    begin(server, "bob", Scope::Cluster, 0).await.unwrap().release(&mut server).await;
    assert!((DURATION..DURATION * 2).contains(&started.elapsed()));

    assert!(lease::supersedes(&server.lease.borrow(), &holder("alice")));
    tokio::time::timeout(DURATION, suspended.renew_until_lost(&mut server)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_api_does_not_count_against_the_holder() {
    let mut server = &Server::default();
    begin(server, "alice", Scope::Cluster, 0).await.unwrap();
    let mut second = Candidate::new(holder("bob"));

    for is_down in [false, true, false] {
        server.is_down.set(is_down);
        assert_ne!(second.attempt(&mut server).await.ok(), Some(Standing::Clear));
        sleep(DURATION).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_recovery_begins_without_the_api_and_takes_the_lease_later() {
    let server = &Server::default();
    server.is_down.set(true);
    assert!(begin(server, "drain", Scope::Cluster, HOUR).await.is_err());
    let mut restore = begin(server, "restore", Scope::Recovery, HOUR).await.unwrap();

    server.is_down.set(false);
    beside(server, &mut restore, sleep(DURATION)).await;
    assert!(beside(server, &mut restore, begin(server, "drain", Scope::Cluster, 100)).await.is_err());

    server.is_full.set(true);
    begin(server, "raise the quota", Scope::Cluster, 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_restored_or_damaged_claim_lapses() {
    for (json, name) in [
        (include_str!("../../../testdata/operation-v1.json"), "alice"),
        ("{", "a command of another release"),
    ] {
        let mut server = &Server::default();
        server.lease.borrow_mut().metadata.annotations = Some([(ANNOTATION.into(), json.into())].into());
        let mut candidate = Candidate::new(holder("bob"));

        assert_eq!(candidate.attempt(&mut server).await.unwrap(), Standing::Silent(name.to_owned()));
        sleep(DURATION).await;
        assert_eq!(candidate.attempt(&mut server).await.unwrap(), Standing::Clear);
    }
}

#[test]
fn a_host_stays_locked_until_the_last_process_of_an_operation_ends() {
    let host = tempfile::tempdir().unwrap();
    let lock = |name| match file::try_lock(host.path(), &holder(name)).unwrap() {
        file::Attempt::Locked(file) => Ok(file),
        file::Attempt::Busy(other) => Err(other),
    };

    for process in [lock("alice").unwrap(), lock("alice").unwrap()] {
        assert_eq!(lock("bob").unwrap_err(), holder("alice"));
        process.unlock().unwrap();
    }
    lock("bob").unwrap();
}
