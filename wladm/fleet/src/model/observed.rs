//! The observed state: plain data, which `wladm apply` also receives over SSH.
//!
//! The wladm of `apply --from` observes and may be of another release, so a field must keep its name and meaning.

use std::collections::BTreeMap;
use std::net::IpAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize, Serializer};
use wladm_agent::addons;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::cluster_file::labels::NodeMetadata;
use wladm_host::cluster_file::{HostSpec, State};
use wladm_host::config::{ClusterConfig, Component};
use wladm_host::health::host_report::HostReport;
use wladm_host::health::{Check, Failure, Report, Scope};
use wladm_host::node::members::StrayMember;
use wladm_host::node::release;
use wladm_host::node::settings::HostSettings;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::store::history::survey::Side;

use super::certificates::HostCertificate;
use super::first_run::FirstRun;
use super::kubeconfig::UserKubeconfig;
use super::served::ServedCertificate;

/// The state of a service that the host should have, and its supervisor does not know.
pub(crate) const NOT_INSTALLED: &str = "not installed";

/// All that a command could see.
#[derive(Debug, Default)]
pub struct Observed {
    /// The hosts that were inspected directly, by their names in the file.
    pub hosts: BTreeMap<String, HostState>,
    /// `None` if no host could be asked.
    pub cluster: Option<ClusterView>,
    /// The file of `wladm apply --kubeconfig`.
    pub kubeconfig: Option<UserKubeconfig>,
}

#[derive(Debug)]
pub enum HostState {
    /// Says why.
    Unreachable(String),
    /// A worker that has failed in this run of `wladm apply`, or contradicts the file. It counts as unreachable.
    Skipped(Failure),
    /// In no cluster.
    Empty,
    Member(Box<Member>),
}

/// A host that has host state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub name: String,
    pub addresses: Vec<IpAddr>,
    /// True on a witness too.
    pub control_plane: bool,
    /// False on the host of `wladm init`.
    pub joined: bool,
    /// The pins of the CAs that it trusts; none at the very start of `wladm init`.
    pub cas: Vec<String>,
    pub settings: HostSettings,
    /// The configuration that its services run with, together with `settings`; `None` if they may lack either.
    pub config: Option<ClusterConfig>,
    /// Whether `init` or `join` has yet to succeed.
    pub is_unfinished: bool,
    /// Whether a change of its data directory or snapshotter has begun and not ended.
    pub is_changing_storage: bool,
    /// The cluster ID of its store data, which each restore changes.
    pub history: Option<u64>,
    pub fence: Option<Fence>,
    pub unfinished_restore: Option<Failure>,
    pub first_run: FirstRun,
    /// The control planes and witnesses in its copy of the record.
    pub store_members: Vec<String>,
    /// Whether the file calls it a worker, and no other host confirms that it is more. Never taken from the host.
    #[serde(skip)]
    pub is_unconfirmed: bool,
    pub release: ReleaseState,
    /// Why the applied release must not change its binaries, and how to continue.
    pub unsupported: Option<String>,
    pub services: Vec<ServiceView>,
    pub certificates: Vec<HostCertificate>,
    /// Empty if the agent ran none. `wladm apply` receives only the gating ones.
    #[serde(serialize_with = "gating_only")]
    pub checks: Report,
    pub addons: addons::report::Report,
    /// What the host has diagnosed itself, such as a lost address.
    pub failures: Vec<Failure>,
}

/// How a host's binaries relate to those that are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum ReleaseState {
    #[default]
    Same,
    /// An upgrade has begun and not ended.
    Changing,
    /// Another build, or an earlier version.
    Other,
    Newer,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceView {
    pub name: String,
    /// The supervisor's word.
    pub state: String,
    pub is_up: bool,
    pub restarts: u32,
    /// Why it is up and not ready.
    pub unready: Option<String>,
    /// Where to read its log.
    pub log: String,
}

/// The cluster as one host sees it. A worker sees no other Node than its own, and not the store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterView {
    pub observer: String,
    pub time: Timestamp,
    /// Why the API could not be read. `record` is then the observer's copy, and there are no `nodes`.
    pub error: Option<String>,
    pub record: ClusterRecord,
    /// With the witnesses.
    pub control_planes: Vec<ControlPlaneView>,
    /// The store's members that the record lacks.
    pub stray_members: Vec<StrayMember>,
    /// The observer's history, and all others that it finds running.
    pub histories: Vec<Side>,
    /// The pins of the CAs that the cluster had before its restores in place.
    pub former_cas: Vec<String>,
    /// Alarms, quota and disks.
    pub store: Vec<Failure>,
    pub nodes: BTreeMap<String, NodeView>,
    /// The reports of the witnesses that have published one.
    pub witness_reports: BTreeMap<String, HostReport>,
    pub served: Vec<ServedCertificate>,
    /// Why `served` could not be read, which must not keep an upgrade or a configuration from repairing it.
    pub served_error: Option<String>,
    /// Whether the cluster is known to hold nothing of a user's. Read only during the first run.
    pub is_unused: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ControlPlaneView {
    pub name: String,
    pub is_witness: bool,
    /// Why its API server is not ready.
    pub api_error: Option<String>,
    /// Whether its API server rejects the observer's certificate.
    pub is_unauthorized: bool,
    /// Why its store member serves no linearizable read.
    pub store_error: Option<String>,
    /// Whether its store member responds at all, which needs no quorum.
    pub store_runs: bool,
    /// Whether it is known to have no vote: it is a learner, or no member.
    pub lacks_vote: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeView {
    pub address: String,
    pub is_ready: bool,
    /// Why its kubelet reports it as not ready.
    pub kubelet_error: Option<String>,
    /// The conditions that keep it from its work although it is Ready, such as disk pressure.
    pub problems: Vec<Failure>,
    /// The conditions that report a failing check. `wladm apply` receives only the gating ones.
    #[serde(serialize_with = "gating_only")]
    pub failing: BTreeMap<Check, Failure>,
    /// Why the kubelet cannot start pods.
    pub sandbox_error: Option<String>,
    /// The nodes that cannot reach its pods, and reach all others.
    pub missed_by: Vec<String>,
    /// Its failed and overdue backups.
    pub backups: Vec<String>,
    pub notes: Vec<String>,
    /// Whether it has volumes of the built-in classes.
    pub has_volumes: bool,
    /// Whether no control plane has reached it at its address, as behind NAT.
    pub is_unproved: bool,
    /// `None` until its agent has reported.
    pub report: Option<HostReport>,
    pub present: NodeMetadata,
    pub applied: NodeMetadata,
}

impl Observed {
    pub(crate) fn member(&self, name: &str) -> Option<&Member> {
        if let HostState::Member(member) = self.hosts.get(name)? { Some(member) } else { None }
    }

    pub(crate) fn is_unreachable(&self, name: &str) -> bool {
        matches!(self.hosts.get(name), Some(HostState::Unreachable(_) | HostState::Skipped(_)))
    }

    /// Whether the host is skipped for a fault, and its Node is not Ready either, as after a failed join.
    pub(crate) fn is_broken(&self, name: &str) -> bool {
        let node = self.cluster.as_ref().and_then(|view| view.nodes.get(name));
        let has_failed = matches!(
            self.hosts.get(name),
            Some(HostState::Skipped(failure)) if failure.reason != super::spec::UNSUPPORTED
        );
        has_failed && node.is_none_or(|node| !node.is_ready)
    }

    /// Whether `host` is to be removed, if only to return as a witness or a node.
    pub(crate) fn is_leaving(&self, host: &HostSpec) -> bool {
        host.state != State::Present
            || self
                .member(&host.name)
                .is_some_and(|member| member.settings.witness != host.settings().witness)
    }

    /// Whether the cluster's record has a store member of this name.
    pub(crate) fn has_store(&self, name: &str) -> bool {
        self.cluster.as_ref().is_some_and(|view| view.has_store(name))
    }

    /// Whether the cluster has a Node or a store member of this name.
    pub(crate) fn lists(&self, name: &str) -> bool {
        self.cluster.as_ref().is_some_and(|view| view.nodes.contains_key(name) || view.has_store(name))
    }
}

impl Member {
    /// Whether its store member or API server is down or not ready.
    pub(crate) fn has_failing_server(&self) -> bool {
        let servers = [Component::Store, Component::Apiserver].map(Component::name);
        self.services
            .iter()
            .any(|one| servers.contains(&one.name.as_str()) && (!one.is_up || one.unready.is_some()))
    }
}

impl ClusterView {
    /// Each node and witness, with the release that its agent reports. That is empty without a report.
    pub(crate) fn releases(&self) -> impl Iterator<Item = (&str, Vec<u64>)> {
        let nodes = self.nodes.iter().map(|(name, node)| (name, node.report.as_ref()));
        let witnesses = self.record.witnesses.iter().map(|witness| &witness.name);
        let witnesses = witnesses.map(|name| (name, self.witness_reports.get(name)));

        nodes.chain(witnesses).map(|(name, report)| {
            (name.as_str(), report.map(|report| release::version(&report.release)).unwrap_or_default())
        })
    }

    /// Roles come from the record: a worker can label its own Node.
    pub(crate) fn has_store(&self, name: &str) -> bool {
        self.record.store_members().any(|one| one.name == name)
    }
}

fn gating_only<T: Serialize, S: Serializer>(
    checks: &BTreeMap<Check, T>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(checks.iter().filter(|(check, _)| Scope::Gating.includes(**check)))
}
