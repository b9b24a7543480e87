//! What Services, pods and nodes may not claim, from their objects to rules and events.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Parser;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::nft::NftError;
use crate::pods::Nodes;
use crate::reserved::ReservedArgs;
use crate::rules::Rules;

pub(crate) fn node(name: &str, year: u32, range: &str, addresses: &[&str]) -> Value {
    let addresses: Value =
        addresses.iter().map(|one| json!({"type": "InternalIP", "address": one})).collect();
    json!({
        "kind": "Node", "metadata": {"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")},
        "spec": {"podCIDRs": [range]}, "status": {"addresses": addresses},
    })
}

fn of_kind<K: DeserializeOwned>(objects: &[Value], kind: &str) -> Vec<K> {
    let objects = objects.iter().filter(|one| one["kind"] == kind);
    objects.map(|one| client::decode(one.to_string().as_bytes()).unwrap()).collect()
}

/// These objects, and the nodes `here` at 10.0.0.1 and `there` at 10.0.0.2.
pub(crate) fn cluster(objects: &[Value]) -> Cluster {
    let own = [
        node("here", 2020, "10.244.1.0/24", &["10.0.0.1"]),
        node("there", 2020, "10.244.2.0/24", &["10.0.0.2"]),
    ];
    let nodes = [of_kind(&own, "Node"), of_kind(objects, "Node")].concat();
    Cluster::of(
        of_kind(objects, "Service"),
        of_kind(objects, "EndpointSlice"),
        nodes,
        of_kind(objects, "Pod"),
    )
    .with_policies(
        of_kind(objects, "NetworkPolicy"),
        of_kind(objects, "Pod"),
        of_kind(objects, "Namespace"),
    )
}

pub(crate) fn rules() -> Rules {
    rules_with("--reserved-addresses=10.96.0.0/16,10.0.0.100")
}

fn rules_with(flag: &str) -> Rules {
    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        reserved: ReservedArgs,
    }
    let mut rules = Rules::new(vec!["10.244.0.0/16".parse().unwrap()], &["10.96.0.10:53".parse().unwrap()]);
    rules.reserve(
        Flags::parse_from(["", "--reserved-node-ports=22,2379-2381,6443-6444,8472,10248-10250", flag])
            .reserved,
    );
    rules.enable_pods_table();
    rules
}

/// The ruleset, and the new events as `NAME REASON`.
pub(crate) fn update(rules: &mut Rules, cluster: &Cluster) -> (String, Vec<String>) {
    let nodes = Nodes::checked(&cluster.nodes.list(), "here", &["10.244.0.0/16".parse().unwrap()], true).0;
    rules.update(cluster, &cluster.take_pending(), &nodes);
    let events = rules.problems.take_events().into_iter();
    (
        rules.text(),
        events.map(|(_, object, problem)| format!("{} {}", object.name.unwrap(), problem.reason)).collect(),
    )
}

fn service(namespace: &str, name: &str, number: u8, external: &[&str], ports: &[u16]) -> Value {
    let ports: Value = ports.iter().map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    let created = format!("{}-01-01T00:00:00Z", 2000 + u32::from(number));
    json!({
        "kind": "Service", "metadata": {"namespace": namespace, "name": name, "creationTimestamp": created},
        "spec": {"clusterIP": format!("10.97.0.{number}"), "externalIPs": external, "ports": ports},
    })
}

fn balanced(mut service: Value, address: &str) -> Value {
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
    service
}

fn serves(text: &str, address: &str, port: u16) -> bool {
    [",", " }"].iter().any(|end| text.contains(&format!(" {address} . tcp . {port}{end}")))
}

#[test]
fn a_service_cannot_capture_the_clusters_own_addresses() {
    let api = json!({
        "kind": "EndpointSlice", "addressType": "IPv4", "ports": [{"port": 7443}], "endpoints": [{"addresses": ["10.0.0.3"]}],
        "metadata": {"namespace": "default", "name": "kubernetes", "labels": {"kubernetes.io/service-name": "kubernetes"}},
    });
    let other = balanced(service("other", "other", 9, &[], &[443]), "10.0.0.200");
    let rejected = "10.96.0.10:53 10.96.7.7:80 10.97.0.9:80 10.244.2.7:80 10.244.99.1:80 127.0.0.1:80 169.254.169.254:80 \
        0.0.0.0:80 224.0.0.1:80 10.0.0.100:80 10.0.0.2:22 10.0.0.2:2379 10.0.0.1:6443 10.0.0.2:10250 10.0.0.2:8472 \
        10.0.0.2:30080 10.0.0.3:7443";
    let served = "10.0.0.1:80 10.0.0.3:443 192.0.2.1:22 192.0.2.1:30080";
    for (cases, is_served) in [(rejected, false), (served, true)] {
        for case in cases.split_whitespace() {
            let (address, port) =
                case.split_once(':').map(|(address, port)| (address, port.parse().unwrap())).unwrap();
            let external = service("a", "tenant", 1, &[address], &[port]);
            for tenant in [external, balanced(service("a", "tenant", 1, &[], &[port]), address)] {
                let (text, events) = update(&mut rules(), &cluster(&[api.clone(), other.clone(), tenant]));
                assert_eq!(serves(&text, address, port), is_served, "{case}");
                assert_eq!(events.concat(), if is_served { "" } else { "tenant AddressRejected" }, "{case}");
                assert!(serves(&text, "10.97.0.1", port), "{case}");
            }
        }
    }
    let tenant = service("a", "tenant", 1, &["10.0.0.2", "10.0.0.200"], &[22, 80]);
    let mut rules = rules();
    let (text, _) = update(&mut rules, &cluster(&[other, tenant]));
    let ports = [("10.0.0.2", 22), ("10.0.0.2", 80), ("10.0.0.200", 80), ("10.0.0.200", 443)];
    assert_eq!(ports.map(|(address, port)| serves(&text, address, port)), [false, true, false, true]);
    assert_eq!(
        ["10.0.0.200", "10.0.0.2"].map(|address| rules.may_hold(address.parse().unwrap())),
        [true, false]
    );
}

#[test]
fn a_port_of_a_shared_address_has_one_service_and_passes_to_the_next() {
    let restricted = |name, number, range: &str| {
        let mut service = balanced(service("a", name, number, &[], &[80]), "10.0.0.200");
        service["spec"]["loadBalancerSourceRanges"] = json!([range]);
        service
    };
    let (older, younger) =
        (restricted("older", 1, "192.0.2.0/24"), restricted("a-younger", 2, "192.0.2.0/25"));
    let (mut rules, both) = (rules(), cluster(&[older, younger.clone()]));
    let (text, events) = update(&mut rules, &both);
    assert!(text.contains("admitted { 192.0.2.0 . 10.0.0.200 . tcp . 80 . 24 }"), "{text}");
    assert_eq!(events, ["a-younger AddressRejected"]);
    let left = cluster(&[younger]);
    let mut deletion = left.take_pending();
    deletion.services = [client::Key::new("a", "older")].into();
    left.requeue(deletion);
    assert!(update(&mut rules, &left).0.contains("admitted { 192.0.2.0 . 10.0.0.200 . tcp . 80 . 25 }"));
}

#[test]
fn a_host_port_cannot_take_over_the_nodes_own() {
    for (at, port, is_served) in [
        ("", 80, true),
        ("", 10250, false),
        ("127.0.0.1", 6444, false),
        ("10.0.0.1", 22, false),
        ("10.0.0.100", 443, false),
        ("10.0.9.1", 22, true),
    ] {
        let ports = [json!({"containerPort": 1, "hostPort": port, "hostIP": at})];
        let pod = json!({
            "kind": "Pod", "metadata": {"namespace": "a", "name": "p"},
            "spec": {"containers": [{"name": "c", "ports": ports}]}, "status": {"podIP": "10.244.1.5"},
        });
        let (text, events) = update(&mut rules(), &cluster(&[pod]));
        assert_eq!(text.contains(" : 10.244.1.5 . 1"), is_served, "{at}:{port}");
        assert_eq!(events.concat(), if is_served { "" } else { "p HostPortRejected" }, "{at}:{port}");
    }
}

#[test]
fn ssh_is_not_reserved_by_default() {
    let reserved = crate::reserved::Reserved::default();
    assert_eq!(
        [22, 2379, 6444, 8472, 10250].map(|port| reserved.is_host_port(port)),
        [false, true, true, true, true]
    );
}

#[test]
fn a_node_gets_no_route_for_what_is_not_its_own() {
    for (range, address, problem) in [
        ("10.244.3.0/24", "10.0.0.3", ""),
        ("192.0.2.0/24", "10.0.0.3", "PodCIDRRejected"),
        ("0.0.0.0/0", "10.0.0.3", "PodCIDRRejected"),
        ("fd00::/64", "10.0.0.3", "PodCIDRRejected"),
        ("10.244.0.0/16", "10.0.0.3", "PodCIDRRejected"),
        ("10.244.2.0/24", "10.0.0.3", "PodCIDRRejected"),
        ("10.244.2.128/25", "10.0.0.3", "PodCIDRRejected"),
        ("10.244.3.0/24", "10.244.2.7", "AddressRejected"),
        ("10.244.3.0/24", "224.0.0.1", "AddressRejected"),
    ] {
        let nodes: Vec<Arc<_>> = cluster(&[node("a-new", 2021, range, &[address])]).nodes.list();
        let (nodes, problems) = Nodes::checked(&nodes, "here", &["10.244.0.0/16".parse().unwrap()], true);
        let reasons: String = problems.values().flat_map(|(_, all)| all).map(|one| one.reason).collect();
        let routed: Vec<_> = nodes.routes().iter().map(|route| route.to.to_string()).collect();
        let expected = ["10.244.1.0/24", "10.244.2.0/24", range];
        assert_eq!(
            (&*reasons, &routed[..]),
            (problem, &expected.map(String::from)[..2 + usize::from(problem.is_empty())])
        );
    }
}

#[test]
fn reserved_control_plane_ports_are_closed_to_external_ips_only() {
    let mut control_plane = node("cp", 2020, "10.244.3.0/24", &["10.0.0.3"]);
    control_plane["metadata"]["labels"] = json!({"node-role.kubernetes.io/control-plane": ""});
    let flag = "--reserved-control-plane-ports=80,443";
    let external = service("a", "tenant", 1, &["10.0.0.2", "10.0.0.3"], &[80, 81, 443]);
    let load_balancer = balanced(service("a", "tenant", 1, &["10.0.0.2"], &[80, 81, 443]), "10.0.0.3");
    for (mut rules, tenant, is_served) in [
        (rules_with(flag), &external, false),
        (rules_with(flag), &load_balancer, true),
        (rules(), &external, true),
    ] {
        let (text, events) = update(&mut rules, &cluster(&[control_plane.clone(), tenant.clone()]));
        assert_eq!([80, 81, 443].map(|port| serves(&text, "10.0.0.3", port)), [is_served, true, is_served]);
        assert!(serves(&text, "10.0.0.2", 80));
        assert_eq!(events.concat(), if is_served { "" } else { "tenant AddressRejected" });
    }
}

#[test]
fn objects_whose_rules_nftables_rejects_are_left_out_and_retried() {
    let policy = |name: &str, cidr: &str| {
        let spec = json!({"policyTypes": ["Egress"], "egress": [{"to": [{"ipBlock": {"cidr": cidr}}]}]});
        json!({"kind": "NetworkPolicy", "metadata": {"namespace": "a", "name": name}, "spec": spec})
    };
    let endpoints = json!({
        "kind": "EndpointSlice", "addressType": "IPv4", "ports": [{"name": "p80", "port": 80}],
        "endpoints": [{"addresses": ["10.244.2.7"]}],
        "metadata": {"namespace": "a", "name": "s", "labels": {"kubernetes.io/service-name": "sticky"}},
    });
    let pod = json!({
        "kind": "Pod", "metadata": {"namespace": "a", "name": "p"},
        "spec": {"nodeName": "here", "containers": []}, "status": {"podIPs": [{"ip": "10.244.1.5"}]},
    });
    let mut sticky = service("a", "sticky", 1, &[], &[80]);
    sticky["spec"]["sessionAffinity"] = "ClientIP".into();
    let objects = [
        sticky,
        endpoints,
        service("a", "web", 2, &[], &[80]),
        pod,
        policy("bad", "192.0.2.0/24"),
        policy("good", "198.51.100.0/24"),
    ];
    // A kernel that rejects a chain of one Service and an element of one policy.
    let check = |text: &str| match text.contains("chain sticky-") || text.contains("192.0.2.0/24") {
        true => Err(NftError::Refused("Error: not supported".into())),
        false => Ok(()),
    };
    let (mut rules, state) = (rules(), cluster(&objects));
    assert!(check(&update(&mut rules, &state).0).is_err());

    let culprits = rules.suspects(&state).culprits(check);
    rules.quarantine(culprits, &state, &Nodes::of(&state.nodes.list(), "here"), &mut Default::default());
    let (text, events) = update(&mut rules, &cluster(&objects));
    assert_eq!(events, ["sticky RulesRejected", "bad RulesRejected"]);
    assert!(check(&text).is_ok() && serves(&text, "10.97.0.2", 80), "{text}");
    assert!(text.contains("isolated-egress { 10.244.1.5 }") && text.contains("198.51.100.0/24"), "{text}");

    assert_eq!(rules.problems.release_expired(Instant::now() + Duration::from_secs(5)).len(), 2);
    let (text, _) = update(&mut rules, &cluster(&objects));
    assert!(text.contains("chain sticky-") && text.contains("192.0.2.0/24"), "{text}");
}

#[test]
fn an_older_load_balancer_takes_no_port_by_adding_it() {
    let balancer = |name: &str, year: u32, wanted: &[u16], confirmed: u16| {
        let ports: Value =
            wanted.iter().map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
        let entry = json!({"ip": "10.0.0.1", "ports": [{"protocol": "TCP", "port": confirmed}]});
        json!({
            "kind": "Service",
            "metadata": {"namespace": name, "name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")},
            "spec": {"type": "LoadBalancer", "clusterIP": format!("10.96.0.{confirmed}"), "ports": ports},
            "status": {"loadBalancer": {"ingress": [entry]}},
        })
    };
    let objects = [balancer("older", 2020, &[81, 80], 81), balancer("serving", 2021, &[80], 80)];
    assert_eq!(update(&mut rules(), &cluster(&objects)).1, ["older AddressRejected"]);
}

#[test]
fn a_worker_neither_frees_nor_reserves_ingress_ports_at_another_nodes_address() {
    let mut ingress = node("ingress", 2021, "10.244.4.0/24", &["10.0.0.4"]);
    ingress["metadata"]["labels"] = json!({"node-role.kubernetes.io/control-plane": ""});
    ingress["metadata"]["annotations"] = json!({"windlass.dev/ingress-ports": r#"{"8080": []}"#});
    let mut liar = node("liar", 2022, "10.244.3.0/24", &["10.0.0.3", "10.0.0.4"]);
    liar["metadata"]["annotations"] = json!({"windlass.dev/ingress-ports": r#"{"9090": []}"#});

    for (port, is_served) in [(8080, false), (9090, true)] {
        let external = service("shop", "s", 1, &["10.0.0.4"], &[port]);
        let (text, _) = update(&mut rules(), &cluster(&[ingress.clone(), liar.clone(), external]));
        assert_eq!(serves(&text, "10.0.0.4", port), is_served, "{port}");
    }
}

#[test]
fn a_port_of_the_ingress_is_translated_only_for_the_namespace_that_had_it_first() {
    let mut here = node("here", 2020, "10.244.1.0/24", &["10.0.0.1"]);
    here["metadata"]["annotations"] = json!({"windlass.dev/ingress-ports": r#"{"8080": ["first"]}"#});

    for (namespace, is_served) in [("first", true), ("late", false)] {
        let pod = |host_ip: &str| {
            let ports = json!([{"containerPort": 1, "hostPort": 8080, "hostIP": host_ip}]);
            json!({
                "kind": "Pod", "metadata": {"namespace": namespace, "name": "p"},
                "spec": {"containers": [{"name": "c", "ports": ports}]}, "status": {"podIP": "10.244.1.5"},
            })
        };
        let external = service(namespace, "s", 1, &["10.0.0.1"], &[8080]);
        let mut edited = balanced(service(namespace, "s", 1, &[], &[81, 8080]), "10.0.0.1");
        edited["status"]["loadBalancer"]["ingress"][0]["ports"] = json!([{"protocol": "TCP", "port": 81}]);

        for object in [pod(""), pod("192.0.2.1"), external, edited] {
            let (text, events) = update(&mut rules(), &cluster(&[here.clone(), object.clone()]));
            let is_translated = serves(&text, "10.0.0.1", 8080) || text.contains("8080 : 10.244.1.5");
            assert_eq!((is_translated, events.is_empty()), (is_served, is_served), "{object}");
        }
    }
}
