//! NetworkPolicy with real packets. The tests decide when the proxy learns of a pod, so nothing races.

use std::net::UdpSocket;

use windlass_proxy::nft::Library;

use crate::cluster::cluster;
use crate::lab::Lab;
use crate::{METRICS, with_servers};

const A: &str = "10.244.1.5:8080";
const B: &str = "10.244.1.6:8080";
const FAR: &str = "10.244.2.7:8080";
const NODE: &str = "10.0.0.1:8080";
const DNS: &str = "10.96.0.10:53";
const DENY_ALL: &str = "policyTypes: [Ingress, Egress]";

fn pod(name: &str, address: &str) -> String {
    let node = if name == "far" { "there" } else { "here" };
    format!(
        "kind: Pod\nmetadata: {{name: {name}, uid: {name}, namespace: default, labels: {{name: {name}}}}}\n\
         spec: {{nodeName: {node}, containers: [{{name: c}}]}}\nstatus: {{podIPs: [{{ip: '{address}'}}]}}\n---\n"
    )
}

fn policy(pod: &str, spec: &str) -> String {
    format!(
        "kind: NetworkPolicy\nmetadata: {{name: {pod}, namespace: default}}\n\
         spec: {{podSelector: {{matchLabels: {{name: {pod}}}}}, {spec}}}\n---\n"
    )
}

/// Pods a and b are attached, and the node has a server too.
fn attached(name: &str) -> Lab {
    let lab = with_servers(name);
    lab.serve("node", "[::]:8080", "node");
    lab.record("default/a", "vetha", "10.244.1.5");
    lab.record("default/b", "vethb", "10.244.1.6");
    lab
}

/// Gives the address of pod a to the pod "new". The old cache entry stays.
fn reuse_address(lab: &Lab) {
    lab.ip("node", "link delete vetha");
    lab.wire("a", "vethnew", "10.244.1.5");
    lab.record("default/new", "vethnew", "10.244.1.5");
}

#[test]
fn a_new_pod_is_closed_until_its_rules_exist_which_needs_no_status() {
    let lab = with_servers("first");
    let mut network = lab.network();
    lab.sync(&mut network, &cluster(""), &METRICS);
    assert_eq!(lab.responders("a", FAR, 1), ["far"], "without policies nothing waits");
    let to_b = policy("a", &format!("{DENY_ALL}, egress: [{{to: [{{podSelector: {{}}}}]}}]"));
    let text = pod("a", "") + &pod("b", "") + &to_b;
    lab.sync(&mut network, &cluster(&text), &METRICS);
    let denied = [("a", FAR), ("a", NODE), ("out", A), ("b", A)];
    lab.assert_dropped(&denied);
    assert_eq!(lab.responders("node", A, 1), ["a"], "probes always pass");
    lab.record("default/a", "vetha", "10.244.1.5");
    lab.record("default/b", "vethb", "10.244.1.6");
    lab.sync(&mut network, &cluster(&text), &METRICS);
    lab.assert_dropped(&denied);
    assert_eq!(lab.responders("a", B, 1), ["b"]);
    assert_eq!(lab.responders("b", FAR, 1), ["far"]);
}

#[test]
fn a_pod_without_an_object_waits_only_in_a_namespace_with_policies() {
    let lab = attached("unknown");
    lab.record("other/b", "vethb", "10.244.1.6");
    let mut network = lab.network();
    let namesake = pod("a", "10.244.1.5").replace("uid: a", "uid: old") + &policy("x", DENY_ALL);
    lab.sync(&mut network, &cluster(&namesake), &METRICS);
    assert_eq!(lab.responders("b", FAR, 1), ["far"]);
    lab.assert_dropped(&[("a", FAR)]);
    let mirror = namesake.replace("uid: old", "uid: old, annotations: {kubernetes.io/config.mirror: a}");
    lab.sync(&mut network, &cluster(&mirror), &METRICS);
    assert_eq!(lab.responders("a", FAR, 1), ["far"]);
}

#[test]
fn running_pods_keep_their_network_and_their_policies_without_cache_entries() {
    let text = [pod("a", "10.244.1.5"), pod("b", "10.244.1.6"), policy("b", DENY_ALL)].concat();
    let lab = attached("uncached");
    lab.ip("node", "addr add fd00:1::1/128 dev vetha nodad");
    let mut running = lab.network();
    lab.sync(&mut running, &cluster(&text), &METRICS);
    lab.delete_record("vetha");
    lab.delete_record("vethb");
    for mut network in [running, lab.network()] {
        lab.sync(&mut network, &cluster(&text), &METRICS);
        assert_eq!(lab.responders("a", FAR, 1), ["far"]);
        lab.assert_dropped(&[("a", B), ("b", FAR)]);
    }
}

#[test]
fn a_new_link_waits_for_its_cache_entry_and_then_for_a_status() {
    let lab = attached("late");
    let mut network = lab.network();
    let with = |name, address| cluster(&(pod(name, address) + &policy("b", DENY_ALL)));
    lab.sync(&mut network, &with("a", "10.244.1.5"), &METRICS);
    lab.ip("node", "link delete vetha");
    lab.wire("a", "vethnew", "10.244.1.5");
    for state in [with("a", "10.244.1.5"), with("new", "")] {
        lab.verify(&mut network, &state, &METRICS);
        lab.sync(&mut network, &state, &METRICS);
        lab.assert_dropped(&[("a", FAR)]);
    }
    lab.sync(&mut network, &with("new", "10.244.1.5"), &METRICS);
    assert_eq!(lab.responders("a", FAR, 1), ["far"]);
}

#[test]
fn a_reused_address_inherits_no_permission() {
    let lab = attached("reuse");
    let mut network = lab.network();
    let from_a = "policyTypes: [Ingress], ingress: [{from: [{podSelector: {matchLabels: {name: a}}}]}]";
    let rest =
        [pod("new", ""), pod("b", ""), pod("far", "10.244.2.7"), policy("b", from_a), policy("far", from_a)]
            .concat();
    let stale = pod("a", "10.244.1.5") + &rest;
    lab.sync(&mut network, &cluster(&stale), &METRICS);
    assert_eq!(lab.responders("a", B, 1), ["b"]);
    reuse_address(&lab);
    lab.assert_dropped(&[("a", B), ("a", FAR)]);
    lab.sync(&mut network, &cluster(&stale), &METRICS);
    lab.assert_dropped(&[("a", B), ("a", FAR)]);
    assert_eq!(lab.responders("a", NODE, 1), ["node"]);
    lab.sync(&mut network, &cluster(&rest), &METRICS);
    assert_eq!(lab.responders("a", FAR, 1), ["far"], "now the other node can decide");
}

#[test]
fn a_reused_address_inherits_no_connection() {
    let is_silent =
        |socket: &UdpSocket| socket.send_to(b"who", A).is_ok() && socket.recv(&mut [0; 8]).is_err();
    for restart in [false, true] {
        let lab = attached(&format!("flow{restart}"));
        lab.serve_udp("a", "0.0.0.0:8080", "a");
        let (mut network, socket) = (lab.network(), lab.udp_client("out"));
        lab.sync(&mut network, &cluster(""), &METRICS);
        assert_eq!(lab.query_udp(&socket, A), "a");
        let text = [pod("a", ""), pod("new", ""), policy("a", DENY_ALL), policy("new", DENY_ALL)].concat();
        let mut sync = || {
            if restart {
                network = lab.network();
            }
            lab.sync(&mut network, &cluster(&text), &METRICS);
        };
        sync();
        assert_eq!(lab.query_udp(&socket, A), "a", "a running pod keeps its connections");
        reuse_address(&lab);
        assert!(is_silent(&socket));
        sync();
        assert!(is_silent(&socket));
    }
}

#[test]
fn egress_to_the_own_node_needs_a_rule_at_every_address() {
    let lab = attached("own");
    lab.ip("node", "addr add fe80::1/64 dev vetha nodad");
    lab.ip("a", "addr add fe80::2/64 dev eth0 nodad");
    let index = lab.within("a", || nix::net::if_::if_nametoindex("eth0").unwrap());
    let link_local = format!("[fe80::1%{index}]:8080");
    let mut network = lab.network();
    let to_node =
        "policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 10.0.0.1/32}}], ports: [{port: 8080}]}]";
    lab.sync(&mut network, &cluster(&(pod("a", "") + &policy("a", to_node))), &METRICS);
    assert_eq!(lab.responders("a", NODE, 1), ["node"]);
    lab.assert_dropped(&[("a", "10.0.0.1:8081"), ("a", "10.244.1.1:8080"), ("a", &link_local)]);
    assert_eq!(lab.responders("node", A, 1), ["a"]);
    lab.sync(&mut network, &cluster(&(pod("a", "") + &policy("b", to_node))), &METRICS);
    assert_eq!(lab.responders("a", &link_local, 1), ["node"]);
}

#[test]
fn rules_for_kube_dns_allow_cluster_dns_and_nothing_else_on_the_node() {
    let lab = attached("dns");
    lab.ip("node", "addr add 10.96.0.10/32 dev lo");
    let listener = format!("10.96.0.10:{}", defaults::port::DNS);
    lab.serve("node", &listener, "dns");
    lab.serve_udp("node", &listener, "dns");
    let mut network = lab.network();
    let mut allow = |rule: &str| {
        let namespace = "kind: Namespace\nmetadata: {name: kube-system, labels: {name: system}}";
        let policy = policy("a", &format!("policyTypes: [Egress], egress: [{{{rule}}}]"));
        let service = "kind: Service\nmetadata: {name: kube-dns, namespace: kube-system}\n\
            spec: {clusterIP: 10.96.0.10, ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]}\n---\n";
        lab.sync(&mut network, &cluster(&(pod("a", "") + &policy + service + namespace)), &METRICS);
    };
    let (system, pods) = (
        "namespaceSelector: {matchLabels: {name: system}}",
        "podSelector: {matchLabels: {k8s-app: kube-dns}}",
    );
    for rule in [
        format!("to: [{{{system}, {pods}}}], ports: [{{port: 53, protocol: UDP}}, {{port: 53}}]"),
        "ports: [{port: dns, protocol: UDP}, {port: dns-tcp}]".to_owned(),
        format!("to: [{{{system}}}]"),
    ] {
        allow(&rule);
        assert_eq!(lab.responders("a", DNS, 1), ["dns"], "{rule}");
        assert_eq!(lab.query_udp(&lab.udp_client("a"), DNS), "dns", "{rule}");
    }
    lab.assert_dropped(&[("a", "10.96.0.10:8080")]);
    for rule in [format!("to: [{{{pods}}}]"), format!("to: [{{{system}}}], ports: [{{protocol: UDP}}]")] {
        allow(&rule);
        lab.assert_dropped(&[("a", DNS)]);
    }
}

#[test]
fn a_named_port_is_found_in_every_container_and_behind_an_ip_block() {
    let lab = attached("named");
    lab.serve("b", "0.0.0.0:8081", "sidecar");
    let server = pod("b", "").replace(
        "[{name: c}]",
        "[{name: c, ports: [{name: web, containerPort: 8080}]}], \
         initContainers: [{name: s, restartPolicy: Always, ports: [{name: web, containerPort: 8081}]}]",
    );
    let ingress = policy("b", "policyTypes: [Ingress], ingress: [{ports: [{port: web}]}]");
    let egress =
        "policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 10.244.0.0/16}}], ports: [{port: web}]}]";
    let text = [pod("a", ""), server, ingress, policy("a", egress)].concat();
    lab.sync(&mut lab.network(), &cluster(&text), &METRICS);
    assert_eq!(lab.responders("a", B, 1), ["b"]);
    assert_eq!(lab.responders("a", "10.244.1.6:8081", 1), ["sidecar"]);
    lab.assert_dropped(&[("a", FAR), ("out", "10.244.1.6:8082")]);
}

#[test]
fn the_runtime_gets_its_configuration_only_after_the_policies_are_installed() {
    let lab = Lab::new("boot");
    let mut network = lab.network();
    // The kernel rejects every change of a table that another socket owns.
    let mut owner = lab.within("node", || Library::open().unwrap());
    lab.within("node", || owner.run("add table ip windlass-policy { flags owner; }").unwrap());
    assert!(lab.try_sync(&mut network, &cluster(""), &METRICS).is_err());
    assert!(!lab.is_configured());
    lab.within("node", || owner.run("delete table ip windlass-policy").unwrap());
    network.invalidate();
    lab.sync(&mut network, &cluster("kind: Service\nmetadata: {name: web, namespace: default}"), &METRICS);
    assert!(lab.is_configured());
}
