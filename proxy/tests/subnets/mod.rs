//! Load-balancer addresses in the subnets of a second interface, in both families.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use netlink::Socket;
use nix::sys::signal::Signal;
use windlass_proxy::balancer::hold;

use crate::METRICS;
use crate::cluster::cluster_of;
use crate::daemon::OBJECTS;
use crate::daemon::process::Daemon;
use crate::lab::Lab;

const ADDRESSES: [&str; 2] = ["10.7.0.200", "fd07::200"];
const SUBNETS: &str = "subnets=10.7.0.0/24 fd07::/64";
const WEB: &str = "kind: Service
metadata: {name: web, namespace: default}
spec: {type: LoadBalancer, clusterIP: 10.96.0.20, clusterIPs: [10.96.0.20, 'fd96::20'], ports: [{port: 80}]}
status: {loadBalancer: {ingress: [{ip: 10.7.0.200}, {ip: 'fd07::200'}]}}
---
";

/// Connects `node` and `out` by a second link.
fn add_link(lab: &Lab) {
    for namespace in ["node", "out"] {
        lab.output_in(namespace, "echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad");
    }
    lab.ip("node", &format!("link add eth1 type veth peer name eth1 netns {}", lab.name("out")));
    for (namespace, host) in [("node", 1), ("out", 2)] {
        lab.ip(namespace, "link set eth1 up");
        lab.ip(namespace, &format!("addr add 10.7.0.{host}/24 dev eth1"));
        lab.ip(namespace, &format!("addr add fd07::{host}/64 dev eth1 nodad"));
    }
}

/// The interfaces of the node that have each of the addresses.
fn interfaces(lab: &Lab) -> [String; 2] {
    ADDRESSES.map(|address| {
        lab.output(&format!("ip -brief addr show to {address} | cut -d@ -f1")).trim().to_owned()
    })
}

/// `here`, which is this node, and `there`, with what each publishes.
fn nodes(here: &str, there: &str) -> String {
    let own = OBJECTS.split("---").next().unwrap();
    let other = own.replace("244.1.", "244.2.").replace("0.0.1", "0.0.2");
    let metadata =
        |name, held| format!("{{name: {name}, annotations: {{windlass.dev/held-addresses: '{held}'}}}}");
    let own = own.replace("{name: here}", &metadata("here", here));
    format!("{own}---{}---\n", other.replace("{name: here}", &metadata("there", there)))
}

#[test]
fn an_address_follows_its_subnet_to_an_interface_that_comes_and_goes() {
    let lab = Lab::new("vlan");
    let mut network = lab.network();
    let cluster = cluster_of(&format!("{OBJECTS}{WEB}"));
    let published = || {
        let file = std::fs::read(lab.directory().join("load-balancer.v1.json")).unwrap();
        serde_json::from_slice::<serde_json::Value>(&file).unwrap()["subnets"].to_string()
    };
    lab.sync(&mut network, &cluster, &METRICS);
    assert_eq!(interfaces(&lab), ["eth0"; 2]);

    add_link(&lab);
    for (carrier, interface, subnets) in [
        ("up", "eth1", r#"["10.0.0.0/24","10.7.0.0/24","fd07::/64"]"#),
        ("down", "eth0", r#"["10.0.0.0/24"]"#),
        ("up", "eth1", r#"["10.0.0.0/24","10.7.0.0/24","fd07::/64"]"#),
    ] {
        lab.ip("out", &format!("link set eth1 {carrier}"));
        lab.verify(&mut network, &cluster, &METRICS);
        assert_eq!(interfaces(&lab), [interface; 2]);
        assert_eq!(published(), subnets);
    }

    for (here, there, interface) in [("subnets=", SUBNETS, ""), (SUBNETS, "subnets=", "eth1")] {
        lab.sync(&mut network, &cluster_of(&(nodes(here, there) + WEB)), &METRICS);
        assert_eq!(interfaces(&lab), [interface; 2]);
    }
}

#[test]
fn addresses_are_announced_adopted_and_defended_on_the_second_interface() {
    let lab = Lab::new("vlanguard");
    add_link(&lab);
    for address in ADDRESSES {
        lab.ip("out", &format!("neighbour add {address} dev eth1 lladdr 02:00:00:00:00:99 nud stale"));
    }
    let mut daemon = Daemon::start(&lab, &(nodes(SUBNETS, "subnets=") + WEB), "", "");
    daemon.wait_until("a neighbour has heard of both addresses", || {
        !lab.output_in("out", "ip neighbour show dev eth1").contains("02:00:00:00:00:99")
    });
    assert_eq!(interfaces(&lab), ["eth1"; 2]);

    daemon.api.set_down(true);
    daemon.stop(Signal::SIGTERM);
    daemon.respawn(&lab);

    // The other node announces whatever it adds.
    let other_holds = |addresses: &[&str]| {
        let addresses: BTreeSet<IpAddr> = addresses.iter().map(|address| address.parse().unwrap()).collect();
        lab.within("out", || hold(&mut Socket::route().unwrap(), [10, 0, 0, 2].into(), &addresses).unwrap());
    };
    daemon.wait_until("it has yielded to a claim on that link", || {
        other_holds(&[]);
        other_holds(&ADDRESSES);
        std::thread::sleep(Duration::from_millis(100));
        interfaces(&lab) == [""; 2]
    });

    other_holds(&ADDRESSES[..1]);
    daemon.wait_until("it has taken the address that fell silent", || interfaces(&lab) == ["", "eth1"]);

    // The log line follows the change of the interface.
    let additions = || daemon.log().matches("added a load-balancer address").count();
    daemon.wait_until("it has logged that", || additions() >= 3);
    assert_eq!(additions(), 3, "{}", daemon.log());
}
