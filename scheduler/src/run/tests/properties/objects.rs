//! Random nodes and pods from so few values that their rules collide.

use k8s_openapi::api::core::v1::{Node, Pod};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

pub(super) const NODES: [&str; 6] = ["n0", "n1", "n2", "n3", "n4", "n5"];
pub(super) const NAMESPACES: [&str; 2] = ["one", "two"];
const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";

pub(super) fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices.choose(random).unwrap().clone()
}

/// Null, or once in so many times the value.
fn sometimes(random: &mut StdRng, times: u32, value: impl FnOnce(&mut StdRng) -> Value) -> Value {
    if random.random_ratio(1, times) { value(random) } else { Value::Null }
}

fn one_or_two(random: &mut StdRng, item: fn(&mut StdRng) -> Value) -> Value {
    (0..pick(random, &[1, 1, 2])).map(|_| item(random)).collect()
}

pub(super) fn node(random: &mut StdRng, name: &str) -> Node {
    let mut labels = json!({HOST: name, "disk": pick(random, &["ssd", "ssd", "hdd"])});
    if random.random_ratio(5, 6) {
        labels[ZONE] = pick(random, &["x", "y", "z"]).into();
    }
    let taints = sometimes(
        random,
        4,
        |random| json!([{"key": "t", "effect": pick(random, &["NoSchedule", "PreferNoSchedule"])}]),
    );
    let node = json!({
        "metadata": {"name": name, "labels": labels},
        "spec": {"taints": taints, "unschedulable": random.random_ratio(1, 12)},
        "status": {
            "allocatable": {"cpu": pick(random, &["3", "6"]), "memory": "8Gi", "pods": pick(random, &["3", "9"])},
            "images": sometimes(random, 2, |_| json!([{"names": ["image:1"], "sizeBytes": 900 << 20}])),
        },
    });
    serde_json::from_value(node).unwrap()
}

pub(super) fn labels(random: &mut StdRng) -> Value {
    json!({"app": pick(random, &["a", "b"]), "tier": pick(random, &["front", "back"])})
}

fn selector(random: &mut StdRng) -> Value {
    let (app, tier) = (pick(random, &["a", "b"]), pick(random, &["front", "back"]));
    let expression = |operator: &str, values: Value| json!({"matchExpressions": [{"key": "app", "operator": operator, "values": values}]});
    let choices = [
        json!({"matchLabels": {"app": app}}),
        json!({"matchLabels": {"tier": tier}}),
        json!({"matchLabels": {"app": app, "tier": tier}}),
        expression("In", json!(["a", "b"])),
        expression("NotIn", json!([app])),
    ];
    pick(random, &choices)
}

fn term(random: &mut StdRng) -> Value {
    json!({
        "topologyKey": pick(random, &[HOST, ZONE]),
        "labelSelector": selector(random),
        "namespaces": sometimes(random, 4, |_| json!(NAMESPACES)),
        "namespaceSelector": sometimes(random, 4, |_| json!({"matchLabels": {"team": "red"}})),
    })
}

fn affinity(random: &mut StdRng) -> Value {
    json!({
        "requiredDuringSchedulingIgnoredDuringExecution": sometimes(random, 4, |random| one_or_two(random, term)),
        "preferredDuringSchedulingIgnoredDuringExecution":
            sometimes(random, 5, |random| json!([{"weight": 7, "podAffinityTerm": term(random)}])),
    })
}

fn constraint(random: &mut StdRng) -> Value {
    json!({
        "topologyKey": pick(random, &[HOST, ZONE]),
        "labelSelector": selector(random),
        "maxSkew": pick(random, &[1, 1, 2]),
        "whenUnsatisfiable": pick(random, &["DoNotSchedule", "DoNotSchedule", "ScheduleAnyway"]),
        "minDomains": pick(random, &[1, 1, 3]),
        "matchLabelKeys": sometimes(random, 4, |_| json!(["tier"])),
        "nodeAffinityPolicy": pick(random, &["Honor", "Ignore"]),
        "nodeTaintsPolicy": pick(random, &["Honor", "Ignore"]),
    })
}

/// A pod without a name, of which there will be replicas.
pub(super) fn template(random: &mut StdRng, owner: usize) -> Pod {
    let pinned = sometimes(random, 10, |random| {
        let field = json!({"key": "metadata.name", "operator": "In", "values": [pick(random, &NODES)]});
        json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchFields": [field]}]}})
    });
    let container = json!({
        "image": "image:1",
        "resources": {"requests": {"cpu": pick(random, &["500m", "1", "2"])}},
        "ports": sometimes(random, 8, |_| json!([{"hostPort": 80}])),
    });
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "uid": owner.to_string(), "controller": true});
    let pod = json!({
        "metadata": {"namespace": pick(random, &NAMESPACES), "labels": labels(random), "ownerReferences": [owner]},
        "spec": {
            "priority": pick(random, &[0, 0, 1, 2]),
            "containers": [container],
            "nodeSelector": sometimes(random, 5, |_| json!({"disk": "ssd"})),
            "tolerations": sometimes(random, 3, |_| json!([{"key": "t", "operator": "Exists"}])),
            "affinity": {"nodeAffinity": pinned, "podAffinity": affinity(random), "podAntiAffinity": affinity(random)},
            "topologySpreadConstraints": sometimes(random, 2, |random| one_or_two(random, constraint)),
        },
    });
    serde_json::from_value(pod).unwrap()
}
