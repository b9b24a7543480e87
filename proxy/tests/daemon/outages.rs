//! DNS and load-balancer addresses while the proxy restarts or the API server is down.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::mpsc::{TryRecvError, channel};
use std::time::Duration;

use hickory_proto::rr::RecordType;
use netlink::Socket;
use nix::sys::signal::Signal;
use windlass_proxy::balancer::{HeldAddresses, guard, hold};

use super::process::Daemon;
use super::{CUSTOM, DNS, KUBE_DNS, OBJECTS, resolve, resolve_over_tcp, upstream};
use crate::cluster::cluster_of;
use crate::lab::{Lab, block_on};
use crate::{service, with_servers};

const OTHER_NODE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));
const MISSING: &str = "missing.default.svc.cluster.local.";

fn start(lab: &Lab) -> Daemon {
    std::fs::write(lab.directory().join("resolv.conf"), "nameserver 10.0.0.9\n").unwrap();
    upstream(lab, "out", "10.0.0.9:53", 1);
    Daemon::start(lab, &format!("{OBJECTS}{CUSTOM}"), "", "--cluster-dns=10.96.0.10")
}

/// Each query is sent once, so one that is lost fails the test.
fn assert_resolves(lab: &Lab) {
    for (name, expected) in
        [(KUBE_DNS, "10.96.0.10"), ("nas.corp.test.", "192.0.2.7"), ("www.test.", "192.0.2.1")]
    {
        assert_eq!(resolve(lab, "a", DNS, name, RecordType::A), expected);
        assert_eq!(resolve_over_tcp(lab, "a", DNS, name), expected);
    }
}

fn clean_up(lab: &Lab) {
    let (directory, proxy) = (lab.directory().display(), env!("CARGO_BIN_EXE_windlass-proxy"));
    lab.output(&format!("cd {directory}; {proxy} --cleanup --cni-conf-dir=net.d --dns-state-dir=dns"));
    assert_eq!(lab.output("ss -Htuln sport 10253; nft list tables"), "");
    assert!(!lab.directory().join("dns").exists());
}

#[test]
fn no_lookup_fails_while_the_proxy_restarts() {
    let lab = &Lab::new("restart");
    let mut daemon = start(lab);
    std::thread::scope(|scope| {
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                assert_resolves(lab);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        for _ in 0..2 {
            daemon.stop(Signal::SIGTERM);
            assert_resolves(lab);
            daemon.wait_until("the standby has synced", || {
                resolve(lab, "a", DNS, MISSING, RecordType::A) == "NXDomain"
            });
            daemon.respawn(lab);
            daemon.wait_until_ready(lab);
            daemon.wait_until("the earlier standby has exited", || {
                let holders = lab.output("ss -Hulnp sport 10253");
                let pids = holders.split(',').filter(|field| field.starts_with("pid="));
                pids.collect::<BTreeSet<_>>().len() == 2
            });
        }
    });
    daemon.stop(Signal::SIGTERM);
    clean_up(lab);
}

#[test]
fn after_a_crash_without_the_api_server_known_names_resolve_and_none_is_denied() {
    let lab = Lab::new("crash");
    let mut daemon = start(&lab);
    daemon.api.set_down(true);
    daemon.stop(Signal::SIGKILL);
    assert_resolves(&lab);
    assert_eq!(resolve(&lab, "a", DNS, MISSING, RecordType::A), "ServFail");
    assert_eq!(resolve(&lab, "a", DNS, "missing.test.", RecordType::A), "NXDomain");
}

#[test]
fn after_a_boot_without_the_api_server_outside_names_resolve_and_none_is_denied() {
    let lab = Lab::new("boot");
    let mut daemon = start(&lab);
    daemon.stop(Signal::SIGTERM);
    clean_up(&lab);
    daemon.api.set_down(true);
    daemon.respawn(&lab);
    daemon.wait_until("it listens", || lab.directory().join("dns/standby.sock").exists());
    for (name, expected) in
        [("www.test.", "192.0.2.1"), (KUBE_DNS, "ServFail"), ("missing.test.", "ServFail")]
    {
        assert_eq!(resolve(&lab, "a", DNS, name, RecordType::A), expected, "{name}");
    }
    daemon.api.set_down(false);
    daemon.wait_until_ready(&lab);
    assert_resolves(&lab);
    assert_eq!(resolve(&lab, "a", DNS, MISSING, RecordType::A), "NXDomain");
}

#[test]
fn the_address_of_a_lost_node_moves_without_the_api_server_and_back() {
    let lab = with_servers("failover");
    let there = other_node();
    // The other node is elected for both addresses, and responds for only the second.
    let ingress = "ip: 10.0.0.200}, {ip: 10.0.0.207";
    let web =
        service("web", "clusterIP: 10.96.0.20, ports: [{port: 80}]", "a").replace("ip: 10.0.0.200", ingress);
    lab.ip("out", "addr add 10.0.0.207/32 dev eth0");
    let daemon = Daemon::start(&lab, &format!("{OBJECTS}{web}{there}"), "", "");
    daemon.api.set_down(true);
    let holds = || lab.output("ip -brief addr show eth0").contains("10.0.0.200");
    daemon.wait_until("it has taken the address", holds);
    assert_eq!(lab.responders("out", "10.0.0.200:80", 1), ["a"]);
    lab.ip("out", "addr add 10.0.0.200/32 dev eth0");
    daemon.wait_until("it has released the address", || !holds());
    assert!(!daemon.log().contains("10.0.0.207"), "{}", daemon.log());
}

#[test]
fn ipv4_failover_continues_across_restarts_without_the_api_server() {
    fail_over_across_restarts("adopt4", "10.96.0.20", ["10.0.0.201", "10.0.0.200", "10.0.0.207"]);
}

#[test]
fn ipv6_failover_continues_across_restarts_without_the_api_server() {
    fail_over_across_restarts("adopt6", "fd00:96::20", ["fd00::200", "fd00::205", "fd00::208"]);
}

fn other_node() -> String {
    let here = OBJECTS.split("---").next().unwrap();
    here.replace("here", "there").replace("244.1.", "244.2.").replace("0.0.1", "0.0.2")
}

/// Runs the other node's announcer, which begins with an announcement, for a moment.
fn other_announces(lab: &Lab, address: IpAddr) {
    let held = HeldAddresses { node: Some(OTHER_NODE), addresses: BTreeSet::from([address]) };
    let (_sender, held) = tokio::sync::watch::channel(held);
    lab.within("out", || {
        block_on(async {
            let _ =
                tokio::time::timeout(Duration::from_millis(50), guard(held, cluster_of(&other_node()))).await;
        })
    });
}

/// This node is elected for `own`. The other node is elected for `lost` and `kept`, and responds only for `kept`.
fn fail_over_across_restarts(name: &str, cluster_ip: &str, [own, lost, kept]: [&str; 3]) {
    let lab = Lab::new(name);
    let holds = |address: &str| lab.output("ip -brief addr show eth0").contains(address);
    let other_holds = |addresses: &[&str]| {
        let addresses: BTreeSet<IpAddr> = addresses.iter().map(|address| address.parse().unwrap()).collect();
        lab.within("out", || hold(&mut Socket::route().unwrap(), OTHER_NODE, &addresses).unwrap());
    };
    let restart = |daemon: &mut Daemon| {
        daemon.stop(Signal::SIGTERM);
        daemon.respawn(&lab);
    };
    let web = format!(
        "kind: Service
metadata: {{name: web, namespace: default}}
spec: {{type: LoadBalancer, clusterIP: '{cluster_ip}', clusterIPs: ['{cluster_ip}'], ports: [{{port: 80}}]}}
status: {{loadBalancer: {{ingress: [{{ip: '{own}'}}, {{ip: '{lost}'}}, {{ip: '{kept}'}}]}}}}
---"
    );
    other_holds(&[lost, kept]);
    let mut daemon = Daemon::start(&lab, &format!("{OBJECTS}{web}{}", other_node()), "", "");
    daemon.wait_until("it holds its own address", || holds(own));
    daemon.api.set_down(true);

    restart(&mut daemon);
    other_holds(&[kept]);
    daemon.wait_until("it has taken the lost address", || holds(lost));
    assert!(holds(own));

    restart(&mut daemon);
    other_holds(&[kept, own]);
    daemon.wait_until("it has yielded its own address", || {
        other_announces(&lab, own.parse().unwrap());
        !holds(own)
    });
    assert!(holds(lost));

    restart(&mut daemon);
    other_holds(&[kept, own, lost]);
    daemon.wait_until("it has released the lost address", || !holds(lost));
    let log = daemon.log();
    let additions = [own, lost, kept].map(|address| {
        log.lines().filter(|line| line.contains("added a load-balancer") && line.contains(address)).count()
    });
    assert_eq!(additions, [1, 1, 0], "{log}");

    daemon.api.set_down(false);
    daemon.wait_until("the election has returned its own address", || holds(own));
}
