//! Which node addresses Services get, and whose status is left alone.

use serde_json::{Value, json};

use super::*;
use crate::tests::fixtures::{parse, with};

const BOTH: &str = "10.0.0.1 10.0.0.2";

fn node(number: usize) -> Value {
    let addresses = [format!("10.0.0.{number}"), format!("fd00::{number}")]
        .map(|ip| json!({"type": "InternalIP", "address": ip}));
    json!({
        "kind": "Node", "metadata": {"name": format!("n{number}")},
        "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

/// A Service that was created in that second.
fn service(second: i64, ports: impl IntoIterator<Item = usize>) -> Value {
    let (created, ports) =
        (Timestamp::from_second(second).unwrap(), ports.into_iter().map(|port| json!({"port": port})));
    json!({
        "kind": "Service", "metadata": {"namespace": "ns", "name": format!("s{second}"), "creationTimestamp": created},
        "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": Vec::from_iter(ports)},
    })
}

/// An endpoint on the first node, for every Service of the namespace.
fn slice(namespace: &str) -> Value {
    json!({
        "kind": "EndpointSlice", "metadata": {"namespace": namespace}, "addressType": "IPv4",
        "ports": [{"port": 80}], "endpoints": [{"addresses": ["10.0.0.1"], "nodeName": "n1"}],
    })
}

fn labelled(object: Value, name: &str, value: &str) -> Value {
    with(&object, "metadata.labels", json!({name: value}))
}

/// The assignment of the Service that comes first.
fn assignment(objects: &[Value]) -> Option<Assignment> {
    let of = |kind: &'static str| objects.iter().filter(move |object| object["kind"] == kind);
    let services = Vec::from_iter(of("Service").map(|one| Arc::new(parse::<Service>(one))));
    let mut assignments = plan::plan(&Observed {
        services: &services,
        nodes: &Vec::from_iter(of("Node").map(|one| Arc::new(parse(one)))),
        pods: &Vec::from_iter(of("Pod").map(|one| Arc::new(parse(one)))),
        slices: &|key| {
            let own = of("EndpointSlice").filter(|one| one["metadata"]["namespace"] == *key.namespace);
            own.map(|one| Arc::new(parse(one))).collect()
        },
        reserved_ports: &[6443..=6444, 10250..=10250],
    });
    assignments.remove(&services[0].key())
}

/// The addresses and event reasons of the Service that comes first.
fn outcome(objects: &[Value]) -> String {
    let Some(Assignment { addresses, problems, .. }) = assignment(objects) else {
        return "foreign".to_owned();
    };
    let reasons = problems.iter().map(|(reason, _)| (*reason).to_owned());
    Vec::from_iter(addresses.iter().map(ToString::to_string).chain(reasons)).join(" ")
}

fn at(address: &str) -> Assignment {
    Assignment { addresses: vec![address.parse().unwrap()], ..Assignment::default() }
}

fn served_at(address: &str) -> Service {
    status::assigned(&parse(&service(5, [80])), &at(address), Timestamp::UNIX_EPOCH).unwrap()
}

#[test]
fn addresses_follow_readiness_labels_families_and_endpoints() {
    let web = || service(5, [80]);
    let pooled = |object| labelled(object, "windlass.node-restriction.kubernetes.io/load-balancer-pool", "a");
    let public = json!([{"type": "InternalIP", "address": "10.0.0.2"}, {"type": "ExternalIP", "address": "192.0.2.2"}]);
    for (service, second, expected) in [
        (web(), node(2), BOTH),
        (web(), with(&node(2), "status.conditions", json!([])), "10.0.0.1"),
        (web(), with(&node(2), "status.addresses", public), "10.0.0.1 192.0.2.2 10.0.0.2"),
        (web(), labelled(node(2), "node.kubernetes.io/exclude-from-external-load-balancers", ""), "10.0.0.1"),
        (
            web(),
            labelled(node(2), "windlass.node-restriction.kubernetes.io/load-balancer", "true"),
            "10.0.0.2",
        ),
        (pooled(web()), pooled(node(2)), "10.0.0.2"),
        (pooled(web()), node(2), "UnAvailableLoadBalancer"),
        (
            with(&web(), "spec.ipFamilies", json!(["IPv6", "IPv4"])),
            node(2),
            "fd00::1 fd00::2 10.0.0.1 10.0.0.2",
        ),
        (with(&web(), "spec.externalTrafficPolicy", json!("Local")), node(2), "10.0.0.1"),
        (with(&web(), "spec.loadBalancerIP", json!("10.0.0.2")), node(2), "10.0.0.2"),
        (with(&web(), "spec.loadBalancerIP", json!("10.0.0.9")), node(2), "SyncLoadBalancerFailed"),
        (
            with(
                &with(&web(), "spec.loadBalancerIP", json!("10.0.0.1")),
                "metadata.annotations",
                json!({"kube-vip.io/loadbalancerIPs": "10.0.0.2"}),
            ),
            node(2),
            "10.0.0.2",
        ),
        (with(&web(), "spec.loadBalancerClass", json!("example.com/lb")), node(2), "foreign"),
        (with(&web(), "metadata.namespace", json!(INGRESS)), node(2), "foreign"),
        (service(5, [80, 6444]), node(2), "PortConflict"),
    ] {
        let objects = [service, node(1), second, slice("ns")];
        assert_eq!(outcome(&objects), expected, "{objects:?}");
    }
    let [first, second] = [1, 2].map(|number| with(&node(number), "status.conditions", json!([])));
    assert_eq!(outcome(&[json!(served_at("10.0.0.2")), first, second]), "10.0.0.2");
}

#[test]
fn a_node_on_which_a_port_is_taken_is_left_out() {
    let (older, partly) = (service(1, [80]), "10.0.0.2 PortConflict");
    let pod = |namespace: &str| {
        let spec =
            json!({"nodeName": "n1", "containers": [{"ports": [{"containerPort": 1, "hostPort": 80}]}]});
        json!({"kind": "Pod", "metadata": {"namespace": namespace}, "spec": spec})
    };
    for (other, expected) in [
        (older.clone(), "PortConflict"),
        (with(&older, "spec.externalTrafficPolicy", json!("Local")), "PortConflict"),
        (service(9, [80]), BOTH),
        (service(1, [80, 6443]), BOTH),
        (with(&older, "spec.ports", json!([{"port": 80, "protocol": "UDP"}])), BOTH),
        (with(&older, "spec.ipFamilies", json!(["IPv6"])), BOTH),
        (with(&older, "spec.loadBalancerIP", json!("10.0.0.1")), partly),
        (with(&older, "spec", json!({"externalIPs": ["10.0.0.1"], "ports": [{"port": 80}]})), partly),
        (
            with(&service(9, [80]), "status", json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}})),
            partly,
        ),
        (slice(INGRESS), partly),
        (pod("other"), partly),
        (pod("ns"), BOTH),
    ] {
        assert_eq!(outcome(&[service(5, [79, 80]), other.clone(), node(1), node(2)]), expected, "{other}");
    }
}

#[test]
fn the_ingress_takes_no_port_from_a_service_even_while_that_is_down() {
    let after = |service: Value| {
        let assignment = assignment(&[service.clone(), node(1), node(2)]).unwrap();
        json!(status::assigned(&parse(&service), &assignment, Timestamp::UNIX_EPOCH))
    };
    let down = |service| after(with(&service, "spec.externalTrafficPolicy", json!("Local")));
    let pinned = |text: &str| after(with(&json!(served_at("10.0.0.1")), "spec.loadBalancerIP", json!(text)));
    for (earlier, expected) in [
        (json!(served_at("10.0.0.1")), BOTH),
        (down(json!(served_at("10.0.0.1"))), BOTH),
        (down(after(service(5, [81]))), "10.0.0.2 PortConflict"),
        (pinned("10.0.0.2"), "10.0.0.2 PortConflict"),
        (pinned("; keeps 80/TCP at 10.0.0.1; "), "10.0.0.2 PortConflict"),
    ] {
        let service = with(&service(5, [80]), "status", earlier["status"].clone());
        assert_eq!(outcome(&[service, slice(INGRESS), node(1), node(2)]), expected, "{earlier}");
    }
}

#[test]
fn editing_an_older_service_takes_no_port() {
    let served = |port, address: &str| {
        let object = parse(&service(1, [port]));
        json!(status::assigned(&object, &at(address), Timestamp::UNIX_EPOCH))
    };
    for (older, expected) in [
        (service(1, [80]), BOTH),
        (with(&service(1, []), "spec", json!({"externalIPs": ["10.0.0.1"], "ports": [{"port": 80}]})), BOTH),
        (with(&served(81, "10.0.0.1"), "spec.ports", json!([{"port": 81}, {"port": 80}])), BOTH),
        (served(80, "10.0.0.2"), "10.0.0.1 PortConflict"),
    ] {
        let mut objects = [json!(served_at("10.0.0.1")), older, node(1), node(2)];
        assert_eq!(outcome(&objects), expected, "{}", objects[1]);
        objects.swap(0, 1);
        assert!(!outcome(&objects).contains("10.0.0.1"), "{}", objects[0]);
    }
}

#[test]
fn the_status_lists_no_more_than_the_proxy_serves() {
    let count = |ports| {
        outcome(&Vec::from_iter((1..50).map(node).chain([service(1, 1..=ports)]))).matches("10.0.0.").count()
    };
    assert_eq!([1, 1000, 3000].map(count), [32, 4, 0]);
}

#[test]
fn only_its_own_addresses_are_replaced_or_released() {
    let own = served_at("10.0.0.9");
    assert_eq!(status::assigned(&own, &at("10.0.0.9"), Timestamp::MAX), None);
    assert_eq!(outcome(&[json!(own), node(1)]), "10.0.0.1");
    let released = status::released(&own).unwrap();
    assert!(addresses(&released).is_empty() && status::released(&released).is_none());
    for entry in [json!({"ip": "192.0.2.1"}), json!({"hostname": "lb.example.com"})] {
        let taken_over = with(&json!(own), "status.loadBalancer.ingress", json!([entry]));
        assert_eq!(outcome(&[taken_over.clone(), node(1)]), "foreign");
        assert_eq!(
            json!(status::released(&parse(&taken_over)))["status"]["loadBalancer"]["ingress"][0],
            entry
        );
    }
}

#[test]
fn planning_is_linear_in_the_services() {
    let objects =
        |size: usize| Vec::from_iter((0..size).map(|at| service(at as i64, [1 + at / 2])).chain([node(1)]));
    extremes::assert_linear("Services that compete for ports", 50, objects, |objects| outcome(objects));
}
