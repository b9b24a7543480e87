//! The pod network across a router, in both families.

mod fallback;
mod ingress;
mod pod_mtu;
mod site;
mod wireguard;

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use site::{Site, nodes};
use windlass_proxy::pods::PodNetwork;

const ALL: &[&str] = &["n1", "n2", "n3"];
const DUAL: &[u8] = &[4, 6];

/// A dual-stack Service in front of one pod's two ports, with a load-balancer address of each family.
fn service(pod: u8, spec: &str) -> String {
    let slices = [("IPv4", format!("10.244.{pod}.2")), ("IPv6", format!("fd44:{pod}::2"))].map(|(family, address)| {
        format!(
            "kind: EndpointSlice\nmetadata: {{name: {family}, namespace: default, labels: {{kubernetes.io/service-name: web}}}}\n\
             addressType: {family}\nports: [{{name: who, port: 8080}}, {{name: echo, port: 7}}]\n\
             endpoints: [{{addresses: ['{address}'], nodeName: n{pod}}}]\n---\n"
        )
    });
    format!(
        "kind: Service\nmetadata: {{name: web, namespace: default}}\n\
         spec: {{clusterIP: 10.96.0.20, clusterIPs: [10.96.0.20, 'fd96::20'], {spec}\n  \
         ports: [{{name: who, port: 80, nodePort: 30080}}, {{name: echo, port: 7, nodePort: 30007}}]}}\n\
         status: {{loadBalancer: {{ingress: [{{ip: 10.1.0.200}}, {{ip: 'fd01::3'}}]}}}}\n---\n{}",
        slices.concat()
    )
}

fn running(name: &str, mode: PodNetwork, mtu: u32, objects: &str) -> Site {
    let mut site = Site::new(name, mode, mtu);
    site.sync(objects);
    for pod in ["p1", "p2", "p3"] {
        site.start(pod);
    }
    site
}

#[test]
fn pods_nodes_and_services_reach_each_other_across_a_router() {
    let site = running("routed", PodNetwork::Auto, 1400, &(nodes(ALL, DUAL) + &service(3, "")));
    for host in ["n2", "n3", "out"] {
        site.lab.serve(host, "[::]:8080", host);
    }
    assert_eq!([site.mtu("p1", "eth0"), site.mtu("n1", "windlass-vx4")], [Some(1350); 2]);
    for (from, to, seen) in [
        ("p1", "10.244.3.2:8080", "p3 10.244.1.2"),
        ("p3", "[fd44:1::2]:8080", "p1 fd44:3::2"),
        ("p1", "10.96.0.20:80", "p3 10.244.1.2"),
        ("p1", "[fd96::20]:80", "p3 fd44:1::2"),
        ("p3", "10.96.0.20:80", "p3 10.244.3.1"),
        ("p3", "[fd96::20]:80", "p3 fd44:3::1"),
        // On one link nothing is tunnelled or masqueraded.
        ("n1", "10.244.2.2:8080", "p2 10.1.0.11"),
        ("n1", "[fd44:2::2]:8080", "p2 fd01::11"),
        ("p1", "10.1.0.12:8080", "n2 10.244.1.2"),
        ("p1", "[fd01::12]:8080", "n2 fd44:1::2"),
        // Through the tunnel, a node has the gateway address of its pods.
        ("n1", "10.244.3.2:8080", "p3 10.244.1.1"),
        ("n1", "[fd44:3::2]:8080", "p3 fd44:1::1"),
        ("n1", "10.96.0.20:80", "p3 10.244.1.1"),
        ("n1", "[fd96::20]:80", "p3 fd44:1::1"),
        ("out", "10.1.0.12:30080", "p3 10.244.2.1"),
        ("out", "[fd01::12]:30080", "p3 fd44:2::1"),
        // The router never sees a pod's address.
        ("p1", "10.2.0.13:8080", "n3 10.1.0.11"),
        ("p1", "[fd02::13]:8080", "n3 fd01::11"),
        ("p1", "10.2.0.13:30080", "p3 10.1.0.11"),
        ("p3", "10.3.0.9:8080", "out 10.2.0.13"),
        ("p3", "[fd03::9]:8080", "out fd02::13"),
    ] {
        assert_eq!(site.call(from, to), seen, "{from} to {to}");
    }
    for to in ["10.244.3.2:7", "[fd44:3::2]:7", "10.96.0.20:7", "[fd96::20]:7"] {
        site.transfer("p1", to);
        site.transfer("n2", to);
    }
}

#[test]
fn pods_that_are_older_than_the_tunnel_send_and_receive_large_packets() {
    let mut site = Site::new("older", PodNetwork::Auto, 1500);
    site.sync(&nodes(&["n1", "n2"], DUAL));
    site.start("p1");
    assert_eq!(site.mtu("n1", "windlass-vx4"), None, "one link needs no tunnel");
    site.sync(&nodes(&["n3"], DUAL));
    site.start("p3");
    site.sync(&(nodes(ALL, DUAL) + &service(3, "")));
    site.start("p2");
    assert_eq!(["p1", "p2", "p3"].map(|pod| site.mtu(pod, "eth0").unwrap()), [1500, 1450, 1500]);
    for to in ["10.244.3.2:7", "[fd44:3::2]:7", "10.244.2.2:7", "[fd44:2::2]:7"] {
        site.transfer("p1", to);
    }
    // Many clients are behind a firewall that breaks path MTU discovery.
    let firewall = "add table inet t; add chain inet t c { type filter hook input priority 0; }; \
        add rule inet t c icmp type destination-unreachable drop; add rule inet t c icmpv6 type packet-too-big drop";
    assert_eq!(site.lab.output_in("out", &format!("nft '{firewall}' && echo done")), "done\n");
    for to in ["10.1.0.11:30007", "[fd01::11]:30007"] {
        site.transfer("out", to);
    }
    // A datagram that fills the old MTU teaches the pod the new one, and the next is fragmented.
    let receiver = site.lab.within("p3", || UdpSocket::bind("[::]:9").unwrap());
    receiver.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let sender = site.lab.within("p1", || UdpSocket::bind("[::]:0").unwrap());
    for (to, length) in [("[::ffff:10.244.3.2]:9", 1472), ("[fd44:3::2]:9", 1452)] {
        let deadline = Instant::now() + Duration::from_secs(30);
        while receiver.recv(&mut [0; 2000]).ok() != Some(length) {
            assert!(Instant::now() < deadline, "no datagram of {length} bytes reaches {to}");
            sender.send_to(&vec![0; length], to).unwrap();
        }
    }
}

#[test]
fn either_underlay_family_carries_pods_of_both() {
    for (family, mode, device, mtu) in
        [(4, PodNetwork::Vxlan, "windlass-vx4", 1450), (6, PodNetwork::Auto, "windlass-vx6", 1430)]
    {
        let site = running(&format!("underlay{family}"), mode, 1500, &nodes(ALL, &[family]));
        assert_eq!([site.mtu("p1", "eth0"), site.mtu("n1", device)], [Some(mtu); 2]);
        assert!(site.lab.output_in("n1", "ip route get 10.244.2.2").contains(device));
        for to in ["10.244.2.2:7", "[fd44:2::2]:7", "10.244.3.2:7", "[fd44:3::2]:7"] {
            site.transfer("p1", to);
            site.transfer("n1", to);
        }
    }
}

#[test]
fn policies_hold_across_the_tunnel() {
    let pods = [1, 2, 3].map(|number| {
        format!(
            "kind: Pod\nmetadata: {{name: p{number}, namespace: default, labels: {{name: p{number}}}}}\n\
             spec: {{nodeName: n{number}, containers: [{{name: c}}]}}\n\
             status: {{podIPs: [{{ip: 10.244.{number}.2}}, {{ip: 'fd44:{number}::2'}}]}}\n---\n"
        )
    });
    let policy = "kind: NetworkPolicy\nmetadata: {name: p3, namespace: default}\n\
        spec: {podSelector: {matchLabels: {name: p3}}, policyTypes: [Ingress, Egress],\n  \
        ingress: [{from: [{podSelector: {matchLabels: {name: p1}}}]}], egress: [{to: [{podSelector: {matchLabels: {name: p2}}}]}]}";
    let objects = nodes(ALL, DUAL) + &service(3, "") + &pods.concat() + policy;
    let mut site = running("policies", PodNetwork::Auto, 1500, &objects);
    site.sync(&objects);
    for (from, to) in
        [("p1", "10.96.0.20:7"), ("p1", "[fd96::20]:7"), ("p3", "10.244.2.2:7"), ("p3", "[fd44:2::2]:7")]
    {
        site.transfer(from, to);
    }
    site.lab.assert_dropped(&[
        ("p2", "10.96.0.20:80"),
        ("p2", "[fd44:3::2]:8080"),
        ("n1", "10.244.3.2:8080"),
        ("p3", "10.244.1.2:8080"),
        ("p3", "[fd44:1::2]:8080"),
    ]);
}

#[test]
fn only_nodes_may_send_into_the_tunnel() {
    let site = running("senders", PodNetwork::Auto, 1500, &nodes(ALL, DUAL));
    let count = "add table ip t; add chain ip t c { type filter hook input priority 100; }; \
        add rule ip t c udp dport 8472 counter";
    site.lab.output_in("n3", &format!("nft '{count}'"));
    let marker = site.lab.within("n3", || UdpSocket::bind("0.0.0.0:9").unwrap());
    marker.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    // A VXLAN header with the proxy's VNI. The lengths tell the senders apart.
    for (from, length) in [("out", 100), ("p1", 200), ("p3", 400), ("n1", 72)] {
        let mut packet = vec![8, 0, 0, 0, 0, 0, 87, 0];
        packet.resize(length, 0);
        let socket = site.lab.udp_client(from);
        socket.send_to(&packet, "10.2.0.13:8472").unwrap();
        socket.send_to(b"after", "10.2.0.13:9").unwrap();
        marker.recv(&mut [0; 8]).unwrap();
    }
    let counted = site.lab.output_in("n3", "nft list table ip t");
    assert!(counted.contains("packets 1 bytes 100"), "{counted}");

    // `n1` routes for `n2`, as a VPN's hub does, and its pod forges that node's address.
    site.lab.ip("n2", "route add 10.2.0.13 via 10.1.0.11");
    site.lab.ip("p1", "address add 10.1.0.12/32 dev lo");
    site.lab.output_in("n1", "echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter");
    for (from, length) in [("p1", 500), ("n2", 872)] {
        let mut packet = vec![8, 0, 0, 0, 0, 0, 87, 0];
        packet.resize(length, 0);
        let socket = site.lab.within(from, || UdpSocket::bind("10.1.0.12:0").unwrap());
        socket.send_to(&packet, "10.2.0.13:8472").unwrap();
        socket.send_to(b"after", "10.2.0.13:9").unwrap();
        marker.recv(&mut [0; 8]).unwrap();
    }
    let counted = site.lab.output_in("n3", "nft list table ip t");
    assert!(counted.contains("packets 2 bytes 1000"), "{counted}");
}

#[test]
fn the_tunnel_is_repaired_follows_the_nodes_and_is_cleaned_up() {
    let objects = nodes(ALL, DUAL);
    let mut site = running("repair", PodNetwork::Auto, 1500, &objects);
    for damage in ["link delete windlass-vx4", "link set windlass-vx4 down", "link set eth0 mtu 1400"] {
        site.lab.ip("n1", damage);
        site.verify(&objects);
        assert_eq!(site.call("n1", "10.244.3.2:8080"), "p3 10.244.1.1", "after {damage}");
        assert_eq!(site.call("n1", "[fd44:3::2]:8080"), "p3 fd44:1::1", "after {damage}");
    }
    assert_eq!(site.mtu("n1", "windlass-vx4"), Some(1350));

    site.lab.ip("n3", "addr add 10.2.0.14/24 dev eth0");
    site.sync(&objects.replace("10.2.0.13", "10.2.0.14"));
    assert_eq!(site.call("p1", "10.244.3.2:8080"), "p3 10.244.1.2");
    assert_eq!(site.call("p1", "[fd44:3::2]:8080"), "p3 fd44:1::2");
    assert!(!site.lab.output_in("n1", "bridge fdb").contains("10.2.0.13"));

    let left = "ip link | grep windlass; ip route show proto 87; ip -6 route show proto 87; nft list tables";
    site.lab.within("n3", || windlass_proxy::cleanup::cleanup(&site.cni_directory("n3"))).unwrap();
    assert_eq!(site.lab.output_in("n3", left), "");
    site.networks.pop();
    site.sync(&nodes(&["n1", "n2"], DUAL));
    assert_eq!(site.mtu("n1", "windlass-vx4"), None, "the last remote node has left");
    assert_eq!(site.call("p1", "10.244.2.2:8080"), "p2 10.244.1.2");
}

#[test]
fn an_ipv6_load_balancer_address_moves_at_once_and_is_never_a_source() {
    let objects = |pod| nodes(ALL, DUAL) + &service(pod, "externalTrafficPolicy: Local,");
    let mut site = running("balancer", PodNetwork::Auto, 1500, &objects(1));
    site.lab.serve("router", "[::]:8080", "router");
    assert_eq!(site.call("out", "[fd01::3]:80"), "p1 fd03::9");
    assert_eq!(site.call("p1", "[fd01::1]:8080"), "router fd01::11");
    site.sync(&objects(2));
    let holder = site.lab.output_in("n2", "ip -brief link show eth0");
    let (mac, deadline) =
        (holder.split_whitespace().nth(2).unwrap(), Instant::now() + Duration::from_secs(30));
    while !site.lab.output_in("router", "ip neigh show fd01::3").contains(mac) {
        assert!(Instant::now() < deadline, "the router got no neighbour advertisement");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(site.call("out", "[fd01::3]:80"), "p2 fd03::9");
    assert_eq!(site.call("out", "10.1.0.200:80"), "p2 10.3.0.9");
}

#[test]
fn a_neighbour_entry_that_fails_does_not_hold_back_the_other_routes() {
    // The tunnel of n1, which has no IPv6 pods, is too narrow for IPv6, and so for the others' IPv6 next hops.
    let objects = nodes(ALL, &[4]).replace(", 'fd44:1::/64'", "");
    let site = running("narrow", PodNetwork::Auto, 1300, &objects);
    assert_eq!(site.mtu("n1", "windlass-vx4"), Some(1250));
    assert_eq!(site.call("p1", "10.244.3.2:8080"), "p3 10.244.1.2");
}
