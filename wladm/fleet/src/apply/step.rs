//! A step of a plan, and what the user reads of it.

use std::fmt;

use wladm_host::cluster_file::{ClusterFile, HostSpec, Role};

use crate::model::Change;
use crate::model::observed::Observed;

#[derive(Debug)]
pub(super) struct Step<'a> {
    pub host: &'a HostSpec,
    pub change: Change,
    /// The control plane that acts for the cluster.
    pub leader: &'a HostSpec,
    /// Whether the host is a control plane or a witness when the step begins, or joins as one.
    pub has_store: bool,
}

impl Step<'_> {
    /// What becomes of the host's volumes or store data.
    pub(super) fn effect_on_data(&self, observed: &Observed, move_volumes: bool) -> Option<&'static str> {
        let node = observed.cluster.as_ref().and_then(|view| view.nodes.get(&self.host.name));
        let has_volumes = node.is_some_and(|node| node.has_volumes);
        let is_fenced = observed.member(&self.host.name).is_some_and(|member| member.fence.is_some());

        match self.change {
            Change::Remove if move_volumes => Some("Moves its volumes to other nodes first."),
            Change::Remove if has_volumes => Some("Leaves its VOLUMES behind; --move-volumes moves them."),
            Change::Forget if has_volumes => Some("Leaves its VOLUMES behind."),
            Change::Promote | Change::Demote if is_fenced => {
                Some("Keeps its fenced store's data in a subdirectory.")
            }
            Change::Reset if is_fenced => {
                Some("DELETES its fenced store's data, with writes that the cluster may lack.")
            }
            _ => None,
        }
    }

    /// What stops working during the step.
    pub(super) fn interruptions(&self, file: &ClusterFile, observed: &Observed) -> Vec<&'static str> {
        let Some(view) = &observed.cluster else { return Vec::new() };
        let is_node = !view.record.is_witness(&self.host.name);
        let holds_quorum = self.has_store && view.control_planes.len() < 3;
        let all = match self.change {
            Change::Upgrade => vec![(holds_quorum, "the API for some seconds; pods keep running")],
            Change::Configure(_) => vec![
                (holds_quorum, "the API for some seconds, if its flags change; pods keep running"),
                (
                    file.config.changes_backend(&view.record.config),
                    "pod traffic between nodes, until every node has changed",
                ),
            ],
            Change::MoveData => vec![
                (is_node, "all pods of this host, like a reboot; they are evicted if it takes five minutes"),
                (holds_quorum, "the API, until the data is in place"),
            ],
            Change::Promote | Change::Demote => vec![
                (
                    self.host.role != Role::Witness,
                    "this host's API connections for some seconds; its pods keep running",
                ),
                (file.config.has_wireguard(), "this host's WireGuard tunnels, until it has joined"),
                (
                    self.change == Change::Demote
                        && file.config.ingress.as_ref().is_none_or(|one| one.nodes.is_empty()),
                    "Ingress traffic to this host's address, for good",
                ),
            ],
            Change::MoveIngress => vec![(true, "connections to the ingress on its earlier nodes")],
            Change::Remove => {
                vec![(is_node, "the pods of this host, which start elsewhere unless a volume stays here")]
            }
            _ => Vec::new(),
        };
        all.into_iter().filter_map(|(applies, what)| applies.then_some(what)).collect()
    }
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
            Change::Start => "start its services",
            Change::Readmit => "readmit, with new certificates",
            Change::Upgrade => "upgrade",
            Change::Converge => "apply its settings",
            Change::Join | Change::Rejoin => match self.host.role {
                Role::ControlPlane => "install, and join as a control plane",
                Role::Witness => "install, and join as a witness",
                Role::Worker => "install, and join as a worker",
            },
            Change::StartOver => "RESET, to create the unused cluster anew with the changed settings",
            Change::MoveData => "change its data directory or snapshotter",
            Change::Promote if self.host.role == Role::Witness => "join again as a witness",
            Change::Promote => "turn into a control plane",
            Change::Demote => "turn into a worker, and delete its store member and keys",
            Change::Label => "set labels and taints",
            Change::Remove => "drain, and REMOVE from the cluster",
            Change::Reset => "RESET, which keeps only backups and the data of volumes",
        };
        write!(formatter, "{}: {text}", self.host.name)
    }
}
