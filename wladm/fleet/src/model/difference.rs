//! A difference between the observed and the desired state, and what repairs it.

use std::fmt;

use serde::Serialize;
use wladm_host::health::Failure;

pub(super) const APPLY: &str = "run `wladm apply`";

/// An entry of `differences` in `wladm status -o json`.
#[derive(Clone, Debug, Serialize)]
pub struct Difference {
    pub severity: Severity,
    /// `None` for the cluster as a whole.
    pub host: Option<String>,
    #[serde(flatten)]
    pub failure: Failure,
    #[serde(skip)]
    pub repair: Repair,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work.
    Fault,
    /// Everything works, but not as desired.
    Drift,
}

/// What `wladm apply` does about a difference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repair {
    Step(Change),
    /// Writes the user's kubeconfig, with this server.
    Kubeconfig(String),
    /// Waits a while for a part of the cluster that is down, and then fails.
    Wait,
    /// Goes on without the host, and fails at the end.
    Skip,
    /// Changes nothing at all: the hosts contradict the file or each other.
    Reject,
    /// Only warns. A new cluster may lack its CNI plugin, or the Secret of its backups.
    Manual,
}

/// What is done to a host. The variants are in the order in which they run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// Resets a host of a cluster whose first run has not succeeded. No other change is planned beside it.
    StartOver,
    Init,
    Start,
    /// Early, since a dead store member blocks joins and upgrades.
    Forget,
    Resume,
    /// Gives a worker that is locked out new credentials.
    Readmit,
    /// Before the configuration, which may have fields of the new release.
    Upgrade,
    /// Rolls a configuration, which differs in these fields, through all hosts.
    Configure(Vec<String>),
    /// Stops the pods, for another data directory or snapshotter.
    MoveData,
    Converge,
    Promote,
    Join,
    Label,
    /// Rolls out an `ingress` that names a host which had to join first.
    MoveIngress,
    Demote,
    /// Last, so that the pods have their new hosts.
    Remove,
    Reset,
    /// Joins after the reset, since a witness has no Node.
    Rejoin,
}

impl Difference {
    pub(super) fn fault(reason: &str, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Failure::new(reason, cause, remedy).into()
    }

    pub(super) fn drift(reason: &str, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Drift, ..Self::fault(reason, cause, remedy) }
    }

    pub(super) fn on(self, host: &str) -> Self {
        Self { host: Some(host.to_owned()), ..self }
    }

    pub(super) fn with(self, repair: Repair) -> Self {
        Self { repair, ..self }
    }
}

/// Puts each difference after those that can explain it, and otherwise keeps their order.
pub fn sort_causes_first(differences: &mut [Difference]) {
    // From a host's disk and processes up to what workloads see. Any other reason ranks after the services.
    const LAYERS: [&[&str]; 7] = [
        &[
            "DataDiskMissing",
            "AddressChanged",
            "ClockSkew",
            "StoreDiskSlow",
            "StoreDiskFailing",
            "StoreDiskNearlyFull",
            "ReadonlyFilesystem",
        ],
        &["DiskPressure", "MemoryPressure", "PIDPressure"],
        &["ServiceDown", "HostProblem"],
        &[],
        &["APIServerNotReady", "ServiceNotReady", "NodeNotReady", "NoNode"],
        &[
            "SandboxesFail",
            "WriteFailed",
            "PodsUnreachable",
            "ServiceUnreachable",
            "DNSUnreachable",
            "KubeletUnreachable",
        ],
        &[
            "AddressNotHeld",
            "AddressOutsideSubnet",
            "IngressDown",
            "PodsNotAdmitted",
            "VolumeHostDown",
            "AddonFailed",
            "BackupFailed",
            "NotTested",
        ],
    ];

    differences.sort_by_key(|difference| {
        let position = LAYERS.iter().position(|layer| layer.contains(&difference.failure.reason.as_str()));
        position.or_else(|| LAYERS.iter().position(|layer| layer.is_empty()))
    });
}

/// A list to append to a message.
pub fn bullets(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    items.into_iter().map(|one| format!("\n- {one}")).collect()
}

impl From<Failure> for Difference {
    fn from(failure: Failure) -> Self {
        Self { severity: Severity::Fault, host: None, failure, repair: Repair::Manual }
    }
}

/// One line that is safe for a terminal, whichever host wrote the text.
impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self
            .host
            .as_ref()
            .filter(|name| !self.failure.cause.split([' ', ':']).any(|word| word == name.as_str()));
        let prefix = host.map(|name| format!("on {name}: ")).unwrap_or_default();
        formatter.write_str(&process::terminal::escape_line(&format!("{prefix}{}", self.failure)))
    }
}
