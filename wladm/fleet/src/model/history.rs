//! The differences from a cluster with one history. wladm never chooses between two that run.

use std::cmp::Reverse;

use wladm_host::cluster_file::{ClusterFile, State};
use wladm_host::config::Component;
use wladm_host::machine::Machine;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::store::history::Lineage;
use wladm_host::store::history::survey::{Side, Sighting};

use super::observed::{Member, Observed};
use super::{Difference, Repair};

/// What the user must settle first. Until then, any other observation may be of the wrong side.
pub(super) fn conflicts(file: Option<&ClusterFile>, observed: &Observed) -> Vec<Difference> {
    let is_absent =
        |name: &str| file.and_then(|file| file.host(name)).is_some_and(|host| host.state == State::Absent);
    let (absent, members): (Vec<_>, Vec<_>) = observed
        .hosts
        .keys()
        // A worker does not speak under another host's name.
        .filter_map(|name| {
            observed.member(name).filter(|member| !member.is_unconfirmed || member.name == *name)
        })
        .partition(|member| is_absent(&member.name));
    let observer = observed.cluster.as_ref().and_then(|view| observed.member(&view.observer));
    let leader = observer.filter(|member| member.fence.is_none());

    let mut found = Vec::new();
    for member in &members {
        let name = &member.name;
        if let Some(failure) = &member.unfinished_restore {
            found.push(Difference::from(failure.clone()).on(name));
        } else if let Some(fence) = &member.fence
            && leader.is_none_or(|leader| leader.history == member.history)
        {
            let remedy = match file {
                None => Fence::remedy(name),
                Some(_) => format!(
                    "start the restored control plane and list it in the file, or else run `wladm store unfence` on {name}"
                ),
            };
            found.push(Difference::fault("Fenced", fence.cause(name), remedy).on(name));
        }
    }

    if let Some((view, leader)) = observed.cluster.as_ref().zip(leader).filter(|_| found.is_empty()) {
        // SSH may reach two sides that do not reach each other.
        let mut sides = view.histories.clone();
        let is_ours = |member: &Member| {
            member.cas.iter().any(|ca| leader.cas.contains(ca) || view.former_cas.contains(ca))
        };
        for sighting in members.iter().filter(|member| is_ours(member)).filter_map(|member| sighting(member))
        {
            Side::add(&mut sides, &sighting);
        }

        // The plan resets an absent host, and a fenced one may have stopped since the leader saw it.
        let stopping =
            Vec::from_iter(absent.iter().chain(members.iter().filter(|member| member.fence.is_some())));
        // A worker could otherwise hide a side by claiming its addresses.
        let is_machine = |member: &Member, machine: &Machine| {
            member.addresses.contains(&machine.address)
                && (!member.is_unconfirmed || member.name == machine.name)
        };
        for side in &mut sides {
            side.members.retain(|machine| stopping.iter().all(|member| !is_machine(member, machine)));
        }
        sides.retain(|side| !side.members.is_empty());
        found.extend(split(sides));
    }
    found.into_iter().map(|difference| difference.with(Repair::Reject)).collect()
}

fn sighting(member: &Member) -> Option<Sighting> {
    member.services.iter().find(|service| service.name == Component::Store.name() && service.is_up)?;
    let machine =
        Machine { name: member.name.clone(), address: *member.addresses.first()?, control_plane: true };
    Some(Sighting { machine, history: member.history?, lineage: Lineage::default() })
}

fn split(mut sides: Vec<Side>) -> Option<Difference> {
    if sides.len() < 2 {
        return None;
    }

    // Every host lists the choices in one order, so that two administrators who take the first do not stop both sides.
    sides.sort_by_key(|side| (side.fresh_start, Reverse(side.restored), side.history));
    let describe = |side: &Side| {
        let origin = match side.restored {
            Some(time) if side.fresh_start == side.restored => {
                format!(", restored on a fresh host at {time:.0}")
            }
            Some(time) => format!(", restored at {time:.0}"),
            None => String::new(),
        };
        format!("one on {}{origin}", hosts(&side.members))
    };
    let keep = |kept: &Side| {
        let others = sides.iter().filter(|side| side.history != kept.history).flat_map(|side| &side.members);
        format!(
            " To keep the state of {}, run `wladm store fence --yes` on {}.",
            hosts(&kept.members),
            hosts(others)
        )
    };

    let histories = Vec::from_iter(sides.iter().map(describe)).join("; ");
    let choices = String::from_iter(sides.iter().map(keep));
    Some(Difference::fault(
        "SplitHistory",
        format!(
            "the cluster has {} histories, which do not see each other's writes: {histories}",
            sides.len()
        ),
        format!(
            "choose one.{choices} On a host whose release lacks that command, run `wladm reset --force` instead"
        ),
    ))
}

/// Names hosts with their addresses, since a rehearsal may have the name of the original.
fn hosts<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> String {
    let mut all =
        Vec::from_iter(machines.into_iter().map(|machine| format!("{} ({})", machine.name, machine.address)));
    all.sort();
    all.join(" and ")
}
