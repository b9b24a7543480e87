//! Objects of every kind that the proxy reads, and random changes to them. Few names and addresses make them conflict.

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::api::MemoryApi;

const ADDRESSES: [&str; 4] = ["10.0.0.200", "10.0.0.201", "10.0.0.202", "10.0.0.203"];

pub(super) fn node(name: &str, number: u8, zone: &str, ready: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"topology.kubernetes.io/zone": zone}},
        "spec": {"podCIDR": format!("10.244.{number}.0/24")},
        "status": {
            "addresses": [{"type": "InternalIP", "address": format!("10.0.0.{number}")}],
            "conditions": [{"type": "Ready", "status": ready}],
        },
    })
}

/// The Service `web-NUMBER` at 10.96.0.NUMBER.
pub(super) fn service(number: u8, port: u16, balancer: Option<&str>) -> Value {
    json!({
        "metadata": {"namespace": "default", "name": format!("web-{number}")},
        "spec": {
            "type": "LoadBalancer",
            "clusterIP": format!("10.96.0.{number}"),
            "ports": [{"protocol": "UDP", "port": port}],
        },
        "status": {"loadBalancer": {"ingress": Vec::from_iter(balancer.map(|ip| json!({"ip": ip})))}},
    })
}

pub(super) fn slice(service: &str, addresses: &[&str]) -> Value {
    let endpoints = addresses.iter().map(|address| {
        let (node, zone) =
            if address.starts_with("10.244.1.") { ("here", "east") } else { ("there", "west") };
        json!({"addresses": [address], "nodeName": node, "hints": {"forZones": [{"name": zone}]}})
    });
    json!({
        "metadata": {"namespace": "default", "name": service, "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": [{"protocol": "UDP", "port": 8080}],
        "endpoints": Vec::from_iter(endpoints),
    })
}

pub(super) fn pod(name: &str, address: &str, host_ports: &[u16]) -> Value {
    let ports =
        host_ports.iter().map(|port| json!({"protocol": "UDP", "containerPort": 8080, "hostPort": port}));
    json!({
        "metadata": {"namespace": "default", "name": name, "uid": name},
        "spec": {"nodeName": "here", "containers": [{"name": "main", "ports": Vec::from_iter(ports)}]},
        "status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]},
    })
}

/// Writes or deletes one object. A Service, slice, pod or policy is the one with this `number`.
pub(super) fn change(api: &MemoryApi, random: &mut StdRng, number: u8) {
    let name = format!("web-{number}");
    let address = pick(random, &ADDRESSES);
    let labels = json!({"team": pick(random, &["red", "blue"])});

    match random.random_range(0..24) {
        0..9 => {
            let mut service =
                service(number, pick(random, &[80, 81]), random.random_bool(0.8).then_some(address));
            service["spec"]["externalTrafficPolicy"] = pick(random, &["Cluster", "Local"]).into();
            service["spec"]["sessionAffinity"] = pick(random, &["None", "ClientIP"]).into();
            if random.random_bool(0.2) {
                service["spec"]["externalIPs"] = json!([pick(random, &ADDRESSES)]);
            }
            api.put("services", service);
        }
        9..12 => {
            let mut endpoints = vec!["10.244.1.20", "10.244.1.21", "10.244.2.7"];
            endpoints.retain(|_| random.random());
            api.put("endpointslices", slice(&name, &endpoints));
        }
        12 | 13 => {
            let mut pod = pod(&name, &format!("10.244.1.{number}"), &[pick(random, &[5000, 6443])]);
            pod["metadata"]["labels"] = labels;
            pod["spec"]["containers"][0]["ports"][0]["hostIP"] = pick(random, &["0.0.0.0", address]).into();
            api.put("peerpods", pod);
        }
        14 | 15 => {
            let peer = json!({pick(random, &["podSelector", "namespaceSelector"]): {"matchLabels": labels}});
            let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": [peer]}]});
            api.put(
                "networkpolicies",
                json!({"metadata": {"namespace": "default", "name": name}, "spec": spec}),
            );
        }
        16 => api.put("namespaces", json!({"metadata": {"name": "default", "labels": labels}})),
        17 => api.put("endpointslices", slice("kubernetes", &[pick(random, &["10.0.0.2", address])])),
        18 => {
            let spec = json!({"cidrs": [pick(random, &["10.96.0.0/16", "10.97.0.0/16", "10.0.0.202/31"])]});
            api.put("servicecidrs", json!({"metadata": {"name": "kubernetes"}, "spec": spec}));
        }
        19 => api.put("nodes", node("here", 1, pick(random, &["east", "west"]), "True")),
        20 => api.put(
            "nodes",
            node("there", pick(random, &[2, 3, 200]), "west", pick(random, &["True", "False"])),
        ),
        21 => api.delete("nodes", "there"),
        _ => api.delete(pick(random, &["services", "endpointslices", "peerpods", "networkpolicies"]), &name),
    }
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}
