//! Which unschedulable pods a change of a claim, volume, class, Service or namespace requeues.

use super::*;
use crate::framework::rank;
use crate::tests::{node, pod_with, snapshot_with};

/// A scheduler with one node, which has rejected each of the pods.
fn rejecting(pods: &[(&str, Value)], objects: &[Value]) -> Shared {
    let cluster = snapshot_with([], objects);
    let mut state = State::new(&Settings::default(), cluster.volumes, cluster.devices);
    state.node_changed(crate::node::NodeProperties::new(node("n", json!({})).object().clone()));

    for (name, spec) in pods {
        state.pod_changed(pod_with(name, json!({}), spec.clone()).into());
        let pod = state.queue.take(Instant::now()).unwrap();
        let diagnosis = rank(state.frameworks.of(&pod), &pod, state.cluster.view()).err().unwrap();
        state.register_hints(&pod, &diagnosis);
        state.queue.add_unschedulable(&pod, Instant::now());
    }
    assert_eq!(state.queue.counts(), [0, 0, pods.len()]);
    Shared::new(state)
}

fn requeued(shared: &Shared) -> Vec<String> {
    let after_backoff = Instant::now() + Duration::from_secs(60);
    let pods = std::iter::from_fn(|| shared.lock().queue.take(after_backoff).ok());
    pods.map(|pod| pod.key.name.clone()).collect()
}

fn added<K: Object>(object: Value) -> Change<K> {
    Change { old: None, new: Some(Arc::new(serde_json::from_value(object).unwrap())) }
}

fn named(name: &str, spec: Value) -> Value {
    json!({"metadata": {"namespace": "default", "name": name}, "spec": spec})
}

#[test]
fn a_storage_object_requeues_only_the_pods_that_it_can_serve() {
    let pods =
        ["a", "b"].map(|name| (name, json!({"volumes": [{"persistentVolumeClaim": {"claimName": name}}]})));
    let claims = ["a", "b"].map(|name| {
        let mut claim = named(name, json!({"storageClassName": name}));
        claim["kind"] = "PersistentVolumeClaim".into();
        claim
    });

    for (name, expected) in [("a", &["a"][..]), ("other", &[])] {
        let class = json!({"metadata": {"name": name}, "provisioner": "p"});
        let capacity = json!({"metadata": {"name": "c"}, "storageClassName": name});
        let free = named("v", json!({"storageClassName": name, "capacity": {"storage": "1"}}));
        let bound =
            named("v", json!({"storageClassName": "b", "claimRef": {"namespace": "default", "name": name}}));
        let changes: [&dyn Fn(&Shared); 5] = [
            &|shared| watch_volumes::claim_changed(shared, &added(named(name, json!({})))),
            &|shared| watch_volumes::volume_changed(shared, &added(free.clone())),
            &|shared| watch_volumes::volume_changed(shared, &added(bound.clone())),
            &|shared| watch_volumes::class_changed(shared, &added(class.clone())),
            &|shared| watch_volumes::capacity_changed(shared, &added(capacity.clone())),
        ];

        for (number, change) in changes.iter().enumerate() {
            let shared = rejecting(&pods, &claims);
            change(&shared);
            assert_eq!(requeued(&shared), expected, "{name}, change {number}");
        }
    }
}

#[test]
fn a_new_resource_claim_requeues_only_its_pods() {
    let pods = ["a", "b"]
        .map(|name| (name, json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": name}]})));
    let shared = rejecting(&pods, &[]);

    shared.claim_changed(&added(named("a", json!({}))));
    assert_eq!(requeued(&shared), ["a"]);
}

#[test]
fn a_service_or_an_empty_namespace_requeues_no_pod_that_ignores_it() {
    let spread = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"});
    let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "db"}}});
    let affinity = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let pods =
        [("spread", json!({"topologySpreadConstraints": [spread]})), ("near", json!({"affinity": affinity}))];
    let shared = rejecting(&pods, &[]);
    let labels = || Some([("team".to_owned(), "red".to_owned())].into());

    shared.lock().service_changed(&client::Key::new("default", "web"), labels());
    shared.lock().namespace_changed("empty", labels());
    assert_eq!(requeued(&shared), [""; 0]);

    shared.lock().namespace_changed("default", labels());
    assert_eq!(requeued(&shared), ["near"]);
}
