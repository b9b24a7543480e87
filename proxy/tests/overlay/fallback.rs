//! Whole daemons on one link, which probe their direct routes.

use windlass_proxy::pods::PodNetwork;

use super::DUAL;
use super::site::{Site, nodes};
use crate::daemon::process::Daemon;

const PAIR: &[&str] = &["n1", "n2"];

fn start(site: &Site, node: &'static str, flags: &str) -> Daemon {
    let flags = format!("--cluster-cidr=10.244.0.0/16,fd44::/16 {flags}");
    let daemon = Daemon::start_on(&site.lab, node, &nodes(PAIR, DUAL), "", &flags);
    daemon.wait_until("pods can start", || site.cni_directory(node).join("10-windlass.conflist").exists());
    daemon
}

fn is_tunnelled(site: &Site, node: &str) -> bool {
    site.lab
        .output_in(node, "ip route show proto 87; ip -6 route show proto 87")
        .matches("windlass-vx4")
        .count()
        == 2
}

#[test]
fn where_the_network_drops_pod_addresses_both_nodes_move_to_vxlan_and_stay() {
    let site = Site::new("cloud", PodNetwork::Auto, 1500);
    for node in PAIR {
        let check = format!(
            "table netdev {node} {{ chain c {{ type filter hook ingress device to-{node} priority 0; \
             ip saddr 10.244.0.0/16 drop; ip6 saddr fd44::/16 drop; }}; }}"
        );
        assert_eq!(site.lab.output_in("router", &format!("nft '{check}' && echo done")), "done\n");
    }
    let (first, second) = (start(&site, "n1", ""), start(&site, "n2", "--vxlan-checksum-offload=false"));
    site.start("p1");
    for (daemon, node) in [(&first, "n1"), (&second, "n2")] {
        daemon.wait_until("it uses VXLAN", || {
            let masqueraded = site.lab.output_in(node, "nft list set ip windlass-pods indirect-nodes");
            is_tunnelled(&site, node) && masqueraded.contains("10.1.0.")
        });
    }
    site.start("p2");
    site.lab.serve("n2", "[::]:8080", "n2");
    let assert_traffic_flows = || {
        for to in ["10.244.2.2:7", "[fd44:2::2]:7"] {
            site.transfer("p1", to);
            site.transfer("n1", to);
        }
        assert_eq!(site.call("p2", "10.244.1.2:8080"), "p1 10.244.2.2");
        assert_eq!(site.call("p1", "10.1.0.12:8080"), "n2 10.1.0.11");
    };
    assert_traffic_flows();
    assert_eq!(["p1", "p2"].map(|pod| site.mtu(pod, "eth0")), [Some(1500), Some(1450)]);
    for (node, state) in [("n1", "on"), ("n2", "off")] {
        let features = site.lab.output_in(node, "ethtool -k windlass-vx4");
        assert!(features.contains(&format!("tx-checksum-ip-generic: {state}")), "{features}");
    }
    drop(first);
    let restarted = start(&site, "n1", "");
    assert!(is_tunnelled(&site, "n1") && !restarted.log().contains("added a route"), "{}", restarted.log());
    assert_traffic_flows();

    // As after a reboot, one node has forgotten the tunnel.
    drop(restarted);
    site.lab.ip("n1", "link delete windlass-vx4");
    start(&site, "n1", "").wait_until("it uses VXLAN again", || is_tunnelled(&site, "n1"));
}

#[test]
fn a_peer_that_responds_to_no_probe_keeps_its_direct_route() {
    let site = Site::new("silent", PodNetwork::Auto, 1500);
    let ignore_pings = |value| {
        site.lab.output_in("n2", &format!("echo {value} > /proc/sys/net/ipv4/icmp_echo_ignore_all"));
    };
    ignore_pings(1);
    // With direct routes only, a proxy sends no hellos.
    let (daemon, _peer) = (start(&site, "n1", ""), start(&site, "n2", "--pod-network=direct"));
    daemon.wait_until("it has a tunnel on standby", || site.mtu("n1", "windlass-vx4").is_some());
    site.start("p1");
    assert_eq!(site.mtu("p1", "eth0"), Some(1500));
    assert!(!is_tunnelled(&site, "n1"));
    // The peer has no pod yet.
    ignore_pings(0);
    daemon.wait_until("its pings pass", || site.mtu("n1", "windlass-vx4").is_none());
    site.start("p2");
    assert_eq!(site.call("n1", "10.244.2.2:8080"), "p2 10.1.0.11");
    assert!(!daemon.log().contains("using VXLAN"), "{}", daemon.log());
}
