//! Reads the remedies that wladm prints, as a user would.

/// One thing that a remedy asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Applies the cluster file.
    Apply,
    /// Applies the file once with this `state` for the host that has the problem.
    ApplyWithState(String),
    /// Moves the workstation's kubeconfig away.
    RemoveKubeconfig,
    /// Runs a command line.
    Run(String, Place),
}

/// Where a remedy's command runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// On the host of this name.
    Host(String),
    /// On any control plane.
    ControlPlane,
    /// On the host that has the problem.
    Subject,
    /// The remedy does not say, so on the host that printed it.
    Reporter,
}

/// Commands that only show something.
const READ_ONLY: [&str; 5] = ["status", "why", "list", "get", "describe"];

/// The actions that `remedy` names, in its order. They may be alternatives.
pub fn actions(remedy: &str, hosts: &[&str]) -> Vec<Action> {
    let mut actions =
        Vec::from_iter(remedy.contains("move the file away").then_some(Action::RemoveKubeconfig));

    // Every second part is quoted.
    let parts = Vec::from_iter(remedy.split('`'));
    for window in parts.windows(3).step_by(2) {
        let [before, quoted, after] = [window[0], window[1], window[2]];
        let is_command = quoted.starts_with("wladm ") || quoted.starts_with("wlctl ");

        if let Some(state) = quoted.strip_prefix("state: ") {
            actions.push(Action::ApplyWithState(state.to_owned()));
        } else if quoted == "wladm apply" || quoted.starts_with("wladm apply ") {
            actions.extend((!after.ends_with(" with ")).then_some(Action::Apply));
        } else if is_command && !quoted.split(' ').any(|word| READ_ONLY.contains(&word)) {
            let sentence = before.rsplit(". ").next().unwrap_or_default();
            let place = place(after, hosts).or_else(|| place(sentence, hosts));
            actions.push(Action::Run(quoted.to_owned(), place.unwrap_or(Place::Reporter)));
        }
    }
    actions
}

/// The first of `hosts` that `text` names.
pub fn first_host<'a>(text: &str, hosts: &[&'a str]) -> Option<&'a str> {
    words(text).find_map(|word| hosts.iter().copied().find(|host| *host == word))
}

/// The place with which `text` begins.
fn place(text: &str, hosts: &[&str]) -> Option<Place> {
    let clause = text.split(['.', ',']).next()?.to_lowercase();
    match Vec::from_iter(words(&clause))[..] {
        ["on", host, ..] if hosts.contains(&host) => Some(Place::Host(host.to_owned())),
        ["on", "a" | "another", "control", ..] => Some(Place::ControlPlane),
        ["there", ..] | ["on", "it", ..] | ["on", "the" | "that", "host" | "worker", ..] => {
            Some(Place::Subject)
        }
        _ => None,
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_alphanumeric()).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_with_their_hosts() {
        let run = |command: &str, place| Action::Run(command.to_owned(), place);
        for (remedy, expected) in [
            ("start the host, or run `wladm status` there", vec![]),
            ("run `wladm apply` once with `state: lost` for it", vec![Action::ApplyWithState("lost".into())]),
            ("move the file away, and run `wladm apply`", vec![Action::RemoveKubeconfig, Action::Apply]),
            ("run `wladm store rebuild` on cp2", vec![run("wladm store rebuild", Place::Host("cp2".into()))]),
            ("try `wladm backup` there", vec![run("wladm backup", Place::Subject)]),
            (
                "run `wladm upgrade`. On a control plane, run `wlctl uncordon cp2`",
                vec![run("wladm upgrade", Place::Reporter), run("wlctl uncordon cp2", Place::ControlPlane)],
            ),
        ] {
            assert_eq!(actions(remedy, &["cp1", "cp2"]), expected, "{remedy}");
        }
    }
}
