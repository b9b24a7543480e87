//! The status of the store's members, and the problems that follow from it.

pub mod history;

use std::fmt;

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use proto::etcd::{AlarmType, StatusResponse};

use crate::health::Failure;
use crate::machine::Machine;
use crate::node::data_directory::DataDirectory;
use crate::node::host::Host;
use crate::node::members;

/// The share of the quota, in percent, from which it is reported as a problem.
pub const QUOTA_WARNING: i64 = 90;
/// A member needs space for the next segment of its WAL, and for a checkpoint.
const WAL_SEGMENT: i64 = 64 << 20;
pub const RAISE_QUOTA: &str =
    "raise --quota-backend-bytes in extraFlags.store with `wladm config apply FILE`";

/// Each control plane, with its member's status.
pub(crate) type Statuses<'a> = Vec<(&'a Machine, Result<StatusResponse>)>;

/// A fault of the store.
#[derive(Debug)]
pub struct Problem {
    /// Without sizes or the text of errors, so that a Node condition does not change with them.
    pub failure: Failure,
    details: String,
}

impl Problem {
    /// The failure, with the details in its cause.
    pub fn detailed(&self) -> Failure {
        Failure { cause: format!("{} ({})", self.failure.cause, self.details), ..self.failure.clone() }
    }

    fn new(reason: &str, cause: impl Into<String>, details: String, remedy: impl Into<String>) -> Self {
        Self { failure: Failure::new(reason, cause, remedy), details }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}): {}", self.failure.cause, self.details, self.failure.remedy)
    }
}

/// Reports alarms, a quota that is nearly used up and failing disks, each with its remedy. Members that do not respond
/// are left out, and a worker reports nothing.
pub async fn problems(host: &Host) -> Vec<Problem> {
    if !host.machine.control_plane {
        return Vec::new();
    }
    all_problems(host, &statuses(host).await)
}

/// Asks all members at once.
pub async fn statuses(host: &Host) -> Statuses<'_> {
    join_all(host.cluster.store_members().map(|one| async move { (one, members::status(host, one).await) }))
        .await
}

/// The members that have responded.
pub fn responding<'a>(all: &'a Statuses<'_>) -> impl Iterator<Item = (&'a Machine, &'a StatusResponse)> {
    all.iter().filter_map(|(machine, status)| Some((*machine, status.as_ref().ok()?)))
}

/// Whether any member has raised this alarm; each lists those of all.
pub fn has_alarm(status: &StatusResponse, kind: AlarmType) -> bool {
    status.errors.iter().any(|error| error.contains(&format!("alarm:{}", kind.as_str_name())))
}

/// Fails if the members that could replace the data of `own` are all marked as damaged.
pub fn ensure_intact_copy(all: &Statuses<'_>, own: &Machine) -> Result<()> {
    let others = responding(all).filter(|(machine, _)| *machine != own);
    let (damaged, intact): (Vec<_>, Vec<_>) =
        others.partition(|(_, status)| status.errors.iter().any(|error| marks_as_damaged(error, status)));
    ensure!(
        damaged.is_empty() || !intact.is_empty(),
        "nothing was changed, because the other members are marked as damaged: run `wladm store rebuild` on {}",
        crate::text::comma_separated(damaged.iter().map(|(machine, _)| &machine.name))
    );
    Ok(())
}

/// Whether `error` is the alarm CORRUPT of the member that sent `status`.
fn marks_as_damaged(error: &str, status: &StatusResponse) -> bool {
    let id = status.header.as_ref().map_or(0, |header| header.member_id);
    error.contains(&format!("memberID:{id} alarm:CORRUPT"))
}

/// Whether the member uses at least `percent` of its quota. etcd reports none before 3.6.
pub fn uses(status: &StatusResponse, percent: i64) -> bool {
    status.db_size_quota > 0 && status.db_size >= status.db_size_quota / 100 * percent
}

/// The member's size and quota, as a phrase.
pub fn usage(status: &StatusResponse) -> String {
    match status.db_size_quota {
        0 => bytes(status.db_size),
        quota => format!("{} of its quota of {}", bytes(status.db_size), bytes(quota)),
    }
}

pub fn all_problems(host: &Host, all: &Statuses<'_>) -> Vec<Problem> {
    let mut problems = diagnose(all);
    let data = DataDirectory::of(host).path;
    let size = responding(all).map(|(_, status)| status.db_size).max().unwrap_or(0);
    // If the directory is missing, the member does not respond.
    let disk = nix::sys::statvfs::statvfs(&data).ok();
    let free = disk.and_then(|disk| i64::try_from(disk.blocks_available() * disk.fragment_size()).ok());
    if let Some(free) = free.filter(|free| *free < WAL_SEGMENT + size) {
        problems.push(Problem::new(
            "StoreDiskNearlyFull",
            format!("the disk of {} is nearly full", data.display()),
            format!("{} free, and the store needs {}", bytes(free), bytes(WAL_SEGMENT + size)),
            "free some space there, but delete none of the store's files. The store then resumes by itself",
        ));
    }
    problems
}

fn diagnose(all: &Statuses<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let largest = |is_affected: fn(&StatusResponse) -> bool| {
        responding(all).map(|(_, status)| status).filter(|one| is_affected(one)).max_by_key(|one| one.db_size)
    };
    let remedy = format!("run `wladm store recover`, or {RAISE_QUOTA}");
    if let Some(status) = largest(|one| has_alarm(one, AlarmType::Nospace)) {
        let cause = "the store rejects writes since it exceeded its quota";
        let details = format!("alarm NOSPACE; it holds {}", usage(status));
        problems.push(Problem::new("StoreQuotaExceeded", cause, details, remedy));
    } else if let Some(status) = largest(|one| uses(one, QUOTA_WARNING)) {
        let cause = "the store is near the quota at which it rejects writes";
        problems.push(Problem::new("StoreNearQuota", cause, format!("it holds {}", usage(status)), remedy));
    }
    for (Machine { name, .. }, status) in responding(all) {
        for error in &status.errors {
            if marks_as_damaged(error, status) {
                problems.push(Problem::new(
                    "StoreMemberCorrupt",
                    format!("the store rejects writes since its member on {name} was marked as damaged"),
                    "alarm CORRUPT".to_owned(),
                    format!("run `wladm store rebuild` on {name}"),
                ));
            } else if !error.contains("alarm:") && !error.contains("no leader") {
                problems.push(Problem::new(
                    "StoreDiskFailing",
                    format!("the store member on {name} cannot write to its disk"),
                    error.clone(),
                    format!(
                        "free some space on {name}, or repair its disk. The member then resumes by itself"
                    ),
                ));
            }
        }
    }
    problems
}

pub fn bytes(count: i64) -> String {
    let (unit, name) = if count < 1 << 30 { (1 << 20, "MiB") } else { (1 << 30, "GiB") };
    format!("{}.{} {name}", count / unit, count % unit * 10 / unit)
}

#[cfg(test)]
mod tests {
    use proto::etcd::ResponseHeader;

    use super::*;

    #[test]
    fn each_problem_is_reported_once_with_its_remedy() {
        let machine = Host::example("/".as_ref()).machine;
        for (mebibytes, quota, error, expected) in [
            (89, 100, "etcdserver: no leader", None),
            (500, 0, "etcdserver: no leader", None),
            (
                91,
                100,
                "etcdserver: no leader",
                Some("rejects writes (it holds 91.0 MiB of its quota of 100.0 MiB)"),
            ),
            (5, 2048, "memberID:2 alarm:NOSPACE ", Some("quota of 2.0 GiB): run `wladm store recover`")),
            (5, 100, "memberID:1 alarm:CORRUPT ", Some("`wladm store rebuild`")),
        ] {
            let status = |member_id| StatusResponse {
                header: Some(ResponseHeader { member_id, ..Default::default() }),
                db_size: mebibytes << 20,
                db_size_quota: quota << 20,
                errors: vec![error.to_owned()],
                ..Default::default()
            };
            let all = [Ok(status(1)), Ok(status(2)), Err(anyhow::anyhow!("down"))].map(|one| (&machine, one));
            let found = diagnose(&all.into());
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            for problem in found {
                assert!(problem.to_string().contains(expected.unwrap()), "{problem}");
                assert!(!problem.failure.cause.contains("MiB"), "{problem:?}");
            }
        }
    }

    #[test]
    fn the_last_intact_member_is_not_rebuilt() {
        let intact = Host::example("/".as_ref()).machine;
        let damaged = Machine { name: "cp2".to_owned(), ..intact.clone() };
        let status = |member_id| StatusResponse {
            header: Some(ResponseHeader { member_id, ..Default::default() }),
            errors: vec!["memberID:2 alarm:CORRUPT ".to_owned()],
            ..Default::default()
        };
        let all = vec![(&intact, Ok(status(1))), (&damaged, Ok(status(2)))];

        ensure_intact_copy(&all, &damaged).unwrap();
        assert!(ensure_intact_copy(&all, &intact).unwrap_err().to_string().ends_with("on cp2"));
    }

    #[test]
    fn a_failing_disk_is_quoted() {
        let machine = Host::example("/".as_ref()).machine;
        let errors = vec!["cannot write wal/1: No space left on device".to_owned()];
        let found = diagnose(&vec![(&machine, Ok(StatusResponse { errors, ..Default::default() }))]);
        assert!(
            found[0].to_string().contains("on cp1 cannot write to its disk (cannot write wal/1: No space"),
            "{found:?}"
        );
    }
}
