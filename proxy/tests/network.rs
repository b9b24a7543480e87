//! The rules at work in a real kernel: real packets between namespaces. All but `dns` and `rules` need root.

// Clippy knows no test helpers outside of test functions.
#![allow(clippy::unwrap_used)]

mod cluster;
mod convergence;
mod daemon;
mod dns;
mod host;
mod imports;
mod ipv6;
mod lab;
mod limits;
mod overlay;
mod policy;
mod rules;
mod subnets;

use std::io::ErrorKind;
use std::sync::LazyLock;

use cluster::cluster;
use lab::Lab;
use windlass_proxy::metrics::Metrics;

static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::register);

/// A service with one endpoint on this node (pod a) and one elsewhere.
fn service(name: &str, spec: &str, endpoints: &str) -> String {
    let endpoint = |one: &str| match one {
        "a" => "{addresses: [10.244.1.5], nodeName: here}",
        "b" => "{addresses: [10.244.1.6], nodeName: here}",
        _ => "{addresses: [10.244.2.7], nodeName: there}",
    };
    let endpoints: Vec<_> = endpoints.split_whitespace().map(endpoint).collect();
    format!(
        "kind: Service\nmetadata: {{name: {name}, namespace: default}}\nspec: {{{spec}}}\n\
         status: {{loadBalancer: {{ingress: [{{ip: 10.0.0.200}}]}}}}\n---\n\
         kind: EndpointSlice\nmetadata: {{name: {name}-1, namespace: default, labels: {{kubernetes.io/service-name: {name}}}}}\n\
         addressType: IPv4\nports: [{{port: 8080}}]\nendpoints: [{}]\n---\n",
        endpoints.join(", ")
    )
}

fn with_servers(name: &str) -> Lab {
    let lab = Lab::new(name);
    lab.serve("a", "10.244.1.5:8080", "a");
    lab.serve("b", "10.244.1.6:8080", "b");
    lab.serve("out", "10.244.2.7:8080", "far");
    lab
}

#[test]
fn a_service_is_served_at_all_its_addresses_by_all_its_endpoints() {
    let lab = with_servers("s");
    let mut network = lab.network();
    let web = "clusterIP: 10.96.0.20, ports: [{port: 80, nodePort: 30080}]";
    lab.sync(&mut network, &cluster(&service("web", web, "a b far")), &METRICS);
    // Chance of missing one of three in 40 calls: 3 * (2/3)^40 < 1e-6.
    for (from, to) in [
        ("a", "10.96.0.20:80"),
        ("node", "10.96.0.20:80"),
        ("out", "10.0.0.1:30080"),
        ("node", "10.0.0.1:30080"),
        ("b", "10.0.0.1:30080"),
        ("a", "10.0.0.200:80"),
    ] {
        assert_eq!(lab.responders(from, to, 40), ["a", "b", "far"], "from {from} to {to}");
    }
    // Pods keep their source address, also on the same node. Only hairpin traffic is masqueraded, or its response would
    // never leave the pod.
    for _ in 0..20 {
        let (name, source) = lab.call("a", "10.96.0.20:80").unwrap();
        assert_eq!(source.to_string() == "10.244.1.5", name != "a", "{name} saw {source}");
    }
    // An external client keeps its address if the response passes this node anyway.
    for _ in 0..20 {
        let (name, source) = lab.call("out", "10.0.0.1:30080").unwrap();
        assert_eq!(source.to_string(), if name == "far" { "10.0.0.1" } else { "10.0.0.9" });
    }
}

#[test]
fn added_and_removed_endpoints_and_services_take_effect() {
    let lab = with_servers("e");
    let mut network = lab.network();
    let web = "clusterIP: 10.96.0.20, ports: [{port: 80}]";
    let late = "clusterIP: 10.96.0.21, sessionAffinity: ClientIP, ports: [{port: 80, nodePort: 30080}]";
    for (endpoints, expected) in
        [("a", vec!["a"]), ("a b far", vec!["a", "b", "far"]), ("b far", vec!["b", "far"])]
    {
        lab.sync(&mut network, &cluster(&service("web", web, endpoints)), &METRICS);
        assert_eq!(lab.responders("node", "10.96.0.20:80", 40), expected);
    }
    lab.sync(&mut network, &cluster(&(service("web", web, "a") + &service("late", late, "b far"))), &METRICS);
    assert_eq!(lab.responders("node", "10.96.0.20:80", 1), ["a"]);
    assert_eq!(lab.responders("out", "10.0.0.1:30080", 10).len(), 1);
}

#[test]
fn policies_and_missing_endpoints_decide_who_is_served() {
    let lab = with_servers("p");
    let mut network = lab.network();
    let near = "clusterIP: 10.96.0.21, externalTrafficPolicy: Local, ports: [{port: 80, nodePort: 30081}]";
    let none = "clusterIP: 10.96.0.22, ports: [{port: 80, nodePort: 30082}]";
    let away = "clusterIP: 10.96.0.23, internalTrafficPolicy: Local, ports: [{port: 80}]";
    let text = service("near", near, "a far") + &service("none", none, "") + &service("away", away, "far");
    lab.sync(&mut network, &cluster(&text), &METRICS);
    assert_eq!(lab.responders("out", "10.0.0.1:30081", 20), ["a"]);
    assert_eq!(lab.responders("b", "10.0.0.1:30081", 40), ["a", "far"]);
    for (from, to) in
        [("a", "10.96.0.22:80"), ("node", "10.96.0.22:80"), ("out", "10.0.0.1:30082"), ("a", "10.96.0.21:81")]
    {
        let error = lab.call(from, to).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "from {from} to {to}");
    }
    assert_eq!(lab.call("a", "10.96.0.23:80").unwrap_err().kind(), ErrorKind::TimedOut);
}

#[test]
fn session_affinity_keeps_a_client_on_its_endpoint() {
    let lab = with_servers("c");
    let mut network = lab.network();
    let sticky = "clusterIP: 10.96.0.20, sessionAffinity: ClientIP, ports: [{port: 80, nodePort: 30080}]";
    lab.sync(&mut network, &cluster(&service("web", sticky, "a b far")), &METRICS);
    for (from, to) in [("a", "10.96.0.20:80"), ("node", "10.96.0.20:80"), ("out", "10.0.0.1:30080")] {
        assert_eq!(lab.responders(from, to, 20).len(), 1, "from {from} to {to}");
    }
}

#[test]
fn host_ports_lead_to_the_pod_also_from_the_node_itself() {
    let lab = with_servers("h");
    let mut network = lab.network();
    let pod = "kind: Pod\nmetadata: {name: a, namespace: default}\n\
        spec: {containers: [{name: c, ports: [{containerPort: 8080, hostPort: 81}]}]}\n\
        status: {phase: Running, podIPs: [{ip: 10.244.1.5}]}\n";
    lab.sync(&mut network, &cluster(pod), &METRICS);
    for (from, to) in
        [("out", "10.0.0.1:81"), ("node", "127.0.0.1:81"), ("b", "10.0.0.1:81"), ("a", "10.0.0.1:81")]
    {
        assert_eq!(lab.responders(from, to, 1), ["a"], "from {from} to {to}");
    }
    assert_eq!(lab.call("out", "10.0.0.1:81").unwrap().1.to_string(), "10.0.0.9");
}

#[test]
fn a_restart_keeps_host_ports_until_the_pod_list_is_processed() {
    let lab = with_servers("restart");
    let pod = "kind: Pod\nmetadata: {name: a, namespace: default}\nstatus: {podIP: 10.244.1.5}\n\
               spec: {containers: [{name: c, ports: [{containerPort: 8080, hostPort: 81}]}]}";
    lab.sync(&mut lab.network(), &cluster(pod), &METRICS);

    // An informer that is never started has a cache that never syncs.
    let config = client::Config {
        server: "http://127.0.0.1:1".into(),
        protocol: client::Protocol::Rest,
        ..Default::default()
    };
    let mut unlisted = cluster("");
    unlisted.pods =
        lab::block_on(async { client::Informer::new(&client::Client::new(&config).unwrap()).cache() });
    let mut restarted = lab.network();
    lab.sync(&mut restarted, &unlisted, &METRICS);
    // The list has arrived, and the periodic check runs before the sync that it triggered.
    lab.verify(&mut restarted, &cluster(pod), &METRICS);
    assert_eq!(lab.responders("out", "10.0.0.1:81", 1), ["a"]);
}

#[test]
fn only_pod_traffic_that_leaves_the_cluster_is_masqueraded() {
    let lab = with_servers("w");
    lab.serve("out", "10.0.0.9:90", "world");
    lab.serve("out", "10.0.0.2:90", "node");
    let mut network = lab.network();
    lab.sync(&mut network, &cluster(""), &METRICS);
    assert_eq!(lab.call("a", "10.0.0.9:90").unwrap().1.to_string(), "10.0.0.1");
    assert_eq!(lab.call("a", "10.0.0.2:90").unwrap().1.to_string(), "10.244.1.5");
    assert_eq!(lab.call("a", "10.244.2.7:8080").unwrap().1.to_string(), "10.244.1.5");
    assert!(lab.output("ip route").contains("10.244.2.0/24 via 10.0.0.2"));
}

#[test]
fn routes_come_back_and_do_not_replace_those_of_another_pod_network() {
    let lab = with_servers("o");
    let mut network = lab.network();
    lab.output("ip route add 10.244.2.0/24 via 10.0.0.9");
    lab.sync(&mut network, &cluster(""), &METRICS);
    let used = || lab.output("ip route get 10.244.2.7");
    assert!(used().contains("via 10.0.0.9"), "{}", used());
    lab.output("ip route del 10.244.2.0/24 via 10.0.0.9");
    assert!(used().contains("via 10.0.0.2"), "{}", used());
    lab.output("ip route flush proto 87");
    lab.verify(&mut network, &cluster(""), &METRICS);
    assert!(used().contains("via 10.0.0.2"), "{}", used());
}

#[test]
fn conntrack_and_affinity_entries_of_a_removed_endpoint_are_deleted() {
    let lab = with_servers("g");
    for (pod, name) in [("a", "a"), ("b", "b")] {
        lab.serve_udp(pod, "0.0.0.0:8080", name);
    }
    let mut network = lab.network();
    let udp = "clusterIP: 10.96.0.20, ports: [{port: 53, protocol: UDP}]";
    let sticky = "clusterIP: 10.96.0.21, sessionAffinity: ClientIP, ports: [{port: 80}]";
    let both = |endpoints| {
        let slices =
            service("udp", udp, endpoints).replace("[{port: 8080}]", "[{port: 8080, protocol: UDP}]");
        cluster(&(slices + &service("sticky", sticky, endpoints)))
    };
    lab.sync(&mut network, &both("a"), &METRICS);
    let socket = lab.udp_client("b");
    assert_eq!(lab.query_udp(&socket, "10.96.0.20:53"), "a");
    assert_eq!(lab.responders("b", "10.96.0.21:80", 3), ["a"]);
    lab.sync(&mut network, &both("b"), &METRICS);
    assert_eq!(lab.query_udp(&socket, "10.96.0.20:53"), "b");
    assert_eq!(lab.responders("b", "10.96.0.21:80", 3), ["b"]);
}

#[test]
fn drift_is_repaired_and_a_restart_drops_no_traffic() {
    let lab = with_servers("r");
    let mut network = lab.network();
    let web = "clusterIP: 10.96.0.20, ports: [{port: 80}]";
    let cluster = || cluster(&service("web", web, "a"));
    lab.sync(&mut network, &cluster(), &METRICS);
    assert_eq!(lab.responders("b", "10.96.0.20:80", 1), ["a"]);
    lab.verify(&mut network, &cluster(), &METRICS);
    lab.output("nft flush map ip windlass-services services; nft add table ip others");
    assert!(lab.call("b", "10.96.0.20:80").is_err());
    lab.verify(&mut network, &cluster(), &METRICS);
    assert_eq!(lab.responders("b", "10.96.0.20:80", 1), ["a"]);
    drop(network);
    assert_eq!(lab.responders("b", "10.96.0.20:80", 1), ["a"], "rules outlive the proxy");
    let mut network = lab.network();
    lab.verify(&mut network, &cluster(), &METRICS);
    assert_eq!(lab.responders("b", "10.96.0.20:80", 1), ["a"], "nothing changes before the first sync");
    lab.sync(&mut network, &cluster(), &METRICS);
    assert_eq!(lab.responders("b", "10.96.0.20:80", 1), ["a"]);
    lab.within("node", || windlass_proxy::cleanup::cleanup(std::path::Path::new("/nonexistent")).unwrap());
    assert_eq!(lab.output("nft list tables").trim(), "table ip others");
    assert!(!lab.output("ip route").contains("10.244.2.0/24"));
}

#[test]
fn a_load_balancer_address_is_held_and_released() {
    let lab = with_servers("l");
    let mut network = lab.network();
    let near = "clusterIP: 10.96.0.20, externalTrafficPolicy: Local, ports: [{port: 80}]";
    lab.sync(&mut network, &cluster(&service("web", near, "a")), &METRICS);
    let (name, source) = lab.call("out", "10.0.0.200:80").unwrap();
    assert_eq!((name.as_str(), source.to_string()), ("a", "10.0.0.9".to_owned()));
    lab.sync(&mut network, &cluster(&service("web", near, "far")), &METRICS);
    assert!(!lab.output("ip addr").contains("10.0.0.200"), "the other node has the endpoint now");
}

#[test]
fn policies_isolate_pods_from_pods_but_never_from_their_node() {
    let lab = with_servers("n");
    let mut network = lab.network();
    let pod = |name: &str, node: &str, address: &str| {
        format!(
            "kind: Pod\nmetadata: {{name: {name}, namespace: default, labels: {{name: {name}}}}}\n\
             spec: {{nodeName: {node}, containers: [{{name: c}}]}}\n\
             status: {{phase: Running, podIPs: [{{ip: {address}}}]}}\n---\n"
        )
    };
    let pods =
        pod("a", "here", "10.244.1.5") + &pod("b", "here", "10.244.1.6") + &pod("far", "there", "10.244.2.7");
    let web = "clusterIP: 10.96.0.20, ports: [{port: 80}]";
    let policy = "kind: NetworkPolicy\nmetadata: {name: a, namespace: default}\nspec:\n  podSelector: {matchLabels: {name: a}}\n  \
        policyTypes: [Ingress, Egress]\n  ingress: [{from: [{podSelector: {matchLabels: {name: far}}}], ports: [{port: 8080}]}]\n  \
        egress: [{to: [{ipBlock: {cidr: 10.244.2.0/24}}]}]\n---\n";
    lab.sync(&mut network, &cluster(&(pods.clone() + &service("web", web, "a") + policy)), &METRICS);
    assert_eq!(lab.responders("node", "10.244.1.5:8080", 1), ["a"]);
    assert_eq!(lab.responders("a", "10.96.0.20:80", 1), ["a"], "a pod reaches itself");
    assert_eq!(lab.responders("a", "10.244.2.7:8080", 1), ["far"]);
    for (from, to) in [("b", "10.244.1.5:8080"), ("b", "10.96.0.20:80"), ("a", "10.244.1.6:8080")] {
        assert_eq!(lab.call(from, to).unwrap_err().kind(), ErrorKind::TimedOut, "from {from} to {to}");
    }
    lab.sync(&mut network, &cluster(&(pods + &service("web", web, "a"))), &METRICS);
    assert_eq!(lab.responders("b", "10.96.0.20:80", 1), ["a"]);
}

#[test]
fn a_rejected_transaction_is_retried_with_all_its_changes() {
    let lab = with_servers("t");
    let mut network = lab.network();
    let web = "clusterIP: 10.96.0.20, ports: [{port: 80}]";
    lab.sync(&mut network, &cluster(&service("web", web, "a")), &METRICS);
    // Without the table the kernel rejects a change of its elements.
    lab.output("nft delete table ip windlass-services");
    let changed = cluster(&service("web", web, "b"));
    assert!(lab.try_sync(&mut network, &changed, &METRICS).is_err());
    network.invalidate();
    lab.sync(&mut network, &changed, &METRICS);
    assert_eq!(lab.responders("node", "10.96.0.20:80", 3), ["b"]);
}

#[test]
fn session_affinity_survives_every_replacement_of_the_table() {
    let lab = with_servers("affinity");
    let mut network = lab.network();
    let sticky = "clusterIP: 10.96.0.20, sessionAffinity: ClientIP, ports: [{port: 80}]";
    let web = service("web", sticky, "a b far");
    lab.sync(&mut network, &cluster(&web), &METRICS);
    let first = lab.responders("b", "10.96.0.20:80", 1);
    let check = |after: &str| {
        let map = lab.output("nft list map ip windlass-services affinity");
        assert!(map.contains("10.244.1.6 . 10.96.0.20"), "after {after}: {map}");
        assert_eq!(lab.responders("b", "10.96.0.20:80", 5), first, "after {after}");
    };
    let other = service("other", "clusterIP: 10.96.0.21, ports: [{port: 81, nodePort: 30081}]", "a");
    lab.sync(&mut network, &cluster(&(other + &web)), &METRICS);
    check("a new chain");
    assert_eq!(lab.responders("out", "10.0.0.1:30081", 1), ["a"]);
    lab.output(
        "nft 'add chain ip windlass-services x { type filter hook forward priority 0; policy drop; }'",
    );
    lab.verify(&mut network, &cluster(&web), &METRICS);
    check("a repair");
    lab.sync(&mut lab.network(), &cluster(&web), &METRICS);
    check("a restart");
    assert!(!lab.output("nft list ruleset").contains("30081"));
}

#[test]
fn a_udp_client_follows_a_host_port_from_pod_to_pod() {
    for (name, host_ip) in [("udp-any", "0.0.0.0"), ("udp-one", "10.0.0.1")] {
        let lab = Lab::new(name);
        lab.serve_udp("node", "10.0.0.1:81", "node");
        lab.serve_udp("a", "0.0.0.0:8080", "a");
        lab.serve_udp("b", "0.0.0.0:8080", "b");
        let (mut network, socket) = (lab.network(), lab.udp_client("out"));
        for (status, expected) in [
            ("phase: Pending", "node"),
            ("podIP: 10.244.1.5", "a"),
            ("podIP: 10.244.1.6", "b"),
            ("podIP: 10.244.1.6, phase: Failed", "node"),
        ] {
            let pod = format!(
                "kind: Pod\nmetadata: {{name: p, namespace: default}}\nstatus: {{{status}}}\nspec: {{containers: \
                 [{{name: c, ports: [{{containerPort: 8080, hostPort: 81, hostIP: {host_ip}, protocol: UDP}}]}}]}}"
            );
            lab.sync(&mut network, &cluster(&pod), &METRICS);
            assert_eq!(lab.query_udp(&socket, "10.0.0.1:81"), expected, "{status} at {host_ip}");
        }
    }
}

#[test]
fn the_address_of_another_load_balancer_class_is_translated_but_not_held() {
    let lab = with_servers("class");
    let mut network = lab.network();
    for (class, held) in [("windlass.dev/load-balancer", true), ("example.com/other", false)] {
        let spec = format!(
            "clusterIP: 10.96.0.20, externalTrafficPolicy: Local, loadBalancerClass: {class}, ports: [{{port: 80}}]"
        );
        lab.sync(&mut network, &cluster(&service("web", &spec, "a")), &METRICS);
        assert_eq!(lab.output("ip addr").contains("10.0.0.200"), held, "{class}");
        assert_eq!(lab.responders("b", "10.0.0.200:80", 1), ["a"]);
    }
}

#[test]
fn the_source_ranges_annotation_restricts_clients() {
    let lab = with_servers("ranges");
    let web = service("web", "clusterIP: 10.96.0.20, ports: [{port: 80}]", "far").replace(
        "name: web,",
        "name: web, annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: '192.0.2.0/24, 10.244.1.5/32'},",
    );
    lab.sync(&mut lab.network(), &cluster(&web), &METRICS);
    assert_eq!(lab.responders("a", "10.0.0.200:80", 1), ["far"]);
    lab.assert_dropped(&[("b", "10.0.0.200:80")]);
}

#[test]
fn a_source_range_admits_the_addresses_of_its_own_prefix_length() {
    let lab = with_servers("prefix");
    let mut network = lab.network();
    // The clients are 10.244.1.5 and 10.244.1.6. After the first, the changes bypass libnftables.
    for (range, admitted, dropped) in [
        ("10.244.1.4/31", &["a"][..], &["b"][..]),
        ("10.244.1.4/30", &["a", "b"], &[]),
        ("10.244.1.4/32", &[], &["a", "b"]),
        ("0.0.0.0/1", &["a", "b"], &[]),
        ("0.0.0.0/0", &["a", "b"], &[]),
    ] {
        let spec =
            format!("clusterIP: 10.96.0.20, loadBalancerSourceRanges: [{range}], ports: [{{port: 80}}]");
        lab.sync(&mut network, &cluster(&service("web", &spec, "far")), &METRICS);
        for client in admitted {
            assert_eq!(lab.responders(client, "10.0.0.200:80", 1), ["far"], "{range}");
        }
        lab.assert_dropped(&Vec::from_iter(dropped.iter().map(|client| (*client, "10.0.0.200:80"))));
    }
}

#[test]
fn a_slice_labelled_headless_is_not_proxied() {
    let lab = with_servers("headless");
    let web = service("web", "clusterIP: 10.96.0.20, ports: [{port: 80}]", "a")
        .replace("labels: {", "labels: {service.kubernetes.io/headless: '', ");
    lab.sync(&mut lab.network(), &cluster(&web), &METRICS);
    assert_eq!(lab.call("b", "10.96.0.20:80").unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn a_pod_of_another_node_is_external_at_a_node_port() {
    let lab = with_servers("external");
    lab.ip("out", "route add 10.0.0.1 dev eth0 src 10.244.2.7");
    let local = "clusterIP: 10.96.0.20, externalTrafficPolicy: Local, ports: [{port: 80, nodePort: 30080}]";
    lab.sync(&mut lab.network(), &cluster(&service("web", local, "a far")), &METRICS);
    assert_eq!(lab.responders("out", "10.0.0.1:30080", 30), ["a"]);
}

#[test]
fn ipv6_forwarding_is_enabled_only_for_ipv6_pods_and_keeps_router_advertisements() {
    let lab = Lab::new("sysctl");
    let read = |settings: &str| lab.output(&format!("cd /proc/sys/net; cat {settings}")).replace('\n', " ");
    let ipv6 = "ipv6/conf/all/forwarding ipv6/conf/eth0/accept_ra ipv6/conf/vetha/accept_ra";
    let mut network = lab.network();
    lab.sync(&mut network, &cluster(""), &METRICS);
    assert_eq!(read(ipv6), "0 1 1 ");
    assert_eq!(read("netfilter/*_tcp_timeout_close_wait netfilter/*_tcp_be_liberal"), "3600 1 ");
    let dual = "kind: Node\nmetadata: {name: here}\nspec: {podCIDRs: [10.244.1.0/24, 'fd00:1::/64']}";
    lab.sync(&mut network, &cluster(dual), &METRICS);
    assert_eq!(read(ipv6), "1 2 1 ");
}
