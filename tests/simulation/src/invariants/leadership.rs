//! No process writes after another has taken its lease, and none takes a lease that is still valid.

use std::collections::BTreeMap;
use std::time::Duration;

use super::CheckResult;
use crate::object::Fields;
use crate::server::{Actor, Change};

#[derive(Default)]
pub(crate) struct Leaders {
    /// Whether daemons need a lease to write.
    pub(crate) are_elected: bool,
    /// Who last wrote each lease, and when. Its `renewTime` is from a clock that may be wrong.
    holders: BTreeMap<String, (Actor, Duration)>,
}

impl Leaders {
    pub(super) fn check(&mut self, actor: Actor, change: &Change) -> CheckResult {
        let new = &change.new.value;
        if new.kind() != "Lease" {
            return self.check_writer(actor, change);
        }
        let before = self.holders.insert(new.name().to_owned(), (actor, change.at));
        if let Some((old, (_, renewed))) =
            change.old.as_ref().zip(before.filter(|(leader, _)| *leader != actor))
        {
            let (lease, seconds) = (&old.value, old.value.spec("leaseDurationSeconds").number());
            require!(
                lease.spec("holderIdentity").text().is_empty()
                    || change.at - renewed >= Duration::from_secs(seconds as u64),
                "{actor:?} took {} within its holder's {seconds} s",
                lease.title()
            );
        }
        Ok(())
    }

    /// Checks that a daemon holds its lease when it writes. The change may be in another cluster.
    pub(crate) fn check_writer(&self, actor: Actor, change: &Change) -> CheckResult {
        if let Actor::Daemon(component, _) = actor
            && self.are_elected
        {
            let leader = self.holders.get(component.lease()).map(|(leader, _)| leader);
            let title = change.new.value.title();
            require!(leader == Some(&actor), "{actor:?} wrote {title} while {leader:?} leads");
        }
        Ok(())
    }
}
