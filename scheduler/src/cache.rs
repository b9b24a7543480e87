//! The cluster as the scheduler sees it: what the API server told, and what we have decided since.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use client::{Cache, Index, Key, Object};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};

use crate::devices::{Devices, Effort};
use crate::node::{NodeInfo, PodInfo};

/// The volumes side of the cluster.
#[derive(Debug)]
pub(crate) struct Volumes {
    pub(crate) claims: Cache<PersistentVolumeClaim>,
    pub(crate) volumes: Cache<PersistentVolume>,
    /// By the name of the claim that they are set aside for; free ones by the empty name.
    by_claim: Index<PersistentVolume>,
    pub(crate) classes: Cache<StorageClass>,
    pub(crate) drivers: Cache<CSIDriver>,
    pub(crate) csi_nodes: Cache<CSINode>,
    /// By node.
    pub(crate) attachments: Index<VolumeAttachment>,
    /// By storage class.
    pub(crate) capacities: Index<CSIStorageCapacity>,
}

impl Volumes {
    pub(crate) fn new(
        claims: Cache<PersistentVolumeClaim>,
        volumes: Cache<PersistentVolume>,
        classes: Cache<StorageClass>,
        drivers: Cache<CSIDriver>,
        csi_nodes: Cache<CSINode>,
        attachments: &Cache<VolumeAttachment>,
        capacities: &Cache<CSIStorageCapacity>,
    ) -> Self {
        let by_claim = volumes.index(|volume| {
            let claim = volume.spec.as_ref()?.claim_ref.as_ref();
            Some(claim.and_then(|claim| claim.name.as_deref()).unwrap_or_default())
        });
        let attachments = attachments.index(|attachment| Some(attachment.spec.node_name.as_str()));
        let capacities = capacities.index(|capacity| Some(capacity.storage_class_name.as_str()));
        Self { claims, volumes, by_claim, classes, drivers, csi_nodes, attachments, capacities }
    }

    /// A claim that a pod needs; the error is for the pod's event.
    pub(crate) fn claim(&self, pod: &PodInfo, key: &Key) -> Result<Arc<PersistentVolumeClaim>, String> {
        let name = &key.name;
        self.claims.get(key).ok_or_else(|| {
            if pod.is_ephemeral(key) {
                return format!(
                    "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                );
            }
            format!("persistentvolumeclaim {name:?} not found")
        })
    }

    /// The volumes that are free, or set aside for a claim of this name.
    pub(crate) fn open_to(&self, claim: &PersistentVolumeClaim) -> Vec<Arc<PersistentVolume>> {
        // In this order, one that is set aside between the two reads is not missed.
        [self.by_claim.get(""), self.by_claim.get(claim.name())].concat()
    }
}

/// A state of the cluster that no longer changes.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) nodes: Arc<Vec<Arc<NodeInfo>>>,
    /// Labels of each namespace.
    pub(crate) namespaces: Arc<BTreeMap<String, BTreeMap<String, String>>>,
    pub(crate) volumes: Arc<Volumes>,
    pub(crate) devices: Arc<Devices>,
    /// Shared with the changed copies that preemption tries.
    pub(crate) effort: Arc<Effort>,
    /// Volumes chosen for each assumed pod.
    pub(crate) reservations: Arc<BTreeMap<Key, Vec<Reservation>>>,
}

impl Snapshot {
    /// The same with one node changed.
    pub(crate) fn with(&self, index: usize, node: NodeInfo) -> Self {
        let mut nodes = (*self.nodes).clone();
        nodes[index] = Arc::new(node);
        Self { nodes: Arc::new(nodes), ..self.clone() }
    }
}

#[derive(Debug)]
struct Placed {
    node: String,
    info: Arc<PodInfo>,
}

/// Nodes and the pods on them. A pod we have placed counts at once; the API server's word replaces ours.
#[derive(Debug)]
pub(crate) struct ClusterState {
    nodes: Arc<Vec<Arc<NodeInfo>>>,
    places: HashMap<String, usize>,
    pods: HashMap<Key, Placed>,
    /// Pods for which room is being made on a node.
    nominated: HashMap<Key, Placed>,
    namespaces: Arc<BTreeMap<String, BTreeMap<String, String>>>,
    volumes: Arc<Volumes>,
    devices: Arc<Devices>,
    reservations: Arc<BTreeMap<Key, Vec<Reservation>>>,
}

impl ClusterState {
    pub(crate) fn new(volumes: Arc<Volumes>, devices: Arc<Devices>) -> Self {
        Self {
            nodes: Arc::default(),
            places: HashMap::new(),
            pods: HashMap::new(),
            nominated: HashMap::new(),
            namespaces: Arc::default(),
            volumes,
            devices,
            reservations: Arc::default(),
        }
    }

    fn change(&mut self, node: &str, change: impl FnOnce(&mut NodeInfo)) {
        if let Some(place) = self.places.get(node) {
            change(Arc::make_mut(&mut Arc::make_mut(&mut self.nodes)[*place]));
        }
    }

    /// Learns of a node, or that it is gone.
    pub(crate) fn set_node(&mut self, name: &str, node: Option<Arc<Node>>) {
        match (self.places.get(name).copied(), node) {
            (Some(_), Some(node)) => self.change(name, |info| info.set_node(node)),
            (None, Some(node)) => {
                let mut info = NodeInfo::new(node);
                for placed in self.pods.values().filter(|placed| placed.node == name) {
                    info.add(placed.info.clone());
                }
                let nodes = Arc::make_mut(&mut self.nodes);
                self.places.insert(name.to_owned(), nodes.len());
                nodes.push(Arc::new(info));
            }
            (Some(place), None) => {
                let nodes = Arc::make_mut(&mut self.nodes);
                nodes.swap_remove(place);
                self.places.remove(name);
                if let Some(moved) = nodes.get(place) {
                    self.places.insert(moved.name().to_owned(), place);
                }
            }
            (None, None) => {}
        }
    }

    /// Learns the labels of a namespace, or that it is gone.
    pub(crate) fn set_namespace(&mut self, name: &str, labels: Option<BTreeMap<String, String>>) {
        let namespaces = Arc::make_mut(&mut self.namespaces);
        match labels {
            Some(labels) => drop(namespaces.insert(name.to_owned(), labels)),
            None => drop(namespaces.remove(name)),
        }
    }

    /// Counts a pod where it is: because the API server says so, or because we have just decided it.
    pub(crate) fn place(&mut self, node: &str, info: Arc<PodInfo>) {
        self.remove(&info.key);
        self.change(node, |known| known.add(info.clone()));
        self.pods.insert(info.key.clone(), Placed { node: node.to_owned(), info });
    }

    /// Counts a pod that is not bound yet, and keeps its volumes from other pods. Returns whether that
    /// frees room that was kept for it on another node.
    pub(crate) fn assume(&mut self, node: &str, info: &Arc<PodInfo>, volumes: &[Reservation]) -> bool {
        let frees_room = self.nominated.get(&info.key).is_some_and(|kept| kept.node != node);
        self.place(node, info.clone());
        if !volumes.is_empty() {
            Arc::make_mut(&mut self.reservations).insert(info.key.clone(), volumes.to_vec());
        }
        frees_room
    }

    /// Whether the pod still counts by this very decision of ours.
    pub(crate) fn is_assumed(&self, info: &Arc<PodInfo>) -> bool {
        self.pods.get(&info.key).is_some_and(|placed| Arc::ptr_eq(&placed.info, info))
    }

    /// An assumed pod turned out to be bound elsewhere.
    pub(crate) fn move_assumed(&mut self, info: &Arc<PodInfo>, node: &str) {
        if self.is_assumed(info) {
            self.place(node, info.clone());
        }
    }

    /// Forgets a pod that ended. Answers whether that frees any room.
    pub(crate) fn remove(&mut self, key: &Key) -> bool {
        if self.reservations.contains_key(key) {
            Arc::make_mut(&mut self.reservations).remove(key);
        }
        let was_nominated = self.nominated.remove(key).is_some();
        let Some(placed) = self.pods.remove(key) else { return was_nominated };
        self.change(&placed.node, |info| info.remove(key));
        true
    }

    /// Takes back a decision of ours that came to nothing, unless the API server has told since where
    /// the pod is.
    pub(crate) fn take_back(&mut self, info: &Arc<PodInfo>) -> bool {
        self.is_assumed(info) && self.remove(&info.key)
    }

    /// The pod as it was when placed, and where.
    pub(crate) fn placed(&self, key: &Key) -> Option<(&str, &PodInfo)> {
        self.pods.get(key).map(|placed| (placed.node.as_str(), &*placed.info))
    }

    pub(crate) fn node(&self, name: &str) -> Option<Arc<NodeInfo>> {
        Some(self.nodes[*self.places.get(name)?].clone())
    }

    /// Keeps room on this node alone for a waiting pod whose victims are on their way out.
    /// Returns whether that frees room on another.
    pub(crate) fn nominate(&mut self, node: Option<&str>, info: &PodInfo) -> bool {
        let before = self.nominated.remove(&info.key);
        if let Some(node) = node.filter(|_| !self.pods.contains_key(&info.key)) {
            let info = Arc::new(PodInfo { is_nominated: true, ..info.clone() });
            self.nominated.insert(info.key.clone(), Placed { node: node.to_owned(), info });
        }
        before.is_some_and(|before| Some(before.node.as_str()) != node)
    }

    /// The cluster as `pod` must see it: with the room kept for others at least as important.
    pub(crate) fn snapshot(&self, pod: &PodInfo) -> Snapshot {
        self.snapshot_keeping(|other| other.priority >= pod.priority && other.key != pod.key)
    }

    /// The cluster with the room kept for those nominated pods that count.
    pub(crate) fn snapshot_keeping(&self, counts: impl Fn(&PodInfo) -> bool) -> Snapshot {
        let mut nodes = self.nodes.clone();
        for placed in self.nominated.values() {
            if let Some(place) = self.places.get(&placed.node).filter(|_| counts(&placed.info)) {
                Arc::make_mut(&mut Arc::make_mut(&mut nodes)[*place]).add(placed.info.clone());
            }
        }
        Snapshot {
            nodes,
            namespaces: self.namespaces.clone(),
            volumes: self.volumes.clone(),
            devices: self.devices.clone(),
            effort: Arc::default(),
            reservations: self.reservations.clone(),
        }
    }
}

/// Whether a pod still uses its node.
pub(crate) fn is_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// The node the API server has for a pod.
pub(crate) fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}

/// The node on which room is being made for a waiting pod.
pub(crate) fn nominated_node(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.nominated_node_name.as_deref().filter(|name| !name.is_empty())
}

/// Whether the change of a node could make a pod fit that did not.
pub(crate) fn offers_more(old: &Node, new: &Node) -> bool {
    let mark = |node: &Node| {
        let spec = node.spec.clone().unwrap_or_default();
        (spec.taints.unwrap_or_default(), spec.unschedulable)
    };
    let offer = |node: &Node| node.status.as_ref().and_then(|status| status.allocatable.clone());
    mark(old) != mark(new)
        || offer(old) != offer(new)
        || old.metadata.labels != new.metadata.labels
        || old.uid() != new.uid()
}

/// How a claim that waited for its first consumer gets a volume.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    pub(crate) claim: Arc<PersistentVolumeClaim>,
    /// `None` if one is to be provisioned.
    pub(crate) volume: Option<Arc<PersistentVolume>>,
    pub(crate) node: String,
}
