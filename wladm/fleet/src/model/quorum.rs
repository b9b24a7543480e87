//! Whether the store has its quorum, and keeps it without one member.

use anyhow::{Result, ensure};
use wladm_host::text::comma_separated;

use super::observed::ControlPlaneView;
use super::{Difference, Repair};

/// Fails if restarting the member `name` would lose the quorum. One or two members can never spare one, so they may
/// restart while all are healthy.
pub fn ensure_can_restart(all: &[ControlPlaneView], name: &str) -> Result<()> {
    ensure_majority(all, name, voters(all).count(), "restart")
}

/// Fails if the members that stay would have no quorum.
pub(crate) fn ensure_can_leave(all: &[ControlPlaneView], name: &str) -> Result<()> {
    ensure_majority(all, name, voters(all).filter(|one| one.name != name).count(), "leave")
}

/// The fault of a store of which some members run, but too few.
pub(super) fn loss(all: &[ControlPlaneView]) -> Option<Difference> {
    let (running, down): (Vec<_>, Vec<_>) = voters(all).partition(|one| one.store_runs);
    if running.len() > down.len() || all.iter().any(|one| one.store_error.is_none()) {
        return None;
    }
    let recovery = match running[..] {
        [] => return None,
        [only] if only.is_witness => format!(
            "run `wladm backup --from-local-data` on {}, and restore that archive on a control plane or a fresh host",
            only.name
        ),
        [only] => format!("run `wladm restore --from-local-data` on {}", only.name),
        [first, ..] => {
            format!(
                "run `wladm restore --from-local-data` on {}, which says if another survivor has more",
                first.name
            )
        }
    };
    let down = comma_separated(down.iter().map(|one| &one.name));
    let cause = format!("the store has no quorum, since the store member does not respond on {down}");
    let remedy = format!("start or reconnect {down}. Only after a permanent loss, {recovery}");
    Some(Difference::fault("NoQuorum", cause, remedy).with(Repair::Wait))
}

fn ensure_majority(all: &[ControlPlaneView], name: &str, size: usize, verb: &str) -> Result<()> {
    let (healthy, down): (Vec<_>, Vec<_>) = voters(all).partition(|one| one.store_error.is_none());
    let others = healthy.iter().filter(|one| one.name != name).count();
    ensure!(
        down.is_empty() || others == healthy.len() || others > size / 2,
        "the store would lose its quorum if its member on {name} were to {verb}. First bring {} back, or remove what \
         is gone with `state: lost` or `wladm node remove --force`",
        comma_separated(down.iter().map(|one| &one.name))
    );
    Ok(())
}

fn voters(all: &[ControlPlaneView]) -> impl Iterator<Item = &ControlPlaneView> {
    all.iter().filter(|one| !one.lacks_vote)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_member_goes_only_if_the_others_are_a_majority() {
        // `+` is healthy, `-` is down, `?` runs without a quorum, and `l` is a learner.
        for (members, restarts, leaves, is_lost) in [
            ("++", true, true, false),
            ("++-", false, false, false),
            ("-++", true, true, false),
            ("++-l", false, false, false),
            ("+++-", false, true, false),
            ("++++-", true, true, false),
            ("?-", true, true, true),
            ("??-", true, true, false),
            ("-", true, true, false),
        ] {
            let all = Vec::from_iter(members.char_indices().map(|(index, state)| ControlPlaneView {
                name: index.to_string(),
                api_error: None,
                is_unauthorized: false,
                is_witness: false,
                store_error: "-?".contains(state).then(String::new),
                store_runs: state != '-',
                lacks_vote: state == 'l',
            }));
            let found = (
                ensure_can_restart(&all, "0").is_ok(),
                ensure_can_leave(&all, "0").is_ok(),
                loss(&all).is_some(),
            );
            assert_eq!(found, (restarts, leaves, is_lost), "{members}");
        }
    }
}
