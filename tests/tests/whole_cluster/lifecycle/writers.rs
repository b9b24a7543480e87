//! Writes to the API and to the databases' volumes, and keeps a ledger of the acknowledged writes of each.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use windlass_tests::http;
use windlass_tests::lab::eventually;
use windlass_tests::lifecycle::remedy::first_host;

use super::hosts::{HOSTS, Host, Hosts};

pub(super) const MAX_DATABASES: u16 = 4;
/// What each database requests.
pub(super) const MEMORY_KIB: usize = 128 << 10;
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// A StatefulSet of `database.yaml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Database(pub u16);

impl Database {
    pub(super) fn claim(self) -> String {
        format!("default/data-{self}-0")
    }

    pub(super) fn manifest(self) -> String {
        let class = if self.0.is_multiple_of(2) { "windlass-local" } else { "windlass-sized" };
        let named = include_str!("database.yaml").replace("NAME", &self.to_string());
        let annotations =
            if self.is_stopped_for_backups() { "local.windlass.dev/backup: stop-pods" } else { "" };
        let sized = named.replace("CLASS", class).replace("MEMORY", &format!("{MEMORY_KIB}Ki"));
        sized.replace("ANNOTATIONS", annotations).replace("PORT", &self.port().to_string())
    }

    /// True for one database of each class.
    pub(super) fn is_stopped_for_backups(self) -> bool {
        matches!(self.0, 1 | 2)
    }

    fn port(self) -> u16 {
        30000 + self.0
    }
}

impl fmt::Display for Database {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "db{}", self.0)
    }
}

/// What a writer writes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Api,
    Volume(Database),
}

/// The acknowledged writes that the user has not agreed to lose.
pub(super) type Ledgers = BTreeMap<Target, BTreeSet<usize>>;

#[derive(Default)]
struct State {
    ledgers: Ledgers,
    /// The hosts through which each target is written. Without any, its writer pauses.
    routes: BTreeMap<Target, Vec<Host>>,
    /// When the last acknowledged write was sent, and which host took it.
    last_writes: BTreeMap<Target, (Instant, Host)>,
    /// The writes that reached another database than their Service's.
    misrouted: Vec<String>,
}

pub(super) struct Writers<'a> {
    hosts: &'a Hosts<'a>,
    state: Mutex<State>,
}

impl<'a> Writers<'a> {
    pub(super) fn new(hosts: &'a Hosts<'a>) -> Self {
        Self { hosts, state: Mutex::default() }
    }

    /// Runs a writer for each target for as long as `work` runs.
    pub(super) fn write_during<T>(&self, work: impl FnOnce() -> T) -> T {
        std::thread::scope(|scope| {
            let volumes = (0..MAX_DATABASES).map(|number| Target::Volume(Database(number)));
            let mut stop_on_drop = Vec::new();
            for target in volumes.chain([Target::Api]) {
                let (sender, stop) = channel::<()>();
                let interval = Duration::from_millis(if target == Target::Api { 2000 } else { 300 });
                stop_on_drop.push(sender);
                scope.spawn(move || {
                    let ticks =
                        (0..).take_while(|_| stop.recv_timeout(interval) == Err(RecvTimeoutError::Timeout));
                    ticks.for_each(|number| self.write_and_record(target, number));
                });
            }
            work()
        })
    }

    pub(super) fn route(&self, target: Target, through: Vec<Host>) {
        self.state().routes.insert(target, through);
    }

    pub(super) fn ledgers(&self) -> Ledgers {
        self.state().ledgers.clone()
    }

    /// Records that the user agrees to return to the writes in `earlier`. The writer pauses until its next route.
    pub(super) fn roll_back(&self, target: Target, earlier: &Ledgers) {
        let mut state = self.state();
        state.routes.remove(&target);
        state.ledgers.insert(target, earlier.get(&target).cloned().unwrap_or_default());
    }

    /// The node that took the database's last write.
    pub(super) fn node_of(&self, database: Database) -> Option<Host> {
        self.state().last_writes.get(&Target::Volume(database)).map(|(_, host)| *host)
    }

    pub(super) fn has_written_since(&self, target: Target, time: Instant) -> bool {
        self.state().last_writes.get(&target).is_some_and(|(sent, _)| *sent > time)
    }

    /// Fails if a write in the target's ledger cannot be read through `host`, or any write was misrouted.
    pub(super) fn verify(&self, target: Target, host: Host) -> Result<()> {
        let misrouted = self.state().misrouted.clone();
        ensure!(misrouted.is_empty(), "Services led to the wrong pods: {}", misrouted.join("; "));

        let expected = self.ledgers().remove(&target).unwrap_or_default();
        let rows = eventually(&format!("a read of {target:?} through {host}"), || match target {
            Target::Api => {
                Ok(self.hosts.wlctl(host, "get configmaps -o name")?.replace("configmap/write-", ""))
            }
            Target::Volume(database) => self.request(database, host, "/rows"),
        })?;

        let found = BTreeSet::from_iter(rows.lines().filter_map(|row| row.parse().ok()));
        let lost = Vec::from_iter(expected.difference(&found));
        ensure!(
            lost.is_empty(),
            "{} of {} acknowledged writes to {target:?} are gone, as read through {host}: {} to {}",
            lost.len(),
            expected.len(),
            lost[0],
            lost[lost.len() - 1]
        );
        Ok(())
    }

    fn write_and_record(&self, target: Target, number: usize) {
        let mut routes = self.state().routes.get(&target).cloned().unwrap_or_default();
        routes.retain(|host| self.hosts.is_reachable(host));
        let Some(host) = routes.into_iter().cycle().nth(number) else { return };

        // A write that fails may or may not have happened.
        let sent = Instant::now();
        let Ok(node) = self.write(target, host, number) else { return };

        // A rollback may have begun meanwhile.
        let mut state = self.state();
        if state.routes.contains_key(&target) {
            state.ledgers.entry(target).or_default().insert(number);
            state.last_writes.insert(target, (sent, node));
        }
    }

    /// Returns the host that took the write.
    fn write(&self, target: Target, host: Host, number: usize) -> Result<Host> {
        match target {
            Target::Api => self.hosts.wlctl(host, &format!("create configmap write-{number}")).map(|_| host),
            Target::Volume(database) => {
                let response = self.request(database, host, &format!("/cgi-bin/append?{number}"))?;
                let node = first_host(&response, &HOSTS).context("the response names no node")?;
                if !response.starts_with(&format!("{database} ")) {
                    self.state().misrouted.push(format!("{database} through {host} reached {response}"));
                }
                Ok(node)
            }
        }
    }

    fn request(&self, database: Database, host: Host, path: &str) -> Result<String> {
        http::get((self.hosts.address(host), database.port()).into(), host, path, WRITE_TIMEOUT)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
