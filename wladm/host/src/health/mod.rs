//! Health checks that try what workloads rely on: a write to the store, the pod network, a Service and cluster DNS.
//!
//! The agent runs them, because it holds the network namespaces that stand in for pods. `init`, `join` and `status` ask
//! it for a round through [`socket`].
//!
//! A new check belongs to [`Scope::All`] alone, so that it fails `wladm status` and stops no upgrade.

pub mod certificates;
pub mod conditions;
pub mod host;
pub mod host_report;
pub mod readiness;
pub mod round;
pub mod socket;
pub mod verify;

mod causes;
mod path_mtu;
mod peers;
mod stand_ins;

use std::collections::BTreeMap;
use std::fmt;

use defaults::message::REMEDY_SEPARATOR;
use serde::{Deserialize, Serialize};

/// The outcomes of one round. A check that the round left out has none.
pub type Report = BTreeMap<Check, Outcome>;

/// One thing that is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Check {
    Store,
    PodNetwork,
    Service,
    Dns,
    PathMtu,
    /// For other hosts. This one's `wladm status` observes the same itself.
    Host,
}

/// Which checks a command asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The checks that may fail a join, or stop or roll back a change. No check is ever added to them: what it finds
    /// may be older than the upgrade that brings it.
    Gating,
    /// Also the checks that fail only `wladm status`.
    All,
}

impl Scope {
    pub fn includes(self, check: Check) -> bool {
        self == Self::All || matches!(check, Check::Store | Check::PodNetwork | Check::Service | Check::Dns)
    }
}

/// How a check ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Says what was tried.
    Passed(String),
    /// The part is turned off or replaced; says which.
    Skipped(String),
    /// The check cannot run yet; says what it waits for.
    Pending(String),
    Failed(Failure),
}

/// Why a check failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// In CamelCase, for conditions and events.
    pub reason: String,
    pub cause: String,
    pub remedy: String,
    /// The nodes whose pods a probe missed, if nothing on this host explains that. Only the agent knows them.
    #[serde(skip)]
    pub unreachable_peers: Vec<String>,
}

impl Check {
    pub const ALL: [Self; 6] =
        [Self::Store, Self::PodNetwork, Self::Service, Self::Dns, Self::PathMtu, Self::Host];

    /// The name in `wladm status` and in the metric's label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::PodNetwork => "pod-network",
            Self::Service => "service",
            Self::Dns => "dns",
            Self::PathMtu => "path-mtu",
            Self::Host => "host",
        }
    }

    /// The type of the Node condition. As with node-problem-detector's, `True` means a problem.
    pub fn condition(self) -> &'static str {
        match self {
            Self::Store => "StoreProblem",
            Self::PodNetwork => "PodNetworkProblem",
            Self::Service => "ServiceProblem",
            Self::Dns => "ClusterDNSProblem",
            Self::PathMtu => "PathMTUProblem",
            Self::Host => "HostProblem",
        }
    }
}

impl Outcome {
    pub fn failure(&self) -> Option<&Failure> {
        if let Self::Failed(failure) = self { Some(failure) } else { None }
    }
}

impl Failure {
    pub fn new(reason: &str, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            reason: reason.to_owned(),
            cause: cause.into(),
            remedy: remedy.into(),
            unreachable_peers: Vec::new(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{REMEDY_SEPARATOR}{}", self.cause, self.remedy)
    }
}
