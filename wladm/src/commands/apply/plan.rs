//! Decides which steps take the observed hosts to the state of the cluster file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::file::{ClusterFile, HostSpec, State};
use super::observed::{ClusterView, Member, ReleaseState};
use crate::config::Config;

/// The hosts that were reached, by their names in the file; `None` for one that is in no cluster.
pub(super) type Members = BTreeMap<String, Option<Member>>;

/// What is done to a host. The variants are in the order in which they run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Init,
    /// Before all else, since a dead store member blocks joins and upgrades.
    Forget,
    Resume,
    /// Before the configuration, which may have fields of the new release.
    Upgrade,
    /// Rolls a configuration, which differs in these fields, through all hosts.
    Configure(Vec<String>),
    Converge,
    Join,
    Label,
    /// Rolls out an `ingress` that names a host which had to join first.
    MoveIngress,
    /// Last, so that the pods have their new hosts.
    Remove,
    Reset,
}

#[derive(Debug)]
pub(super) struct Step<'a> {
    pub host: &'a HostSpec,
    pub change: Change,
}

/// Returns the control plane that acts for the cluster. Fails if the hosts contradict the file or each other.
pub(super) fn leader<'a>(file: &'a ClusterFile, members: &Members) -> Result<&'a HostSpec> {
    let found =
        Vec::from_iter(file.hosts.iter().filter_map(|host| Some((host, members.get(&host.name)?.as_ref()?))));
    for (host, member) in &found {
        ensure_same(host, member).with_context(|| host.name.clone())?;
    }
    let can_lead = |host: &HostSpec| host.is_control_plane() && host.state == State::Present;
    let Some((first, _)) = found.first() else {
        return file.hosts.iter().find(|host| can_lead(host)).context("the file has no control plane");
    };
    let candidates =
        found.iter().filter(|(host, member)| can_lead(host) && !(member.is_unfinished && member.joined));
    let (leader, own) = candidates.min_by_key(|(_, member)| member.is_unfinished).with_context(|| {
        format!(
            "{} is part of a cluster, but no control plane that stays is. List one of that cluster, bring it back \
             with `wladm restore`, or run `wladm reset` on its hosts",
            first.name
        )
    })?;
    for (host, member) in found.iter().filter(|(host, _)| host.name != leader.name) {
        let is_same = member.cas.iter().any(|ca| own.cas.contains(ca));
        ensure!(
            is_same,
            "{} and {} are in different clusters: check their addresses",
            host.name,
            leader.name
        );
    }
    Ok(leader)
}

/// Returns the steps in their order. `cluster` has no nodes if `leader` has yet to create it.
pub(super) fn steps<'a>(
    file: &'a ClusterFile,
    members: &Members,
    leader: &'a HostSpec,
    cluster: &ClusterView,
) -> Result<Vec<Step<'a>>> {
    file.config.validate_change(&cluster.config).context("config")?;
    let interim = config_before_joins(file, members, cluster)?;
    let fields = changed_fields(&cluster.config, &interim);
    let member = |host: &HostSpec| members.get(&host.name).and_then(Option::as_ref);
    let staying = file.hosts.iter().filter(|host| host.state == State::Present);
    let upgrades = staying.filter_map(member).any(|one| one.release == ReleaseState::Other);
    // The API server of an unfinished leader may not have listed the nodes.
    let knows_nodes = member(leader).is_some_and(|one| !one.is_unfinished);
    let mut steps = Vec::new();
    for host in &file.hosts {
        let (name, node) = (&host.name, cluster.nodes.get(&host.name));
        let mut add = |is_needed: bool, change| steps.extend(is_needed.then_some(Step { host, change }));
        match (host.state, member(host)) {
            (State::Lost, _) => {
                ensure!(
                    node.is_none_or(|node| !node.is_ready),
                    "{name} is Ready, not lost: use `state: absent`"
                );
                add(node.is_some(), Change::Forget);
            }
            (_, None) if node.is_some() => anyhow::bail!(
                "the cluster has a node {name}, but that host is empty. If the node is gone, apply \
                 the file once with `state: lost` for it"
            ),
            (State::Absent, member) => {
                add(node.is_some(), Change::Remove);
                add(member.is_some(), Change::Reset);
            }
            (State::Present, None) => {
                add(true, if *name == leader.name { Change::Init } else { Change::Join })
            }
            (State::Present, Some(member)) => {
                ensure!(
                    node.is_some() || member.is_unfinished || !knows_nodes,
                    "{name} is installed, but the cluster has no such node. To have it join again, first apply the \
                     file once with `state: absent` for it"
                );
                add(member.is_unfinished, if member.joined { Change::Resume } else { Change::Init });
                // A worker upgrades only once every control plane has recorded the release, which its upgrade does.
                add(
                    member.release == ReleaseState::Other || upgrades && member.control_plane,
                    Change::Upgrade,
                );
                let is_stale = member.is_stale && !member.is_unfinished && fields.is_empty();
                add(is_stale || member.settings != host.settings(), Change::Converge);
            }
        }
        let (wanted, node) = (host.metadata(), node.cloned().unwrap_or_default());
        add(
            host.state == State::Present && (node.applied != wanted || !node.present.contains(&wanted)),
            Change::Label,
        );
    }
    steps.extend((!fields.is_empty()).then_some(Step { host: leader, change: Change::Configure(fields) }));
    steps.extend((interim != file.config).then_some(Step { host: leader, change: Change::MoveIngress }));
    // Control planes come first and leave last. Each host is reset right after its removal.
    steps.sort_by_key(|step| match step.change {
        Change::Remove | Change::Reset => (Change::Remove, step.host.is_control_plane()),
        _ => (step.change.clone(), !step.host.is_control_plane()),
    });
    Ok(steps)
}

/// The configuration for [`Change::Configure`]: the file's, but the ingress does not move before its nodes have joined.
pub(super) fn config_before_joins(
    file: &ClusterFile,
    members: &Members,
    cluster: &ClusterView,
) -> Result<Config> {
    let joins = |host: &&HostSpec| {
        host.state == State::Present && members.get(&host.name).is_none_or(Option::is_none)
    };
    let joining = Vec::from_iter(file.hosts.iter().filter(joins).map(|host| host.name.as_str()));
    match defer_ingress(&json!(cluster.config), json!(file.config), &joining) {
        Some(interim) => Ok(serde_json::from_value(interim)?),
        None => Ok(file.config.clone()),
    }
}

/// Returns `wanted` with the stored `ingress`, if its own differs and names a joining host.
pub(super) fn defer_ingress(stored: &Value, mut wanted: Value, joining: &[&str]) -> Option<Value> {
    let nodes = wanted["ingress"]["nodes"].as_array()?;
    let must_wait = joining.iter().any(|name| nodes.contains(&json!(name)));
    if !must_wait || wanted["ingress"] == stored["ingress"] {
        return None;
    }
    wanted["ingress"] = stored["ingress"].clone();
    Some(wanted)
}

fn ensure_same(host: &HostSpec, member: &Member) -> Result<()> {
    ensure!(member.name == host.name, "{} leads to the node {}", host.destination(), member.name);
    if host.state != State::Present {
        return Ok(());
    }
    ensure!(
        host.addresses().all(|address| member.addresses.contains(&address)),
        "the node's address is {}: `wladm address change` on the host moves it",
        crate::text::comma_separated(&member.addresses)
    );
    for (field, is_same) in [
        ("role", member.control_plane == host.is_control_plane()),
        ("snapshotter", member.settings.snapshotter == host.settings().snapshotter),
        ("dataDir", member.settings.data_dir == host.settings().data_dir),
    ] {
        ensure!(is_same, "{field} cannot change on a node: apply the file once with `state: absent` for it");
    }
    ensure!(
        member.release != ReleaseState::Newer,
        "it runs a later release than these binaries: apply with that release, or use `wladm upgrade --all --rollback`"
    );
    Ok(())
}

/// The names alone, since values may be passwords.
fn changed_fields(from: &Config, to: &Config) -> Vec<String> {
    let (from, to) = (json!(from), json!(to));
    let names = BTreeSet::from_iter(
        [&from, &to].into_iter().filter_map(|one| one.as_object()).flat_map(|one| one.keys()),
    );
    names.into_iter().filter(|name| from[name] != to[name]).cloned().collect()
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match &self.change {
            Change::Configure(fields) => {
                return write!(formatter, "all hosts: configure {}", fields.join(", "));
            }
            Change::MoveIngress => return formatter.write_str("all hosts: configure ingress"),
            Change::Init => "install, and create the cluster",
            Change::Forget => "REMOVE from the cluster, without a drain",
            Change::Resume => "complete the interrupted join",
            Change::Upgrade => "upgrade",
            Change::Converge => "apply its settings",
            Change::Join if self.host.is_control_plane() => "install, and join as a control plane",
            Change::Join => "install, and join as a worker",
            Change::Label => "set labels and taints",
            Change::Remove => "drain, and REMOVE from the cluster",
            Change::Reset => "RESET, which keeps only backups and the data of volumes",
        };
        write!(formatter, "{}: {text}", self.host.name)
    }
}
