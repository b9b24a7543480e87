//! The differences from a cluster file.

use std::collections::BTreeSet;

use serde_json::json;
use wladm_host::cluster_file::{ClusterFile, HostSpec, State};
use wladm_host::config::ClusterConfig;
use wladm_host::terminal::excerpt;
use wladm_host::text::comma_separated;

use super::difference::APPLY;
use super::first_run::{self, FirstRun};
use super::observed::{ClusterView, HostState, Member, Observed, ReleaseState};
use super::{Change, Difference, Repair};

/// The reason for a host that trusts none of the leader's CAs.
pub(crate) const OTHER_CLUSTER: &str = "OtherCluster";
/// The reason for a host that the applied release must not change.
pub(crate) const UNSUPPORTED: &str = "ReleaseUnsupported";
const ONCE_ABSENT: &str = "run `wladm apply` once with `state: absent` for it";
const ONCE_LOST: &str = "run `wladm apply` once with `state: lost` for it";

/// The control plane that acts for the cluster, or is to create it.
pub(crate) fn leader<'a>(file: &'a ClusterFile, observed: &Observed) -> Option<&'a HostSpec> {
    let mut staying =
        file.hosts.iter().filter(|host| host.is_control_plane() && host.state == State::Present);
    let may_have_cluster = |host: &HostSpec| {
        observed.member(&host.name).is_some() || host.has_store() && observed.is_unreachable(&host.name)
    };
    if !file.hosts.iter().any(may_have_cluster) {
        return staying.next();
    }
    // One that is to get another role leads until its successor has joined.
    let present = file.hosts.iter().filter(|host| host.state == State::Present);
    let candidates =
        present.filter_map(|host| Some((host, observed.member(&host.name)?))).filter(|(_, member)| {
            member.control_plane
                && !member.is_unconfirmed
                && member.fence.is_none()
                && !(member.settings.witness || member.is_unfinished && member.joined)
        });
    let best = candidates.min_by_key(|(host, member)| {
        (
            member.is_unfinished,
            member.has_failing_server(),
            member.first_run == FirstRun::Over,
            !host.is_control_plane(),
        )
    });
    best.map(|(host, _)| host).or_else(|| first_run::founder(file, observed))
}

/// The file's configuration. So that an unchanged file reconfigures no cluster, an implied address is added only where
/// the cluster has `publicAddresses`, and a node's own address is not added at all.
pub(crate) fn config(file: &ClusterFile, observed: &Observed) -> ClusterConfig {
    let mut config = file.config.clone();
    if let Some(record) = observed.cluster.as_ref().map(|view| &view.record) {
        config = file.config_beside(&record.config);
        for host in file
            .hosts
            .iter()
            .filter(|host| host.is_control_plane() && !record.config.public_addresses.is_empty())
        {
            if let Some(address) = host.implied_public_address(&file.config) {
                config.public_addresses.entry(host.name.clone()).or_insert(address);
            }
        }
        config.public_addresses.retain(|name, address| {
            record.config.public_addresses.contains_key(name)
                || record.control_planes.iter().all(|one| one.address != *address)
        });
    }
    config
}

/// The configuration for [`Change::Configure`]: the file's, but the ingress does not move before its nodes have joined.
pub(crate) fn config_before_joins(file: &ClusterFile, observed: &Observed) -> ClusterConfig {
    let mut config = config(file, observed);
    let nodes = config.ingress.clone().unwrap_or_default().nodes;
    let is_awaited = |host: &HostSpec| {
        host.state == State::Present && !observed.lists(&host.name) && nodes.contains(&host.name)
    };
    if let Some(view) = observed.cluster.as_ref().filter(|_| file.hosts.iter().any(is_awaited)) {
        config.ingress.clone_from(&view.record.config.ingress);
    }
    config
}

pub(super) fn differences(file: &ClusterFile, observed: &Observed) -> Vec<Difference> {
    let leader = leader(file, observed);
    let mut found = Vec::new();
    for host in &file.hosts {
        let own = match obstacle(host, leader, observed) {
            Some(obstacle) => vec![obstacle],
            None => leader.map(|leader| of_host(host, leader, observed)).unwrap_or_default(),
        };
        found.extend(own.into_iter().map(|one| one.on(&host.name)));
    }
    let is_off = |host: &HostSpec| {
        observed.is_unreachable(&host.name)
            || observed.member(&host.name).is_some_and(|member| member.fence.is_some())
    };
    if leader.is_none() && !file.hosts.iter().any(is_off) {
        found.push(conflict(
            "NoControlPlane",
            "hosts are part of a cluster, but no control plane that stays is",
            "list one of that cluster as present until another has joined, bring it back with `wladm restore`, or run \
             `wladm reset` on its hosts",
        ));
    }
    let Some(record) = observed.cluster.as_ref().map(|view| &view.record) else { return found };
    let stored = &record.config;
    if let Err(error) = record.validate_change(&file.config_beside(stored)) {
        found.push(conflict(
            "FixedSetting",
            format!("config: {error:#}"),
            "for another value, create a new cluster, deploy your workloads there, and bring their data with `wladm backup \
             --volumes` and `wladm restore --volumes --overwrite`",
        ));
    }
    let interim = config_before_joins(file, observed);
    let fields = changed_fields(stored, &interim);
    if !fields.is_empty() {
        let cause = format!("the configuration differs in {}", fields.join(", "));
        found.push(step("ConfigDiffers", &cause, Change::Configure(fields)));
    }
    if interim.ingress != file.config.ingress {
        found.push(step("ConfigDiffers", "the configuration differs in ingress", Change::MoveIngress));
    }
    found
}

/// Why no step can concern `host`.
fn obstacle(host: &HostSpec, leader: Option<&HostSpec>, observed: &Observed) -> Option<Difference> {
    let member = match observed.hosts.get(&host.name)? {
        HostState::Empty => return None,
        HostState::Member(member) => member,
        HostState::Skipped(failure) => return Some(Difference::from(failure.clone()).with(Repair::Skip)),
        HostState::Unreachable(why) => {
            let cause = format!("cannot inspect {}, so it is skipped: {why}", host.name);
            let remedy = "once the host is up and ssh logs in without a question, run `wladm apply`";
            return Some(Difference::fault("Unreachable", cause, remedy).with(Repair::Skip));
        }
    };
    if member.name != host.name {
        let cause = format!("{} leads to the node {}", host.destination(), member.name);
        return Some(conflict(
            "OtherNode",
            cause,
            format!(
                "correct its `name` or `ssh` in the file. To rename it, first {ONCE_ABSENT} under the old name"
            ),
        ));
    }
    if let Some(other) = leader.and_then(|leader| observed.member(&leader.name))
        && other.name != member.name
        && !member.cas.iter().any(|ca| other.cas.contains(ca))
        && !has_former_ca(&host.name, observed)
    {
        let cause = format!("{} and {} are in different clusters", host.name, other.name);
        return Some(conflict(
            OTHER_CLUSTER,
            cause,
            "correct their addresses in the file, or run `wladm reset` on the host of a cluster that is gone",
        ));
    }
    namesake(host, member, observed)
        .or_else(|| fixed_choice(host, member).filter(|_| host.state == State::Present))
}

/// A host that was replaced under its name may return. A step for it would remove or displace its successor.
fn namesake(host: &HostSpec, member: &Member, observed: &Observed) -> Option<Difference> {
    let view = observed.cluster.as_ref().filter(|view| view.error.is_none())?;
    let name = &host.name;
    let address = match view.record.store_members().find(|machine| machine.name == *name) {
        Some(machine) => machine.address,
        None => view.nodes.get(name).filter(|node| node.is_ready)?.address.parse().ok()?,
    };

    let affects_node = observed.is_leaving(host)
        || member.control_plane != host.has_store()
        || member.control_plane != view.has_store(name)
        || member.is_unfinished
        || member.fence.is_some()
        || super::certificates::lockout(member).is_some();
    (affects_node && !member.addresses.contains(&address)).then(|| {
        conflict(
            "OtherMachine",
            format!(
                "the cluster's {name} is at {address}, but {} leads to another machine",
                host.destination()
            ),
            "correct its `ssh` in the file",
        )
    })
}

/// Whether the host trusts only CAs that the cluster had before it was restored from an older archive.
pub(crate) fn has_former_ca(name: &str, observed: &Observed) -> bool {
    let (Some(member), Some(view)) = (observed.member(name), &observed.cluster) else { return false };
    let trusts = |cas: &[String]| member.cas.iter().any(|ca| cas.contains(ca));
    trusts(&view.former_cas) && !trusts(&super::certificates::pins(view.record.ca.as_bytes()))
}

/// A difference for which there is no [`Change`].
fn fixed_choice(host: &HostSpec, member: &Member) -> Option<Difference> {
    if !host.addresses().all(|address| member.addresses.contains(&address)) {
        let cause = format!("the node's address is {}", comma_separated(&member.addresses));
        let can_move = !member.settings.witness && !member.is_unfinished;
        return Some(conflict(
            "AddressDiffers",
            cause,
            if can_move { "run `wladm address change` on the host" } else { ONCE_ABSENT },
        ));
    }
    if member.release == ReleaseState::Newer {
        let remedy = "apply with that release, or run `wladm upgrade --all --rollback`";
        return Some(conflict("ReleaseNewer", "it runs a later release than these binaries", remedy));
    }

    let cause = member.unsupported.as_ref()?;
    let remedy = format!("do that, or to install the host anew, first {ONCE_ABSENT}");
    Some(conflict(UNSUPPORTED, excerpt(cause), remedy))
}

fn of_host(host: &HostSpec, leader: &HostSpec, observed: &Observed) -> Vec<Difference> {
    let name = &host.name;
    let node = observed.cluster.as_ref().and_then(|view| view.nodes.get(name));
    let is_listed = observed.lists(name);
    // The API server of an unfinished leader need not work.
    let view = observed
        .cluster
        .as_ref()
        .filter(|_| observed.member(&leader.name).is_some_and(|one| !one.is_unfinished));
    if view.is_some_and(|view| view.error.is_some()) {
        return Vec::new();
    }
    let mut found = Vec::new();
    let is_fenced = observed.member(name).is_some_and(|member| member.fence.is_some());
    let mut planes = view.iter().flat_map(|view| &view.control_planes);
    let is_live_witness = planes.any(|plane| plane.name == *name && plane.is_witness && plane.store_runs);
    let rejoins = host.state == State::Present && observed.is_leaving(host) && view.is_some();
    match (if rejoins { State::Absent } else { host.state }, observed.member(name)) {
        (State::Lost, _) if node.is_some_and(|node| node.is_ready) => {
            found.push(conflict("NotLost", format!("{name} is Ready, not lost"), ONCE_ABSENT));
        }
        (State::Lost, _) if is_live_witness => {
            found.push(conflict("NotLost", format!("the witness {name} runs, and is not lost"), ONCE_ABSENT));
        }
        (State::Lost, _) => {
            found.extend(is_listed.then(|| step("NotRemoved", "it is still in the cluster", Change::Forget)))
        }
        (_, None) if is_listed => {
            let cause = format!("the cluster has a node {name}, but that host is empty");
            found.push(conflict("HostEmpty", cause, format!("if the node is gone, {ONCE_LOST}")));
        }
        (State::Absent, _) if rejoins && node.is_some_and(|node| node.has_volumes) => {
            found.push(conflict(
                "HasVolumes",
                "no pod could use its volumes on a witness",
                format!("move them with `{drain}`", drain = command!("wladm node drain {}", name)),
            ));
        }
        (State::Present, _) if host.has_store() && node.is_some_and(|node| node.is_unproved) => {
            let remedy = format!(
                "if it is not behind NAT, run `{allow}`",
                allow = command!("wladm address allow {} IP", name)
            );
            found.push(conflict(
                "AddressUnproved",
                "the other control planes may not reach its address",
                remedy,
            ));
        }
        (State::Absent, _) if !is_fenced && node.is_some_and(|node| !node.is_ready) => {
            let cause = format!("{name} is not Ready, so it cannot be drained");
            let remedy = format!("to have its pods start elsewhere at once, {ONCE_LOST}");
            found.push(Difference::fault("CannotDrain", cause, remedy).with(Repair::Wait));
        }
        (State::Absent, member) => {
            // The kubelet of a fenced host reaches no API server, so it cannot be drained.
            let removal = if is_fenced { Change::Forget } else { Change::Remove };
            found.extend(is_listed.then(|| step("NotRemoved", "it is still in the cluster", removal)));
            found.extend(member.map(|_| step("NotReset", "it is still installed", Change::Reset)));
            found.extend(rejoins.then(|| step("RoleDiffers", "its role differs", Change::Rejoin)));
        }
        (State::Present, None) => {
            let change = if *name == leader.name { Change::Init } else { Change::Join };
            found.push(step("NotInstalled", "it is not installed", change));
        }
        (State::Present, Some(member)) => {
            // A change of role that was interrupted has reached only the host, or only the record.
            let has_other_role = member.control_plane != host.has_store()
                || is_listed && observed.has_store(name) != host.has_store();
            let is_removed = if member.is_changing_storage && member.control_plane {
                !observed.has_store(name)
            } else {
                !is_listed
            };
            let to_role = if host.has_store() { Change::Promote } else { Change::Demote };
            if view.is_some() && is_fenced {
                found.push(step("Fenced", "it is fenced, and has yet to join again", to_role));
            } else if !member.control_plane && has_former_ca(name, observed) {
                found.push(step(
                    "FormerCA",
                    "a restore has taken back the CA that it trusts",
                    Change::Readmit,
                ));
            } else if let Some(view) = view.filter(|_| is_removed && !member.is_unfinished) {
                found.push(removed(member, view));
            } else if view.is_some() && has_other_role {
                found.push(step("RoleDiffers", "its role differs", to_role));
            } else if member.is_unfinished {
                found.push(step(
                    "Unfinished",
                    "the installation is unfinished",
                    if member.joined { Change::Resume } else { Change::Init },
                ));
            }
            if member.release == ReleaseState::Other {
                found.push(step("ReleaseDiffers", "it runs other binaries", Change::Upgrade));
            }
            if member.settings.differs_in_storage(&host.settings()) {
                found.push(step("StorageDiffers", "its dataDir or snapshotter differs", Change::MoveData));
            }
            if member.settings.converged_to(host.settings()) != member.settings {
                found.push(step("SettingsDiffer", "its settings differ", Change::Converge));
            }
        }
    }
    let wanted = host.metadata();
    let node = node.cloned().unwrap_or_default();
    if !observed.is_leaving(host) && (node.applied != wanted || !node.present.contains(&wanted)) {
        found.push(step("LabelsDiffer", "its labels or taints differ", Change::Label));
    }
    found
}

fn removed(member: &Member, view: &ClusterView) -> Difference {
    let name = &member.name;
    let mut remedy = format!("to have it join again, first {ONCE_ABSENT}");
    if let Some(server) = view.record.control_planes.first().filter(|_| !member.control_plane) {
        remedy += &format!(
            ". If it only joined after a backup that was restored, run `{reconnect}` on {name} instead",
            reconnect = command!("wladm address reconnect {}", server.address)
        );
    }

    conflict("Removed", format!("{name} is installed, but the cluster has removed it"), remedy)
}

pub(super) fn step(reason: &str, cause: &str, change: Change) -> Difference {
    Difference::drift(reason, cause, APPLY).with(Repair::Step(change))
}

fn conflict(reason: &str, cause: impl Into<String>, remedy: impl Into<String>) -> Difference {
    Difference::fault(reason, cause, remedy).with(Repair::Reject)
}

/// The names alone, since values may be passwords.
fn changed_fields(from: &ClusterConfig, to: &ClusterConfig) -> Vec<String> {
    let (from, to) = (json!(from), json!(to));
    let names = BTreeSet::from_iter(
        [&from, &to].into_iter().filter_map(|one| one.as_object()).flat_map(|one| one.keys()),
    );
    names.into_iter().filter(|name| from[name] != to[name]).cloned().collect()
}
