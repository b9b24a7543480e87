//! Pods and nodes in the form that decisions need: amounts as numbers, terms parsed once.

mod requests;
pub(crate) mod terms;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::pod::Amounts;
use client::{Key, Object};
use k8s_openapi::api::core::v1::{Node, Pod, Taint, Volume};

use terms::{Affinity, PodTerm};

/// What upstream assumes of a container that asks for nothing, so that such pods spread as well.
const ASSUMED_MILLICPU: i64 = 100;
const ASSUMED_MEMORY: i64 = 200 << 20;

pub(crate) static NONE: BTreeMap<String, String> = BTreeMap::new();

/// Amounts of everything a node offers: CPU in millicores, the rest in whole units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resources {
    pub(crate) cpu: i64,
    pub(crate) memory: i64,
    pub(crate) storage: i64,
    pub(crate) extended: BTreeMap<String, i64>,
}

impl Resources {
    fn from_amounts(amounts: &Amounts) -> Self {
        let mut resources = Self::default();
        for (name, amount) in amounts {
            match name.as_str() {
                "cpu" => resources.cpu = amount.milli(),
                "memory" => resources.memory = amount.value(),
                "ephemeral-storage" => resources.storage = amount.value(),
                "pods" => {}
                _ => drop(resources.extended.insert(name.clone(), amount.value())),
            }
        }
        resources
    }

    pub(crate) fn change(&mut self, by: &Self, sign: i64) {
        self.cpu += sign * by.cpu;
        self.memory += sign * by.memory;
        self.storage += sign * by.storage;
        for (name, amount) in &by.extended {
            *self.extended.entry(name.clone()).or_default() += sign * amount;
        }
    }
}

/// A port of the node that a pod takes for itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostPort {
    pub(crate) ip: String,
    pub(crate) protocol: String,
    pub(crate) port: i32,
}

impl HostPort {
    pub(crate) fn conflicts(&self, other: &Self) -> bool {
        let any = |ip: &str| ip.is_empty() || ip == "0.0.0.0" || ip == "::";
        self.port == other.port
            && self.protocol == other.protocol
            && (any(&self.ip) || any(&other.ip) || self.ip == other.ip)
    }
}

/// A pod with all that plugins look at.
#[derive(Clone, Debug)]
pub(crate) struct PodInfo {
    pub(crate) pod: Arc<Pod>,
    pub(crate) key: Key,
    pub(crate) priority: i32,
    pub(crate) requests: Resources,
    /// For scoring: requests, or what is assumed of those that ask for nothing.
    pub(crate) weight: (i64, i64),
    pub(crate) ports: Vec<HostPort>,
    /// Its PersistentVolumeClaims, once each; ephemeral ones by the name they get.
    pub(crate) claims: Vec<Key>,
    pub(crate) affinity: Affinity,
    pub(crate) anti_affinity: Affinity,
    /// Room is only kept for it: it can keep other pods away, but satisfies none of their rules.
    pub(crate) is_nominated: bool,
}

impl PodInfo {
    pub(crate) fn new(pod: Arc<Pod>) -> Self {
        let spec = pod.spec.clone().unwrap_or_default();
        let requests = Resources::from_amounts(&requests::effective(&pod));
        let containers = i64::try_from(spec.containers.len()).unwrap_or(1);
        let weight = (
            if requests.cpu == 0 { ASSUMED_MILLICPU * containers } else { requests.cpu },
            if requests.memory == 0 { ASSUMED_MEMORY * containers } else { requests.memory },
        );
        let host_network = spec.host_network == Some(true);
        let init = spec.init_containers.iter().flatten();
        let sidecars = init.filter(|container| container.restart_policy.as_deref() == Some("Always"));
        let ports =
            spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
        let ports = ports.filter_map(|port| {
            let number =
                port.host_port.or(host_network.then_some(port.container_port)).filter(|port| *port > 0)?;
            Some(HostPort {
                ip: port.host_ip.clone().unwrap_or_default(),
                protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
                port: number,
            })
        });
        let declared = spec.affinity.clone().unwrap_or_default();
        Self {
            key: pod.key(),
            priority: spec.priority.unwrap_or(0),
            weight,
            ports: ports.collect(),
            claims: claims(&pod),
            affinity: declared.pod_affinity.map_or_else(Affinity::default, |terms| {
                Affinity::new(
                    &pod,
                    terms.required_during_scheduling_ignored_during_execution,
                    terms.preferred_during_scheduling_ignored_during_execution,
                )
            }),
            anti_affinity: declared.pod_anti_affinity.map_or_else(Affinity::default, |terms| {
                Affinity::new(
                    &pod,
                    terms.required_during_scheduling_ignored_during_execution,
                    terms.preferred_during_scheduling_ignored_during_execution,
                )
            }),
            requests,
            is_nominated: false,
            pod,
        }
    }

    pub(crate) fn labels(&self) -> &BTreeMap<String, String> {
        self.pod.metadata.labels.as_ref().unwrap_or(&NONE)
    }

    pub(crate) fn volumes(&self) -> &[Volume] {
        volumes(&self.pod)
    }

    /// Whether the claim is made for one of the pod's ephemeral volumes.
    pub(crate) fn is_ephemeral(&self, claim: &Key) -> bool {
        let mut ephemeral = self.volumes().iter().filter(|volume| volume.ephemeral.is_some());
        ephemeral.any(|volume| claim_name(&self.pod, volume).is_some_and(|name| name == claim.name))
    }

    /// Whether the pod's node selector and required node affinity admit the node.
    pub(crate) fn admits(&self, node: &NodeInfo) -> bool {
        self.pod.spec.as_ref().is_none_or(|spec| api::node::admits(spec, node.name(), node.labels()))
    }

    /// Whether it matters to the pod which others are near.
    pub(crate) fn is_choosy(&self) -> bool {
        !self.affinity.is_empty() || !self.anti_affinity.is_empty()
    }

    /// The required anti-affinity terms: other pods must respect them too.
    pub(crate) fn repels(&self) -> &[PodTerm] {
        &self.anti_affinity.required
    }
}

fn volumes(pod: &Pod) -> &[Volume] {
    pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default()
}

fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    let named = volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone());
    named.or_else(|| volume.ephemeral.as_ref().map(|_| format!("{}-{}", pod.name(), volume.name)))
}

fn claims(pod: &Pod) -> Vec<Key> {
    let names = volumes(pod).iter().filter_map(|volume| claim_name(pod, volume));
    let mut claims: Vec<_> = names.map(|name| Key::new(pod.namespace(), name)).collect();
    claims.sort();
    claims.dedup();
    claims
}

/// A node with the pods on it, assumed ones included.
#[derive(Clone, Debug)]
pub(crate) struct NodeInfo {
    pub(crate) node: Arc<Node>,
    pub(crate) allocatable: Resources,
    pub(crate) allowed_pods: usize,
    pub(crate) requested: Resources,
    pub(crate) weight: (i64, i64),
    pub(crate) pods: Vec<Arc<PodInfo>>,
    /// Those of them that care which pods are near.
    pub(crate) choosy: Vec<Arc<PodInfo>>,
    /// How many of them use each PersistentVolumeClaim.
    pub(crate) claims: BTreeMap<Key, usize>,
}

impl NodeInfo {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        let mut info = Self {
            node: node.clone(),
            allocatable: Resources::default(),
            allowed_pods: 0,
            requested: Resources::default(),
            weight: (0, 0),
            pods: Vec::new(),
            choosy: Vec::new(),
            claims: BTreeMap::new(),
        };
        info.set_node(node);
        info
    }

    pub(crate) fn set_node(&mut self, node: Arc<Node>) {
        let amounts = api::pod::parsed(node.status.as_ref().and_then(|status| status.allocatable.as_ref()));
        self.allocatable = Resources::from_amounts(&amounts);
        self.allowed_pods = amounts.get("pods").map_or(0, |pods| usize::try_from(pods.value()).unwrap_or(0));
        self.node = node;
    }

    pub(crate) fn name(&self) -> &str {
        self.node.name()
    }

    pub(crate) fn labels(&self) -> &BTreeMap<String, String> {
        self.node.metadata.labels.as_ref().unwrap_or(&NONE)
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.labels().get(key).map(String::as_str)
    }

    pub(crate) fn taints(&self) -> &[Taint] {
        self.node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
    }

    pub(crate) fn add(&mut self, pod: Arc<PodInfo>) {
        self.requested.change(&pod.requests, 1);
        self.weight = (self.weight.0 + pod.weight.0, self.weight.1 + pod.weight.1);
        if pod.is_choosy() {
            self.choosy.push(pod.clone());
        }
        for claim in &pod.claims {
            *self.claims.entry(claim.clone()).or_default() += 1;
        }
        self.pods.push(pod);
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        if let Some(place) = self.pods.iter().position(|pod| pod.key == *key) {
            let pod = self.pods.swap_remove(place);
            self.choosy.retain(|other| !Arc::ptr_eq(other, &pod));
            for claim in &pod.claims {
                match self.claims.get_mut(claim) {
                    Some(users) if *users > 1 => *users -= 1,
                    _ => drop(self.claims.remove(claim)),
                }
            }
            self.requested.change(&pod.requests, -1);
            self.weight = (self.weight.0 - pod.weight.0, self.weight.1 - pod.weight.1);
        }
    }
}
