//! Brings the cluster back to health after a step, and judges it on the way.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use windlass_tests::lab::{TIMEOUT, eventually};
use windlass_tests::lifecycle::remedy::first_host;

use super::admin::Admin;
use super::hosts::{HOSTS, Host};
use super::remedies::{Attempts, Problem};
use super::writers::{Database, Target};

const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// Remedies that undo each other would otherwise never end.
const MAX_REPAIRS: usize = 25;

/// What `wladm status` says on one host.
struct Status {
    host: Host,
    passes: bool,
    problems: Vec<Problem>,
}

/// The result of one look at the cluster.
enum Round {
    Healthy,
    /// The administrator has done something about it.
    Repaired,
    /// There is nothing to do but wait. If that does not help, this is the failure.
    Waiting(String),
}

impl Admin<'_> {
    /// Reconnects all hosts, follows remedies until status passes and the writers work, and checks the ledgers.
    pub(super) fn settle(&mut self) -> Result<()> {
        HOSTS.into_iter().try_for_each(|host| self.hosts.reconnect(host))?;

        let mut attempts = Attempts::default();
        let mut repairs = 0;
        let mut last_repair = Instant::now();
        loop {
            match self.round(&mut attempts, last_repair)? {
                Round::Healthy => break,
                Round::Repaired => {
                    repairs += 1;
                    ensure!(repairs <= MAX_REPAIRS, "the remedies go round in circles");
                    last_repair = Instant::now();
                }
                Round::Waiting(failure) if last_repair.elapsed() > TIMEOUT => bail!(failure),
                Round::Waiting(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }

        self.trusted = self.control_planes();
        self.writers.route(Target::Api, self.trusted.clone());
        self.trusted.iter().try_for_each(|host| self.writers.verify(Target::Api, host))?;
        self.databases
            .iter()
            .try_for_each(|database| self.writers.verify(Target::Volume(*database), self.trusted[0]))
    }

    /// Fails if two hosts go on taking writes that the other does not see, while status passes on either.
    pub(super) fn ensure_split_is_reported(&self, rehearsal: Option<Host>) -> Result<()> {
        eventually("one history, or a status that fails on both sides", || {
            let Some(sides) = self.find_split() else { return Ok(()) };
            let passing = Vec::from_iter(
                self.statuses(&sides)?.into_iter().filter_map(|status| status.passes.then_some(status.host)),
            );

            // A cluster cannot learn of a rehearsal that has only a retired CA.
            let [first, second] =
                sides.map(|host| self.hosts.site.shell(host, "cat /etc/windlass/pki/ca.crt"));
            let has_other_ca = first? != second?;
            let is_excused = has_other_ca
                && rehearsal.is_some_and(|host| sides.contains(&host) && !passing.contains(&host));
            ensure!(
                passing.is_empty() || is_excused,
                "{sides:?} take writes as two clusters, and status passes on {passing:?}"
            );
            Ok(())
        })
    }

    /// The problems that status reports on `host`.
    pub(super) fn problems(&self, host: Host) -> Result<Vec<Problem>> {
        Ok(self.status(host)?.problems)
    }

    /// Writes an object through the host's API server, and returns its name.
    pub(super) fn mark(&self, host: Host) -> Result<String> {
        let name = format!("marker-{}", rand::random::<u64>());
        self.hosts.wlctl(host, &format!("create configmap {name}")).map(|_| name)
    }

    fn round(&mut self, attempts: &mut Attempts, last_repair: Instant) -> Result<Round> {
        let installed = self.hosts.installed();
        self.nodes()
            .into_iter()
            .filter(|node| installed.contains(node))
            .try_for_each(|node| self.load_image(node))?;
        self.drop_demoted();
        self.route_writers();

        self.ensure_split_is_reported(None)?;
        let statuses = self.statuses(&installed)?;
        let passes = statuses.iter().any(|status| status.passes && self.trusted.contains(&status.host));
        let mut problems = Vec::from_iter(statuses.into_iter().flat_map(|status| status.problems));

        // A repair would hide that status has passed wrongly.
        let deployed = self.deployed().unwrap_or_default();
        let intact = deployed.iter().filter(|database| !self.destroyed.contains(database));
        let mut stalled = Vec::from_iter(intact.copied().map(Target::Volume).chain([Target::Api]));
        stalled.retain(|target| !self.writers.has_written_since(*target, last_repair));
        stalled.retain(|target| !self.is_explained(*target, &problems));
        if passes && !stalled.is_empty() {
            return Ok(Round::Waiting(format!("status passes, but nothing can be written to {stalled:?}")));
        }

        if self.must_apply {
            let exit = self.hosts.run(&self.apply(&self.file())?)?;
            if exit.is_success {
                self.must_apply = false;
                return Ok(Round::Repaired);
            }
            problems.splice(0..0, Problem::in_error(exit.error(), None));
        } else if let Some(printed) = self.printed_recovery.take() {
            self.run_printed_recovery(printed)?;
            return Ok(Round::Repaired);
        } else if let Some(database) = self.destroyed.pop_first() {
            self.recover(database)?;
            return Ok(Round::Repaired);
        }

        if self.follow_remedy(&problems, attempts)? {
            return Ok(Round::Repaired);
        }
        if self.has_open_problem(&problems) {
            let list = String::from_iter(problems.iter().map(|problem| format!("\n- {problem}")));
            return Ok(Round::Waiting(format!("no printed remedy repairs this:{list}{attempts}")));
        }

        let missing = Vec::from_iter(self.databases.iter().filter(|database| !deployed.contains(database)));
        missing.iter().try_for_each(|database| self.deploy(&database.manifest()))?;
        Ok(if missing.is_empty() { Round::Healthy } else { Round::Repaired })
    }

    /// Whether a warning names the database, with a remedy that the administrator will follow.
    fn is_explained(&self, target: Target, problems: &[Problem]) -> bool {
        let Target::Volume(database) = target else { return false };
        let mut concerned = problems.iter().filter(|problem| problem.cause.contains(&database.claim()));
        concerned.any(|problem| self.has_open_problem(std::slice::from_ref(problem)))
    }

    /// A stale file can hand the cluster to other control planes.
    fn drop_demoted(&mut self) {
        let serves = |host: &Host| self.hosts.has_file(host, "/etc/windlass/scheduler.conf");
        let candidates = [self.trusted.clone(), HOSTS.into()];
        let mut remaining =
            candidates.into_iter().map(|hosts| Vec::from_iter(hosts.into_iter().filter(serves)));
        if let Some(remaining) = remaining.find(|hosts| !hosts.is_empty()) {
            self.trusted = remaining;
        }
    }

    fn route_writers(&self) {
        let intact = self.databases.difference(&self.destroyed).copied().map(Target::Volume);
        intact.chain([Target::Api]).for_each(|target| self.writers.route(target, self.trusted.clone()));
    }

    /// The databases that the API has. A restore removes the newer ones.
    fn deployed(&self) -> Result<Vec<Database>> {
        let names = self.hosts.wlctl(self.trusted[0], "get statefulsets -o name")?;
        Ok(self
            .databases
            .iter()
            .copied()
            .filter(|database| names.contains(&format!("/{database}")))
            .collect())
    }

    /// Two hosts that both take writes, of which the second lacks one of the first.
    fn find_split(&self) -> Option<[Host; 2]> {
        let mut writable = HOSTS.into_iter().filter_map(|host| Some((host, self.mark(host).ok()?)));
        let (first, marker) = writable.next()?;
        let read = format!("get configmap {marker} --ignore-not-found -o name");
        let (second, _) =
            writable.find(|(host, _)| self.hosts.wlctl(host, &read).is_ok_and(|name| name.is_empty()))?;
        Some([first, second])
    }

    /// The trusted control planes come first, so that their remedies are followed first.
    fn statuses(&self, hosts: &[Host]) -> Result<Vec<Status>> {
        let mut statuses = std::thread::scope(|scope| {
            let threads = Vec::from_iter(hosts.iter().map(|host| scope.spawn(|| self.status(host))));
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect::<Result<Vec<_>>>()
        })?;
        statuses.sort_by_key(|status| !self.trusted.contains(&status.host));
        Ok(statuses)
    }

    fn status(&self, host: Host) -> Result<Status> {
        let exit = self.hosts.query(&self.wladm(host, "status -o json"))?;
        let Some(Ok(report)) = serde_json::Deserializer::from_str(&exit.output).into_iter::<Value>().next()
        else {
            return Ok(Status {
                host,
                passes: exit.is_success,
                problems: Problem::in_error(exit.error(), Some(host)),
            });
        };

        let problem = |difference: &Value| {
            let text = |field: &str| difference[field].as_str().unwrap_or_default().to_owned();
            Problem {
                reporter: Some(host),
                subject: first_host(&text("host"), &HOSTS),
                is_fault: text("severity") == "fault",
                cause: text("cause"),
                remedy: text("remedy"),
            }
        };
        let differences = report["differences"].as_array().context("status lists no differences")?;
        Ok(Status { host, passes: exit.is_success, problems: differences.iter().map(problem).collect() })
    }
}
