//! Follows the remedies that wladm prints. Of several alternatives, the administrator takes those that suit what
//! happened: nobody declares a running host lost, or gives up the history that they have just restored.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;
use windlass_tests::lifecycle::remedy::{self, Action, Place, first_host};

use super::admin::Admin;
use super::hosts::{HOSTS, Host, Invocation};
use super::process::Exit;

/// How long a problem must last before the administrator acts. Hosts that have just booted report many.
const GRACE_PERIOD: Duration = Duration::from_secs(20);
/// A remedy may depend on another problem's, so it gets a second attempt.
const MAX_ATTEMPTS: usize = 2;

/// A difference that status lists, or an item of a command's error.
pub(super) struct Problem {
    /// `None` for the workstation.
    pub reporter: Option<Host>,
    pub subject: Option<Host>,
    pub is_fault: bool,
    pub cause: String,
    pub remedy: String,
}

impl Problem {
    pub(super) fn in_error(error: &str, reporter: Option<Host>) -> Vec<Self> {
        let problem = |item: &str| {
            let (cause, remedy) = item.split_once("Remedy: ").unwrap_or(("", item));
            let subject = first_host(item, &HOSTS).or(reporter);
            Self { reporter, subject, is_fault: true, cause: cause.to_owned(), remedy: remedy.to_owned() }
        };
        error.split("\n- ").map(problem).collect()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} says: {} [{}]", self.reporter.unwrap_or("apply"), self.cause, self.remedy)
    }
}

/// What has been seen and tried since the last step.
#[derive(Default)]
pub(super) struct Attempts {
    /// Since when each remedy has been printed without a break, or when it was last followed.
    printed_since: BTreeMap<(Option<Host>, String), Instant>,
    /// The result of each attempt of an action for a host.
    results: BTreeMap<(Host, Action), Vec<Result<(), String>>>,
}

impl Attempts {
    fn has_succeeded(&self, action: &(Host, Action)) -> bool {
        self.results.get(action).is_some_and(|results| results.iter().any(Result::is_ok))
    }
}

impl fmt::Display for Attempts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut results = self.results.iter();
        results.try_for_each(|((host, action), results)| {
            write!(formatter, "\nTried for {host}: {action:?}: {results:?}")
        })
    }
}

impl Admin<'_> {
    /// Whether a problem is a fault, or a warning with a remedy that the administrator would follow.
    pub(super) fn has_open_problem(&self, problems: &[Problem]) -> bool {
        problems.iter().any(|problem| problem.is_fault || !self.suitable_actions(problem).is_empty())
    }

    /// Takes the least tried action of the problems that have lasted. Returns whether there was one.
    pub(super) fn follow_remedy(&mut self, problems: &[Problem], attempts: &mut Attempts) -> Result<bool> {
        let key = |problem: &Problem| (problem.subject, problem.remedy.clone());
        attempts.printed_since.retain(|known, _| problems.iter().any(|problem| key(problem) == *known));

        let mut candidates = Vec::new();
        for problem in problems {
            let since = attempts.printed_since.entry(key(problem)).or_insert_with(|| {
                self.hosts.log(&problem.to_string());
                Instant::now()
            });
            if since.elapsed() < GRACE_PERIOD {
                continue;
            }

            // An alternative would hide that an earlier command does not work.
            let mut actions = self.suitable_actions(problem);
            let pending = actions.iter().position(|action| !attempts.has_succeeded(action));
            actions.truncate(pending.map_or(usize::MAX, |index| index + 1));
            candidates.extend(actions.into_iter().map(|action| (problem, action)));
        }
        let count = |action: &(Host, Action)| attempts.results.get(action).map_or(0, Vec::len);
        candidates.retain(|(_, action)| count(action) < MAX_ATTEMPTS);
        let Some((problem, (host, action))) = candidates.into_iter().min_by_key(|(_, action)| count(action))
        else {
            return Ok(false);
        };

        self.hosts.announce(&format!("Following a remedy for {host}: {action:?}"));
        let exit = self.act(host, &action)?;
        let result = if exit.is_success { Ok(()) } else { Err(exit.error().to_owned()) };
        attempts.results.entry((host, action)).or_default().push(result);
        attempts.printed_since.insert(key(problem), Instant::now());
        Ok(true)
    }

    /// Each action comes with the host that it runs on, or that it changes in the file.
    fn suitable_actions(&self, problem: &Problem) -> Vec<(Host, Action)> {
        let control_plane = self.trusted[0];
        let subject = problem.subject.or(problem.reporter).unwrap_or(control_plane);
        let host_of = |action: &Action| match action {
            Action::Run(_, Place::Host(name)) => first_host(name, &HOSTS).unwrap_or(subject),
            Action::Run(_, Place::ControlPlane) => control_plane,
            Action::Run(_, Place::Reporter) => problem.reporter.unwrap_or(control_plane),
            _ => subject,
        };

        let actions =
            remedy::actions(&problem.remedy, &HOSTS).into_iter().map(|action| (host_of(&action), action));
        actions.filter(|(host, action)| self.is_suitable(problem, host, action)).collect()
    }

    fn is_suitable(&self, problem: &Problem, host: Host, action: &Action) -> bool {
        let is_gone = |host: Host| !self.hosts.has_file(host, "/etc/windlass/host.json");
        let command = match action {
            Action::ApplyWithState(state) if state == "lost" => return is_gone(host),
            Action::ApplyWithState(_) => return self.trusted != [host],
            Action::Run(command, _) => command,
            _ => return true,
        };

        let named = first_host(command, &HOSTS);
        match Vec::from_iter(command.split(' ').skip(1))[..] {
            // These lose writes, which only an operation may decide.
            ["restore" | "delete" | "init" | "join", ..]
            | ["backup", "--from-local-data", ..]
            | ["volume", "recover", ..] => false,
            ["node", "remove", ..] => named.is_some_and(is_gone),
            ["reset", ..] | ["store", "fence", ..] => !self.trusted.contains(&host),
            ["store", "unfence", ..] => self.trusted.contains(&host),
            // The administrator knows where the databases ran.
            ["volume", "adopt", ..] => self.databases.difference(&self.destroyed).any(|database| {
                let is_meant =
                    problem.cause.contains(&database.claim()) || !problem.cause.contains("default/");
                is_meant && self.writers.node_of(*database) == named
            }),
            _ => true,
        }
    }

    fn act(&mut self, host: Host, action: &Action) -> Result<Exit> {
        match action {
            Action::Apply => self.hosts.run(&self.apply(&self.file())?),
            Action::ApplyWithState(state) => {
                self.must_apply = true;
                self.hosts.run(&self.apply(&self.file_with(host, "state", state))?)
            }
            Action::RemoveKubeconfig => {
                let line = format!("rm {}", self.hosts.site.lab().kubeconfig().display());
                self.hosts.run(&Invocation { host: None, line })
            }
            Action::Run(command, _) => self.run_printed(host, command),
        }
    }

    /// A printed command, with its placeholders filled in and nothing else changed.
    pub(super) fn printed(&self, host: Host, command: &str) -> Invocation {
        let line = command
            .replace(" IP", &format!(" {}", self.hosts.address(self.trusted[0])))
            .replace(" KEY_FILE", &format!(" {}", self.key_file()));
        match line.strip_prefix("wladm ") {
            Some(arguments) => self.wladm(host, arguments),
            None => Invocation { host: Some(host), line },
        }
    }

    pub(super) fn run_printed(&mut self, host: Host, command: &str) -> Result<Exit> {
        self.must_apply |= command.starts_with("wladm reset") || command.starts_with("wladm node remove");
        let exit = self.hosts.run_interactively(&self.printed(host, command))?;

        let join = exit.output.lines().find_map(|line| line.trim().strip_prefix("wladm join "));
        match join.zip(first_host(command, &HOSTS)) {
            Some((flags, node)) => self.hosts.run(&self.wladm(node, &format!("join {flags}"))),
            None => Ok(exit),
        }
    }
}
