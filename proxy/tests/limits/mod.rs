//! Large, odd and overlapping objects in a real kernel: the transaction goes through, and packets go where they should.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::process::Command;

use netlink::Socket;
use windlass_proxy::balancer;
use windlass_proxy::nft::Library;

use crate::cluster::cluster;
use crate::lab::Lab;
use crate::{METRICS, service, with_servers};

#[test]
fn odd_services_do_not_stop_the_rules_of_others() {
    let lab = with_servers("odd");
    let restricted = |name, number, range| {
        service(
            name,
            &format!(
                "clusterIP: 10.96.0.{number}, loadBalancerSourceRanges: [{range}], ports: [{{port: 80}}]"
            ),
            "a",
        )
    };
    let odd = "clusterIP: 10.96.0.23, externalIPs: [10.0.0.2, 10.0.0.2, '::ffff:10.0.0.7', 10.96.0.20], sessionAffinity: ClientIP, \
        sessionAffinityConfig: {clientIP: {timeoutSeconds: 2147483647}}, \
        ports: [{port: 81, nodePort: 70000}, {port: 81}, {name: a, port: 70000}, {name: b, port: 1, protocol: QUIC}]";
    let text = restricted("one", 21, "10.0.0.0/8")
        + &restricted("two", 22, "10.0.0.0/24")
        + &service("odd", odd, "a b").replace("10.244.1.6", "'fd00::6'")
        + &service("web", "clusterIP: 10.96.0.20, ports: [{port: 82}]", "b");
    lab.sync(&mut lab.network(), &cluster(&text), &METRICS);
    assert_eq!(lab.responders("a", "10.96.0.20:82", 1), ["b"]);
    assert_eq!(lab.responders("b", "10.96.0.23:81", 1), ["a"]);
}

#[test]
fn a_shared_chain_reaches_all_of_many_endpoints_and_no_gap() {
    let lab = with_servers("many");
    // 129 endpoints leave nearly half of the chain's 256 numbers without one. The last is above the lower half.
    let slice = |port: u16| {
        lab.serve("b", &format!("10.244.1.6:{port}"), if port == 9128 { "last" } else { "b" });
        format!(
            "kind: EndpointSlice\nmetadata: {{name: s{port}, namespace: default, labels: {{kubernetes.io/service-name: web}}}}\n\
             addressType: IPv4\nports: [{{port: {port}}}]\nendpoints: [{{addresses: [10.244.1.6]}}]\n---\n"
        )
    };
    let text = service("web", "clusterIP: 10.96.0.20, ports: [{port: 80}]", "")
        + &(9000..9129).map(slice).collect::<String>();
    lab.sync(&mut lab.network(), &cluster(&text), &METRICS);
    // Chance of missing the last in 3,000 calls: (128/129)^3000 < 1e-10.
    assert!((0..3000).any(|_| lab.call("a", "10.96.0.20:80").unwrap().0 == "last"));
    assert_eq!(lab.responders("a", "10.96.0.20:80", 40)[0], "b");
}

#[test]
fn nested_ip_blocks_admit_the_ports_of_both() {
    let lab = with_servers("nested");
    for (address, name) in [("10.244.2.7:81", "far"), ("10.0.0.9:81", "world"), ("10.0.0.9:8080", "world")] {
        lab.serve("out", address, name);
    }
    let text = "
kind: Pod
metadata: {name: a, namespace: default}
spec: {nodeName: here, containers: [{name: c}]}
status: {podIPs: [{ip: 10.244.1.5}]}
---
kind: NetworkPolicy
metadata: {name: nested, namespace: default}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
  - {to: [{ipBlock: {cidr: 0.0.0.0/0}}], ports: [{port: 8080}, {port: 9, endPort: 1}]}
  - {to: [{ipBlock: {cidr: 10.244.2.0/24}}, {ipBlock: {cidr: 10.244.2.7/32}}]}
";
    lab.sync(&mut lab.network(), &cluster(text), &METRICS);
    for (to, name) in [("10.244.2.7:8080", "far"), ("10.244.2.7:81", "far"), ("10.0.0.9:8080", "world")] {
        assert_eq!(lab.responders("a", to, 1), [name]);
    }
    lab.assert_dropped(&[("a", "10.0.0.9:81")]);
}

#[test]
fn a_host_ip_that_is_not_the_nodes_captures_nothing() {
    let lab = with_servers("hostip");
    lab.serve("out", "10.0.0.9:90", "world");
    let pod = "kind: Pod\nmetadata: {name: p, namespace: default}\nstatus: {podIP: 10.244.1.5}\n\
        spec: {containers: [{name: c, ports: [{containerPort: 8080, hostPort: 90, hostIP: 10.0.0.9}]}]}";
    lab.sync(&mut lab.network(), &cluster(pod), &METRICS);
    assert_eq!(lab.responders("node", "10.0.0.9:90", 1), ["world"]);
}

#[test]
fn a_dry_run_is_validated_by_the_kernel_and_changes_nothing() {
    let lab = Lab::unwired("check", &["node"]);
    let check = |range: &str| {
        let set = "table ip t { set s { type ipv4_addr . inet_service; flags interval; }; }";
        let commands = format!("{set}\nadd element ip t s {{ 10.0.0.0/8 . 80, {range} . 80 }}");
        lab.within("node", || Library::check(&commands)).is_ok()
    };
    // Only the kernel detects that concatenated intervals overlap.
    assert_eq!(["192.0.2.0/24", "10.0.0.0/24"].map(check), [true, false]);
    assert_eq!(lab.output("nft list tables"), "");
}

#[test]
fn rules_are_checked_and_applied_with_more_descriptors_than_select_takes() {
    // It needs a process of its own. Unsharing the descriptor table is not enough: tokio keeps descriptors in a static.
    const IS_ALONE: &str = "WINDLASS_TEST_IS_ALONE";
    if std::env::var_os(IS_ALONE).is_none() {
        let mut command = Command::new("prlimit");
        command.arg("--nofile=4096:").arg(std::env::current_exe().unwrap()).env(IS_ALONE, "1");
        let output = command.arg("more_descriptors_than_select_takes").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        return;
    }
    let lab = Lab::new("select");
    let (mut network, mut owner) = (lab.network(), lab.within("node", || Library::open().unwrap()));
    let files = std::iter::repeat_with(|| File::open("/").unwrap());
    let _files: Vec<_> = files.take_while(|file| file.as_raw_fd() < 1_100).collect();
    assert!(Library::open().unwrap_err().to_string().contains("descriptor below 1024"));

    // The rejected transaction starts a search for culprits.
    let cluster = cluster("kind: Service\nmetadata: {name: web, namespace: default}");
    owner.run("add table ip windlass-policy { flags owner; }").unwrap();
    assert!(lab.try_sync(&mut network, &cluster, &METRICS).is_err());
    owner.run("delete table ip windlass-policy").unwrap();
    network.invalidate();
    lab.sync(&mut network, &cluster, &METRICS);
    assert!(lab.output("nft list tables").contains("windlass-services"));
}

#[test]
fn an_address_that_cannot_be_added_does_not_hold_back_the_others() {
    let lab = Lab::new("hold");
    // The kernel rejects the first of them.
    let wanted = ["::", "fd00::7"].map(|address| address.parse().unwrap()).into();
    let result = lab.within("node", || balancer::hold(&mut Socket::route()?, [10, 0, 0, 1].into(), &wanted));
    assert!(result.unwrap_err().to_string().contains("cannot add :: to eth0"));
    assert!(lab.output("ip addr").contains("fd00::7"));
}

/// A pod in a namespace of its own, which may reach `peer` and `others` more addresses, on `ports` ports from 8080.
fn tenant(name: &str, address: &str, peer: &str, (others, ports): (usize, usize)) -> String {
    let blocks: String = (0..others).map(|n| format!(", {{ipBlock: {{cidr: 198.18.{n}.0/25}}}}")).collect();
    let ports: Vec<_> = (0..ports).map(|n| format!("{{port: {}}}", 8080 + 2 * n)).collect();
    format!(
        "kind: Pod\nmetadata: {{name: p, namespace: {name}}}\nspec: {{nodeName: here, containers: [{{name: c}}]}}\n\
         status: {{podIPs: [{{ip: {address}}}]}}\n---\n\
         kind: NetworkPolicy\nmetadata: {{name: p, namespace: {name}}}\nspec: {{podSelector: {{}}, policyTypes: [Egress], \
         egress: [{{to: [{{ipBlock: {{cidr: {peer}/32}}}}{blocks}], ports: [{}]}}]}}\n---\n",
        ports.join(", ")
    )
}

#[test]
fn a_large_and_a_small_namespace_do_not_refill_each_others_ranges() {
    let lab = with_servers("shards");
    lab.serve("out", "10.0.0.9:8080", "world");
    let mut network = lab.network();
    // Returns the headers of the small namespace's set and of a shard. A set that is recreated gets a new handle.
    let mut sync = |small: (&str, usize), large: (&str, usize)| {
        let text = tenant("small", "10.244.1.5", small.0, (small.1, 40))
            + &tenant("large", "10.244.1.6", large.0, (large.1, 40));
        lab.sync(&mut network, &cluster(&text), &METRICS);
        for (pod, peer) in [("a", small.0), ("b", large.0)] {
            lab.call(pod, &format!("{peer}:8080")).unwrap();
        }
        ["egress-ranges", "egress-ranges-9"]
            .map(|set| lab.output(&format!("nft -a -t list set ip windlass-policy {set}")))
    };
    let first = sync(("10.244.2.7", 10), ("10.0.0.9", 150));
    let second = sync(("10.0.0.9", 0), ("10.0.0.9", 150));
    assert!(first[0] != second[0] && first[1] == second[1], "{first:?} {second:?}");
    let third = sync(("10.0.0.9", 0), ("10.244.2.7", 80));
    assert!(second[0] == third[0] && second[1] != third[1], "{second:?} {third:?}");
    lab.assert_dropped(&[("a", "10.244.2.7:8080"), ("b", "10.0.0.9:8080")]);
}

#[test]
#[ignore = "a measurement"]
fn measure_syncs_beside_the_largest_policy() {
    let lab = with_servers("measure");
    lab.serve("out", "10.0.0.9:8080", "world");
    let mut network = lab.network();
    for (what, small, large) in [
        ("start", 10, (0, 1)),
        ("large policy added", 10, (18, 2500)),
        ("other namespace shrinks", 0, (18, 2500)),
        ("large policy shrinks", 0, (17, 2500)),
    ] {
        let text = tenant("small", "10.244.1.5", "10.0.0.9", (small, 40))
            + &tenant("large", "10.244.1.6", "10.0.0.9", large);
        let (cluster, started) = (cluster(&text), std::time::Instant::now());
        lab.sync(&mut network, &cluster, &METRICS);
        println!("{what}: {:?}", started.elapsed());
        lab.call("b", "10.0.0.9:8080").expect(what);
    }
    lab.assert_dropped(&[("b", "10.244.2.7:8080")]);
}
