//! `--pod-network=wireguard`, with the kernel's module or else wireguard-go. `n3` is behind NAT.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::process::Command;

use k8s_openapi::api::core::v1::ConfigMap;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde_json::json;
use windlass_proxy::pods::PodNetwork;

use super::site::{Site, nodes};
use super::{ALL, DUAL, service};
use crate::METRICS;
use crate::cluster::cluster_of;
use crate::lab::block_on;

/// A Service whose endpoint is in the host network of `n2`.
const HOST_SERVICE: &str = "kind: Service\nmetadata: {name: host, namespace: default}\n\
    spec: {clusterIP: 10.96.0.30, ports: [{port: 80, nodePort: 30081}]}\n---\n\
    kind: EndpointSlice\nmetadata: {name: host, namespace: default, labels: {kubernetes.io/service-name: host}}\n\
    addressType: IPv4\nports: [{port: 8080}]\nendpoints: [{addresses: [10.1.0.12], nodeName: n2}]\n---\n";
/// Lets `n3` connect to the others, and nobody to it. Counts the TCP and UDP that nodes send outside the tunnel,
/// except to the client `out`.
const ROUTER: &str = "table inet nat {
        chain out { type nat hook postrouting priority 100; iifname br2 masquerade random; }
        chain in { type filter hook forward priority 0; oifname br2 ct state new drop; }
    }
    table netdev wire {
        counter plaintext {}
        chain nodes {
            type filter hook ingress devices = { to-n1, to-n2, to-n3 } priority 0
            udp sport 8473 accept; ip daddr 10.3.0.9 accept; ip6 daddr fd03::9 accept
            meta l4proto { tcp, udp } counter name plaintext
        }
    }";

/// The reverse-path filters of firewalld and wg-quick, which include the packet mark.
const STRICT_FILTERS: &str = "echo 1 >/proc/sys/net/ipv4/conf/all/src_valid_mark
    nft 'table ip6 strict { chain c {
        type filter hook prerouting priority 10; meta l4proto tcp fib saddr . mark . iif oif missing drop
    }; }'";

struct Mesh {
    site: Site,
    /// The public keys in the peer list.
    keys: BTreeMap<&'static str, String>,
}

#[test]
fn no_plaintext_crosses_the_wire_and_a_node_behind_nat_takes_part() {
    let mut mesh = Mesh::start();
    everything_is_reached(&mesh.site);

    let allowed = mesh.shell("n1", &format!("wg show windlass-wg allowed-ips | grep -F {}", mesh.keys["n3"]));
    let mut allowed = Vec::from_iter(allowed.split_whitespace().skip(1));
    allowed.sort_unstable();
    assert_eq!(allowed, ["10.2.0.13/32", "10.244.3.0/24", "fd02::13/128", "fd44:3::/64"]);

    // A restarted proxy keeps the device, and the endpoint that only `n3` could teach it again.
    let state = "ip link show windlass-wg; wg show windlass-wg endpoints | sort";
    let before = mesh.shell("n1", state);
    mesh.run_proxy("n1");
    assert_eq!(mesh.shell("n1", state), before);
    mesh.site.lab.serve("n3", "[::]:10250", "kubelet");
    assert_eq!(mesh.site.call("n1", "10.2.0.13:10250"), "kubelet 10.244.1.1");
    assert_eq!(mesh.site.call("n1", "[fd02::13]:10250"), "kubelet fd44:1::1");

    let tunnelled = mesh.shell("n1", "nft list set ip6 windlass-pods wireguard-nodes");
    assert!(tunnelled.contains("{ fd01::12 }"), "an unproved address gets no other port: {tunnelled}");

    mesh.keys.remove("n2");
    mesh.run_proxy("n1");
    assert_eq!(mesh.shell("n1", "wg show windlass-wg peers"), mesh.keys["n3"]);
    let targets = ["10.244.2.2:9", "[fd44:2::2]:9", "10.1.0.12:9", "[fd01::12]:9"];
    mesh.send("p1", &targets);
    mesh.shell("n1", "ip link delete windlass-wg");
    mesh.send("p1", &targets);
    mesh.shell("n1", "nft flush ruleset");
    mesh.send("p1", &targets[..2]);
    assert!(!mesh.has_seen_plaintext());

    // Traffic between hosts is not the pod network's, which also shows that the counter works.
    assert_eq!(mesh.site.call("n1", "10.1.0.12:30080"), "p3 10.244.2.1");
    assert!(mesh.has_seen_plaintext());

    mesh.on("n2", || windlass_proxy::cleanup::cleanup(&mesh.site.cni_directory("n2")).unwrap());
    let left = mesh.shell("n2", "ip link; ip rule; ip -6 rule; ip route show table all");
    assert!(["windlass", "fwmark", "proto 87"].iter().all(|own| !left.contains(own)), "{left}");
}

fn everything_is_reached(site: &Site) {
    assert_eq!([site.mtu("p1", "eth0"), site.mtu("n1", "windlass-wg")], [Some(1420); 2]);
    for host in ["n2", "n3", "out"] {
        site.lab.serve(host, "[::]:8080", host);
    }
    for (from, to, seen) in [
        ("p1", "10.244.2.2:8080", "p2 10.244.1.2"),
        ("p3", "[fd44:1::2]:8080", "p1 fd44:3::2"),
        ("p1", "10.96.0.20:80", "p3 10.244.1.2"),
        ("n1", "10.244.2.2:8080", "p2 10.244.1.1"),
        ("n1", "[fd96::20]:80", "p3 fd44:1::1"),
        ("out", "10.1.0.12:30080", "p3 10.244.2.1"),
        ("out", "[fd01::12]:30080", "p3 fd44:2::1"),
        ("p1", "10.2.0.13:8080", "n3 10.244.1.2"),
        ("p3", "[fd01::12]:8080", "n2 fd44:3::2"),
        ("p1", "10.1.0.12:30080", "p3 10.244.2.1"),
        ("p3", "10.96.0.30:80", "n2 10.244.3.2"),
        ("n1", "10.96.0.30:80", "n2 10.244.1.1"),
        ("out", "10.1.0.11:30081", "n2 10.244.1.1"),
        ("p1", "10.3.0.9:8080", "out 10.1.0.11"),
    ] {
        assert_eq!(site.call(from, to), seen, "{from} to {to}");
    }
    site.lab.serve_udp("n2", "0.0.0.0:8125", "n2");
    let client = site.lab.udp_client("p1");
    client.connect("10.1.0.12:8125").unwrap();
    assert_eq!(site.lab.query_udp(&client, "10.1.0.12:8125"), "n2");
    site.transfer("p1", "[fd96::20]:7");
    site.transfer("out", "10.1.0.12:30007");
}

impl Mesh {
    fn start() -> Self {
        let mut mesh =
            Self { site: Site::new("wireguard", PodNetwork::Wireguard, 1500), keys: BTreeMap::new() };
        mesh.shell("router", &format!("nft '{ROUTER}'"));
        for node in ALL {
            mesh.shell(node, STRICT_FILTERS);
            mesh.keys.insert(node, mesh.shell(node, "wg genkey | tee /run/key | wg pubkey"));
        }
        for (node, pod) in ALL.iter().zip(["p1", "p2", "p3"]) {
            mesh.run_proxy(node);
            mesh.site.start(pod);
        }
        mesh
    }

    /// Starts a proxy, and ends it after one sync.
    fn run_proxy(&self, node: &str) {
        let addresses = [["10.1.0.11", "fd01::11"], ["10.1.0.12", "fd01::12"], ["10.2.0.13", "fd02::13"]];
        let entries = ALL.iter().zip(addresses).map(|(name, addresses)| {
            (
                (*name).to_owned(),
                json!({"publicKey": self.keys.get(name), "addresses": addresses, "unproved": ["fd02::13"]})
                    .to_string(),
            )
        });
        let list = ConfigMap { data: Some(entries.collect()), ..ConfigMap::default() };
        let cluster =
            cluster_of(&(nodes(ALL, DUAL) + &service(3, "") + HOST_SERVICE)).with_wireguard_peers(list);
        let mut network = self.site.open(node, "--pod-network=wireguard --wireguard-key-file=/run/key");
        self.on(node, || block_on(network.sync(&cluster, &METRICS))).unwrap();
    }

    /// Runs `work` with the node's own `/run`, where wireguard-go has its socket.
    fn on<R: Send>(&self, node: &str, work: impl FnOnce() -> R + Send) -> R {
        let (run, none) = (self.site.lab.directory().join(format!("{node}-run")), None::<&str>);
        std::fs::create_dir_all(&run).unwrap();
        self.site.lab.within(node, || {
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none).unwrap();
            mount(Some(&run), "/run", none, MsFlags::MS_BIND, none).unwrap();
            work()
        })
    }

    fn shell(&self, node: &str, script: &str) -> String {
        let output = self.on(node, || Command::new("sh").args(["-ec", script]).output().unwrap());
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn send(&self, from: &str, targets: &[&str]) {
        for target in targets {
            self.site.lab.within(from, || UdpSocket::bind("[::]:0")?.send_to(b"secret", target)).unwrap();
        }
    }

    fn has_seen_plaintext(&self) -> bool {
        !self.shell("router", "nft list counter netdev wire plaintext").contains("packets 0 ")
    }
}

impl Drop for Mesh {
    /// Ends each wireguard-go, which would keep its namespace alive.
    fn drop(&mut self) {
        for node in ALL {
            self.site.lab.output_in(node, "ip link delete windlass-wg");
        }
    }
}
