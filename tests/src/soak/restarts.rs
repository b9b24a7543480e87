//! Finds the restarts of daemons that no fault explains.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::schedule::{ELECTED, Fault, LEADER};

/// A service in `wladm lab status -o json`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Daemon {
    /// `None` while it does not run.
    pub pid: Option<u32>,
    /// Restarts since its host booted.
    pub restarts: u32,
    /// How it last exited.
    pub last_end: Option<String>,
}

/// Daemons by host and service.
pub type Daemons = BTreeMap<(&'static str, &'static str), Daemon>;

/// Describes each daemon that has restarted more often than `fault` explains.
pub fn unexpected(before: &Daemons, after: &Daemons, fault: Option<Fault>) -> Vec<String> {
    let mut found = Vec::new();
    for (&(host, service), daemon) in after {
        let end = daemon.last_end.as_deref().unwrap_or_default();
        let may_have_lost_lease = ELECTED.contains(&service) && end == "exit code 1";
        let earlier = before.get(&(host, service)).map_or(0, |daemon| daemon.restarts);
        let allowed = match fault {
            Some(Fault::Stop(stopped, _)) if stopped == host => 0,
            Some(Fault::Cut(cut, _)) if cut == host && may_have_lost_lease => earlier + 1,
            Some(Fault::MoveLeaders) if host != LEADER && may_have_lost_lease => earlier + 1,
            _ => earlier + u32::from(fault == Some(Fault::Kill(host, service))),
        };
        if daemon.restarts > allowed {
            found.push(format!("{service} on {host} restarted unexpectedly ({end})"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_former_leader_may_exit_when_the_leaders_move() {
        for (host, expected) in [("cp1", 0), (LEADER, 1)] {
            let exited = Daemon { pid: None, restarts: 1, last_end: Some("exit code 1".into()) };
            let after = Daemons::from([((host, "scheduler"), exited)]);
            assert_eq!(
                unexpected(&Daemons::new(), &after, Some(Fault::MoveLeaders)).len(),
                expected,
                "{host}"
            );
        }
    }

    #[test]
    fn a_crash_is_found_during_any_fault() {
        let (cut, stop) = (Fault::Cut("cp1", Duration::ZERO), Fault::Stop("cp1", Duration::ZERO));
        for (fault, restarts, end, expected) in [
            (None, 2, "SIGKILL", 0),
            (None, 3, "exit code 1", 1),
            (Some(cut), 3, "exit code 1", 0),
            (Some(cut), 3, "SIGABRT", 1),
            (Some(stop), 0, "", 0),
            (Some(stop), 1, "SIGABRT", 1),
            (Some(Fault::Kill("cp1", "scheduler")), 3, "SIGKILL", 0),
            (Some(Fault::Kill("cp1", "scheduler")), 4, "SIGABRT", 1),
            (Some(Fault::Kill("cp1", "store")), 3, "exit code 1", 1),
        ] {
            let daemons = |restarts| {
                Daemons::from([(
                    ("cp1", "scheduler"),
                    Daemon { pid: None, restarts, last_end: Some(end.into()) },
                )])
            };
            assert_eq!(unexpected(&daemons(2), &daemons(restarts), fault).len(), expected, "{fault:?} {end}");
        }
    }
}
