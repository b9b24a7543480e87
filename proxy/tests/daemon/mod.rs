//! The whole daemon, from its flags to packets: DNS, conntrack and the services-only mode.

mod api;
mod outages;
pub(crate) mod process;
mod service_routes;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use self::process::Daemon;
use crate::cluster::cluster;
use crate::lab::Lab;
use crate::{METRICS, service, with_servers};

pub(crate) const DNS: &str = "10.96.0.10:53";
const TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const OBJECTS: &str = "
kind: Node
metadata: {name: here}
spec: {podCIDRs: [10.244.1.0/24]}
status: {addresses: [{type: InternalIP, address: 10.0.0.1}], conditions: [{type: Ready, status: 'True'}]}
---
kind: Service
metadata: {name: kube-dns, namespace: kube-system, labels: {k8s-app: kube-dns}}
spec:
  clusterIP: 10.96.0.10
  clusterIPs: [10.96.0.10]
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53, protocol: TCP}]
---
";
const CUSTOM: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns-custom, namespace: kube-system}
data: {nas.server: 'corp.test { hosts { 192.0.2.7 nas.corp.test } }'}
";
pub(crate) const KUBE_DNS: &str = "kube-dns.kube-system.svc.cluster.local.";

pub(crate) fn query(name: &str, kind: RecordType) -> Vec<u8> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query.to_vec().unwrap()
}

/// The first record's data, or else the response code.
pub(crate) fn summary(response: &[u8]) -> String {
    let response = Message::from_vec(response).unwrap();
    let data = response.answers.first().map(|record| record.data.to_string());
    data.unwrap_or_else(|| format!("{:?}", response.metadata.response_code))
}

pub(crate) fn resolve(lab: &Lab, from: &str, server: &str, name: &str, kind: RecordType) -> String {
    let socket = lab.within(from, || {
        UdpSocket::bind(if server.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" }).unwrap()
    });
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.send_to(&query(name, kind), server).unwrap();
    let mut response = [0; 512];
    // With a timeout, recv is not restarted after a signal; see signal(7).
    let length = loop {
        match socket.recv(&mut response) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            received => break received.expect(name),
        }
    };
    summary(&response[..length])
}

pub(crate) fn resolve_over_tcp(lab: &Lab, from: &str, server: &str, name: &str) -> String {
    let mut stream =
        lab.within(from, || TcpStream::connect_timeout(&server.parse().unwrap(), TIMEOUT).unwrap());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let query = query(name, RecordType::A);
    stream.write_all(&[&u16::try_from(query.len()).unwrap().to_be_bytes(), &query[..]].concat()).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    summary(&response[2..])
}

/// A DNS server that resolves every name but `missing.test` to 192.0.2.`last`.
fn upstream(lab: &Lab, namespace: &str, address: &str, last: u8) {
    let socket = lab.within(namespace, || UdpSocket::bind(address).unwrap());
    std::thread::spawn(move || {
        let mut bytes = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut bytes) {
            let request = Message::from_vec(&bytes[..length]).unwrap();
            let mut response = Message::response(request.metadata.id, request.metadata.op_code);
            let data = RData::A(A(Ipv4Addr::new(192, 0, 2, last)));
            response.add_answer(Record::from_rdata(request.queries[0].name().clone(), 30, data));
            if request.queries[0].name().to_ascii() == "missing.test." {
                (response.answers, response.metadata.response_code) = (Vec::new(), ResponseCode::NXDomain);
            }
            response.add_queries(request.queries);
            let _ = socket.send_to(&response.to_vec().unwrap(), client);
        }
    });
}

#[test]
fn dns_is_served_in_both_families_at_the_addresses_of_the_kube_dns_service() {
    let lab = Lab::new("kube-dns");
    lab.ip("node", "addr add fd44:1::1/64 dev vetha nodad");
    lab.ip("a", "addr add fd44:1::5/64 dev eth0 nodad");
    lab.ip("a", "route add default via fd44:1::1");
    // A pod that takes port 53 of the node must not get the cluster's queries.
    let pod = "kind: Pod\nmetadata: {name: b, namespace: default}\nstatus: {podIP: 10.244.1.6}\n\
        spec: {containers: [{name: c, ports: [{containerPort: 53, hostPort: 53, protocol: UDP}]}]}\n";
    upstream(&lab, "b", "0.0.0.0:53", 6);
    let objects = OBJECTS.replace("[10.96.0.10]", "[10.96.0.10, 'fd96::a']") + pod;
    // The second run finds the addresses of the first.
    for _run in 0..2 {
        let flags = "--cluster-dns=10.96.0.10,fd96::a --cluster-cidr=10.244.0.0/16,fd44::/16";
        // The first line has the table's handle, which changes when this run replaces the table.
        let pods_table = || lab.output("nft --handle list table ip windlass-pods");
        let before = pods_table();
        let daemon = Daemon::start(&lab, &objects, "", flags);
        daemon.wait_until("it has installed the host ports", || {
            let now = pods_table();
            now.lines().next() != before.lines().next() && now.contains("10.244.1.6 . 53")
        });
        // The kernel adds the local route of an IPv6 address from a work queue, after it has acknowledged the address.
        for (namespace, address) in [("node", "fd96::a"), ("node", "fd44:1::1"), ("a", "fd44:1::5")] {
            let routes = || lab.output_in(namespace, "ip -6 route show table local");
            daemon.wait_until("the IPv6 addresses are local", || {
                routes().contains(&format!("local {address} "))
            });
        }
        for server in [DNS, "[fd96::a]:53"] {
            assert_eq!(resolve(&lab, "a", server, KUBE_DNS, RecordType::A), "10.96.0.10");
            assert_eq!(resolve(&lab, "node", server, KUBE_DNS, RecordType::AAAA), "fd96::a");
            assert_eq!(resolve_over_tcp(&lab, "a", server, KUBE_DNS), "10.96.0.10");
        }
        assert_eq!(resolve(&lab, "out", "10.0.0.1:53", KUBE_DNS, RecordType::A), "192.0.2.6");
        assert!(!daemon.log().contains("released a load-balancer address"), "{}", daemon.log());
    }
}

#[test]
fn names_go_to_their_stub_domain_or_to_the_loopback_resolver_and_never_in_circles() {
    let lab = Lab::new("stubs");
    std::fs::write(lab.directory().join("resolv.conf"), "nameserver 10.96.0.10\nnameserver 127.0.0.53\n")
        .unwrap();
    upstream(&lab, "node", "127.0.0.53:53", 1);
    upstream(&lab, "out", "10.0.0.9:53", 2);
    upstream(&lab, "out", "10.0.0.9:5353", 3);
    // A resolver that hands every query back to cluster DNS.
    let (looping, turns) =
        (lab.within("node", || UdpSocket::bind("127.0.0.54:53").unwrap()), Arc::new(AtomicUsize::new(0)));
    let counter = turns.clone();
    std::thread::spawn(move || {
        let (mut bytes, dns) = ([0; 512], DNS.parse::<SocketAddr>().unwrap());
        while let Ok((length, from)) = looping.recv_from(&mut bytes) {
            if from != dns {
                counter.fetch_add(1, Ordering::Relaxed);
                let _ = looping.send_to(&bytes[..length], dns);
            }
        }
    });
    let flags = "--cluster-dns=10.96.0.10 --dns-stub-domain=corp.test=10.0.0.9:1,10.0.0.9 \
        --dns-stub-domain=lab.corp.test=10.0.0.9:5353 --dns-stub-domain=down.test=10.0.0.9:1 \
        --dns-stub-domain=loop.test=127.0.0.54";
    let _daemon = Daemon::start(&lab, OBJECTS, "", flags);
    for (name, expected) in [
        ("www.other.test.", "192.0.2.1"),
        ("www.corp.test.", "192.0.2.2"),
        ("www.lab.corp.test.", "192.0.2.3"),
        ("www.down.test.", "ServFail"),
        ("www.loop.test.", "ServFail"),
    ] {
        assert_eq!(resolve(&lab, "a", DNS, name, RecordType::A), expected, "{name}");
    }
    let turns = turns.load(Ordering::Relaxed);
    assert!((1..10).contains(&turns), "the query went round {turns} times");
}

#[test]
fn changes_of_the_config_map_apply_without_a_restart_and_its_problems_are_events() {
    let lab = Lab::new("custom");
    std::fs::write(lab.directory().join("resolv.conf"), "nameserver 10.0.0.9\n").unwrap();
    upstream(&lab, "out", "10.0.0.9:53", 1);
    upstream(&lab, "out", "10.0.0.9:5353", 2);
    let daemon = Daemon::start(&lab, &format!("{OBJECTS}{CUSTOM}"), "", "--cluster-dns=10.96.0.10");
    let nas = || resolve(&lab, "a", DNS, "nas.corp.test.", RecordType::A);
    assert_eq!(nas(), "192.0.2.7");
    let mut map = ::api::yaml::documents(CUSTOM).unwrap().remove(0);
    map["data"]["nas.server"] = "corp.test {\n whoami\n forward . 10.0.0.9:5353\n}".into();
    for (change, version, expected) in [("MODIFIED", "2", "192.0.2.2"), ("DELETED", "3", "192.0.2.1")] {
        map["metadata"]["resourceVersion"] = version.into();
        daemon.wait_until("it watches the ConfigMap", || daemon.api.notify(change, &map));
        daemon.wait_until("the change applies", || nas() == expected);
    }
    daemon.wait_until("it writes an event", || daemon.api.written.lock().contains("nas.server:2"));
}

#[test]
fn conntrack_timeouts_are_set_and_a_size_that_cannot_be_is_a_warning() {
    let lab = Lab::new("conntrack");
    let read = |names: &str| lab.output(&format!("cd /proc/sys/net/netfilter; cat {names}"));
    let size = read("nf_conntrack_max");
    let config = format!(
        "mode: ipvs\nconntrack: {{min: {}, tcpCloseWaitTimeout: 2m}}",
        size.trim().parse::<u32>().unwrap() + 1
    );
    let daemon = Daemon::start(&lab, OBJECTS, &config, "");
    daemon.wait_until("conntrack is set", || read("*_tcp_be_liberal") == "1\n");
    assert_eq!(
        read("nf_conntrack_max *_tcp_timeout_established *_tcp_timeout_close_wait"),
        format!("{size}86400\n120\n")
    );
    for warning in ["nf_conntrack_max", "mode: \"ipvs\" is not supported"] {
        assert!(
            daemon.log().lines().any(|line| line.contains("WARN") && line.contains(warning)),
            "{}",
            daemon.log()
        );
    }
}

#[test]
fn beside_another_cni_only_services_load_balancers_and_dns_remain() {
    let lab = with_servers("none");
    lab.serve("out", "10.0.0.9:90", "world");
    lab.sync(&mut lab.network(), &cluster(""), &METRICS);
    // The other plugin ignores podCIDRs: this node's range is in use elsewhere.
    lab.ip("node", "route add 10.244.2.7 via 10.0.0.2");
    let web = service("web", "clusterIP: 10.96.0.20, ports: [{port: 80, nodePort: 30080}]", "far");
    let near = service("near", "clusterIP: 10.96.0.21, ports: [{port: 81, nodePort: 30081}]", "b");
    let objects = OBJECTS.replace("10.244.1.0/24", "10.244.2.0/24") + &web + &near;
    let flags = "--pod-network=none --cluster-dns=10.96.0.10";
    let daemon = Daemon::start(&lab, &objects, "clusterCIDR: 10.244.0.0/16", flags);
    for (from, to, name, source) in [
        ("a", "10.96.0.20:80", "far", "10.244.1.5"),
        ("a", "10.96.0.21:81", "b", "10.244.1.5"),
        ("b", "10.96.0.21:81", "b", "10.244.1.1"),
        ("node", "10.96.0.21:81", "b", "10.244.1.1"),
        ("out", "10.0.0.200:80", "far", "10.0.0.1"),
        ("out", "10.0.0.1:30080", "far", "10.0.0.1"),
        ("a", "10.0.0.1:30080", "far", "10.0.0.1"),
        ("a", "10.0.0.9:90", "world", "10.244.1.5"),
    ] {
        assert_eq!(
            lab.call(from, to).expect(to),
            (name.to_owned(), source.parse().unwrap()),
            "{from} to {to}"
        );
    }
    assert_eq!(resolve(&lab, "a", DNS, KUBE_DNS, RecordType::A), "10.96.0.10");
    assert_eq!(lab.output("nft list tables"), "table ip windlass-services\ntable ip6 windlass-services\n");
    assert_eq!(lab.output("ip route show proto 87; cat /proc/sys/net/ipv4/conf/all/route_localnet"), "0\n");
    assert!(!lab.is_configured());
    assert_eq!(
        Vec::from_iter(daemon.api.requested.lock().clone()),
        ["configmaps", "endpointslices", "nodes", "services"]
    );
}
