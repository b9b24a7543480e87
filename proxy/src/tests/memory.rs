//! The heap that Services take in the caches and the desired tables.

use serde_json::{Value, json};

use super::guards::{cluster, rules, update};

const SERVICES: u64 = 100;
/// The clusters that are held at once, so that the cost of decoding one hardly counts.
const CLUSTERS: u64 = 20;
/// With the allocator's overhead and the mapped binary, 10,000 Services must fit in 70 MiB.
const MAX_BYTES_PER_SERVICE: u64 = 4_500;

/// A Service of three endpoints and its slice, with what kubectl and the controllers add to them.
fn objects(number: u64) -> [Value; 2] {
    let (name, uid) = (format!("service-{number}"), "0".repeat(36));
    let metadata = json!({
        "namespace": "a", "name": name, "uid": uid, "labels": {"app": name, "kubernetes.io/service-name": name},
        "annotations": {"kubectl.kubernetes.io/last-applied-configuration": "x".repeat(400)},
    });
    let endpoints = [1, 2, 3].map(|node| {
        let pod = json!({"kind": "Pod", "namespace": "a", "name": name, "uid": uid});
        json!({"addresses": [format!("10.245.{node}.{number}")], "nodeName": "there", "targetRef": pod})
    });
    let ports = json!([{"port": 80}]);
    let spec = json!({"clusterIP": format!("10.97.0.{number}"), "ports": ports, "selector": {"app": name}});
    [
        json!({"kind": "Service", "metadata": metadata, "spec": spec}),
        json!({"kind": "EndpointSlice", "metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints}),
    ]
}

#[test]
fn a_service_of_three_endpoints_takes_a_few_kilobytes() {
    let [without, with] = [0, SERVICES].map(|count| {
        let objects: Vec<_> = (0..count).flat_map(objects).collect();
        let synced = |_| {
            let (cluster, mut rules) = (cluster(&objects), rules());
            assert_eq!(update(&mut rules, &cluster).0.matches("goto spread-3").count() as u64, count);
            (cluster, rules)
        };
        extremes::measure(|| (0..CLUSTERS).map(synced).collect::<Vec<_>>()).peak_bytes
    });
    let bytes = (with - without) / (SERVICES * CLUSTERS);
    assert!(bytes <= MAX_BYTES_PER_SERVICE, "{bytes} bytes");
}
