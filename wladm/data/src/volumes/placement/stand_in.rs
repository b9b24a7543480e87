//! The spec of a stand-in pod, and what its status says about a node.
//!
//! A stand-in has a workload's constraints, requests and images, and nothing else of it. Its containers need a
//! ConfigMap that does not exist, so a kubelet pulls their images and never creates them.

use api::pod::{Side, total};
use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};
use wladm_host::node::runtime::PAUSE_IMAGE;
use wladm_host::terminal::excerpt;

use super::peers::{Peers, Strength};
use crate::volumes::workload::{Activity, Workload, items, text};

pub(super) const NAME: &str = "windlass-stand-in";
pub(super) const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const AFFINITIES: [&str; 3] = ["nodeAffinity", "podAffinity", "podAntiAffinity"];
const IMAGE_ERRORS: [&str; 7] = [
    "ErrImageNeverPull",
    "ErrImagePull",
    "ImageInspectError",
    "ImagePullBackOff",
    "InvalidImageName",
    "RegistryUnavailable",
    "SignatureValidationFailed",
];

pub(super) struct StandIn<'a> {
    pub workload: &'a Workload,
    spec: Value,
}

/// What became of a stand-in.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Fits {
        node: String,
    },
    Unschedulable {
        why: String,
    },
    /// The kubelet did not admit it.
    Rejected {
        node: String,
        why: String,
    },
    LacksImage {
        node: String,
        why: String,
    },
}

impl<'a> StandIn<'a> {
    /// The stand-ins of a group in the order to try them. The first chooses the node, so it has the preferences of all.
    pub(super) fn all(workloads: &'a [Workload], peers: &Peers<'_>) -> Vec<Self> {
        let mut sorted =
            Vec::from_iter(workloads.iter().map(|workload| Self { workload, spec: spec(workload, peers) }));
        sorted.sort_by_key(|stand_in| std::cmp::Reverse(stand_in.workload.activity));
        let mut all: Vec<Self> = Vec::new();
        for next in sorted {
            if next.workload.activity == Activity::Running || all.iter().all(|known| known.spec != next.spec)
            {
                all.push(next);
            }
        }
        all.sort_by_key(|stand_in| stand_in.workload.activity);

        let Some((first, others)) = all.split_first_mut() else { return all };
        let affinity = &mut first.spec["affinity"];
        for kind in AFFINITIES {
            for term in others.iter().flat_map(|other| items(&other.spec["affinity"][kind][PREFERRED])) {
                insert(&mut affinity[kind][PREFERRED], term.clone());
            }
        }

        // This replaces the scheduler's default spread of replicas, and must not outweigh a stated preference.
        if AFFINITIES.iter().all(|kind| affinity[kind][PREFERRED].is_null()) {
            for node in peers.sibling_nodes() {
                let term = json!({"weight": 1, "preference": {"matchFields": [other_than(node)]}});
                insert(&mut affinity["nodeAffinity"][PREFERRED], term);
            }
        }
        all
    }

    /// The spec of a pod that may go to any node but the `excluded` ones.
    pub(super) fn spec(&self, excluded: &[&str]) -> Value {
        let mut spec = self.spec.clone();
        // An empty term would match no node.
        if excluded.is_empty() {
            return spec;
        }

        let terms = &mut spec["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"];
        if terms.is_null() {
            *terms = json!([{}]);
        }

        for term in terms.as_array_mut().into_iter().flatten() {
            let own = items(&term["matchFields"]).cloned();
            term["matchFields"] = own.chain(excluded.iter().map(|node| other_than(node))).collect();
        }
        spec
    }
}

impl Verdict {
    /// `None` while the scheduler or the kubelet is at work.
    pub(super) fn of(pod: &Value) -> Option<Self> {
        let status = &pod["status"];
        let node = text(&pod["spec"]["nodeName"]).to_owned();
        if node.is_empty() {
            let failure =
                items(&status["conditions"]).find(|condition| condition["reason"] == "Unschedulable")?;
            let why = text(&failure["message"]).split(" preemption:").next()?;
            return Some(Self::Unschedulable { why: excerpt(why) });
        }
        if status["phase"] == "Failed" {
            return Some(Self::Rejected { node, why: excerpt(text(&status["message"])) });
        }

        let mut has_images = true;
        let own = items(&pod["spec"]["containers"])
            .filter(|container| text(&container["name"]).starts_with("image-"));
        for container in own {
            let found = items(&status["containerStatuses"]).find(|found| found["name"] == container["name"]);
            let waiting = found.map_or(&Value::Null, |found| &found["state"]["waiting"]);
            if IMAGE_ERRORS.contains(&text(&waiting["reason"])) {
                let why = format!("{}: {}", text(&container["image"]), text(&waiting["message"]));
                return Some(Self::LacksImage { node, why: excerpt(&why) });
            }
            has_images &= waiting["reason"] == "CreateContainerConfigError";
        }
        has_images.then_some(Self::Fits { node })
    }
}

fn spec(workload: &Workload, peers: &Peers<'_>) -> Value {
    let original = workload.spec();
    let mut affinity = json!({"nodeAffinity": original.affinity.as_ref().map(|all| &all.node_affinity)});
    for (kind, terms) in
        [("podAffinity", peers.affinity(workload)), ("podAntiAffinity", peers.anti_affinity(workload))]
    {
        for (strength, term) in terms {
            match strength {
                Strength::Required => insert(&mut affinity[kind][REQUIRED], json!(term)),
                Strength::Preferred(weight) => {
                    insert(
                        &mut affinity[kind][PREFERRED],
                        json!({"weight": weight, "podAffinityTerm": term}),
                    );
                }
            }
        }
    }

    for domain in peers.avoided(workload) {
        if let Strength::Preferred(weight) = domain.strength {
            let outside = json!({"key": domain.key, "operator": "NotIn", "values": [domain.value]});
            let term = json!({"weight": weight, "preference": {"matchExpressions": [outside]}});
            insert(&mut affinity["nodeAffinity"][PREFERRED], term);
        }
    }

    json!({
        "affinity": affinity,
        "containers": containers(original),
        "hostNetwork": original.host_network,
        "imagePullSecrets": original.image_pull_secrets,
        "nodeSelector": original.node_selector,
        "runtimeClassName": original.runtime_class_name,
        "schedulerName": original.scheduler_name,
        "tolerations": original.tolerations,

        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "priorityClassName": NAME,
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65535, "seccompProfile": {"type": "RuntimeDefault"}},
        "terminationGracePeriodSeconds": 1,
    })
}

/// One container for each image. The first has the requests and host ports of the whole pod.
fn containers(original: &PodSpec) -> Vec<Value> {
    let init = original.init_containers.iter().flatten();
    let mounted = original.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref());
    let images = original
        .containers
        .iter()
        .chain(init)
        .map(|container| (&container.image, &container.image_pull_policy));
    let images = std::collections::BTreeSet::from_iter(
        images.chain(mounted.map(|image| (&image.reference, &image.pull_policy))),
    );

    let numbered = images.into_iter().enumerate();
    let mut all = Vec::from_iter(numbered.map(|(index, (image, policy))| {
        container(&format!("image-{index}"), image.as_deref(), policy.as_deref())
    }));
    if all.is_empty() {
        all.push(container("unused", Some(PAUSE_IMAGE), Some("Never")));
    }

    // Admission adds the overhead again.
    let bare = PodSpec { overhead: None, ..original.clone() };
    copy_demands(&bare, &mut all[0]);
    all
}

/// Gives a container the requests and host ports of a whole pod.
pub(super) fn copy_demands(original: &PodSpec, container: &mut Value) {
    // In a template, a limit stands for a missing request.
    let mut requests = total(original, Side::Limits);
    requests.extend(total(original, Side::Requests));
    for (name, amount) in requests {
        container["resources"]["requests"][&name] = amount.to_string().into();
        if !matches!(&*name, "cpu" | "memory" | "ephemeral-storage") {
            container["resources"]["limits"][&name] = amount.to_string().into();
        }
    }

    let init = original.init_containers.iter().flatten();
    let sidecars = init.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let ports =
        original.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
    for port in ports.filter(|port| port.host_port > Some(0) || original.host_network == Some(true)) {
        let mut port = port.clone();
        port.name = None;
        insert(&mut container["ports"], json!(port));
    }
}

pub(super) fn container(name: &str, image: Option<&str>, policy: Option<&str>) -> Value {
    json!({
        "name": name, "image": image, "imagePullPolicy": policy,
        "envFrom": [{"configMapRef": {"name": "windlass-stand-in-never-starts"}}],
        // No image can make this an executable, should someone create the ConfigMap.
        "command": ["/proc/never-starts"],
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    })
}

fn other_than(node: &str) -> Value {
    json!({"key": "metadata.name", "operator": "NotIn", "values": [node]})
}

/// Adds an item to a list that may be null, unless it is there.
fn insert(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(list) if list.contains(&item) => {}
        Some(list) => list.push(item),
        None => *list = json!([item]),
    }
}
