//! Three dual-stack nodes and a client around a router that knows no pod range. `n1` and `n2` share a
//! link. Pod `pN` is attached to node `nN` by the real CNI plugin, from the configuration the proxy wrote.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::ValueEnum;
use serde_json::Value;
use windlass_proxy::pods::PodNetwork;
use windlass_proxy::sync::NodeNetwork;

use crate::METRICS;
use crate::cluster::cluster_of;
use crate::lab::{Lab, block_on};

const NAMESPACES: &[&str] = &["router", "n1", "n2", "n3", "out", "p1", "p2", "p3"];
const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Each host with its subnet and its number there.
const HOSTS: [(&str, u8, u8); 4] = [("n1", 1, 11), ("n2", 1, 12), ("n3", 2, 13), ("out", 3, 9)];
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Site {
    pub lab: Lab,
    pub networks: Vec<NodeNetwork>,
}

/// The objects of some nodes, with InternalIPs of the `families` 4 and 6.
pub(super) fn nodes(names: &[&str], families: &[u8]) -> String {
    let hosts = HOSTS.iter().filter(|(name, ..)| names.contains(name));
    let objects = hosts.map(|(name, subnet, host)| {
        let addresses = families.iter().map(|family| {
            let address = if *family == 4 { format!("10.{subnet}.0.{host}") } else { format!("fd0{subnet}::{host}") };
            format!("{{type: InternalIP, address: '{address}'}}")
        });
        let (addresses, number) = (addresses.collect::<Vec<_>>().join(", "), &name[1..]);
        format!(
            "kind: Node\nmetadata: {{name: {name}}}\nspec: {{podCIDRs: [10.244.{number}.0/24, 'fd44:{number}::/64']}}\n\
             status: {{addresses: [{addresses}], conditions: [{{type: Ready, status: 'True'}}]}}\n---\n"
        )
    });
    objects.collect()
}

impl Site {
    pub(super) fn new(name: &str, mode: PodNetwork, mtu: u32) -> Self {
        let lab = Lab::unwired(name, NAMESPACES);
        for namespace in NAMESPACES {
            // Strict reverse-path filtering exposes a path that is tunnelled one way only.
            let settings = "echo 1 > ipv4/conf/all/rp_filter; echo 0 > ipv6/conf/default/accept_dad";
            lab.output_in(namespace, &format!("cd /proc/sys/net; {settings}"));
        }
        lab.output_in("router", "cd /proc/sys/net; echo 1 | tee ipv4/ip_forward ipv6/conf/all/forwarding");
        for subnet in 1..=3 {
            lab.ip("router", &format!("link add br{subnet} up mtu {mtu} type bridge mcast_snooping 0"));
            lab.ip("router", &format!("addr add 10.{subnet}.0.1/24 dev br{subnet}"));
            lab.ip("router", &format!("addr add fd0{subnet}::1/64 dev br{subnet} nodad"));
        }
        for (name, subnet, host) in HOSTS {
            let peer = format!("peer name eth0 mtu {mtu} netns {}", lab.name(name));
            lab.ip("router", &format!("link add to-{name} up mtu {mtu} master br{subnet} type veth {peer}"));
            lab.ip(name, "link set eth0 up");
            lab.ip(name, &format!("addr add 10.{subnet}.0.{host}/24 dev eth0"));
            lab.ip(name, &format!("addr add fd0{subnet}::{host}/64 dev eth0 nodad"));
            lab.ip(name, &format!("route add default via 10.{subnet}.0.1"));
            lab.ip(name, &format!("route add default via fd0{subnet}::1"));
        }
        let mut site = Self { lab, networks: Vec::new() };
        let flag = format!("--pod-network={}", mode.to_possible_value().unwrap().get_name());
        site.networks = NODES.iter().map(|node| site.open(node, &flag)).collect();
        site
    }

    /// Opens a node's `NodeNetwork`, with further flags.
    pub(super) fn open(&self, node: &str, flags: &str) -> NodeNetwork {
        let directory = self.cni_directory(node);
        let directory = directory.display();
        let flags = format!(
            "--cluster-cidr=10.244.0.0/16,fd44::/16 --cni-conf-dir={directory} --cni-state-dir={directory}-state \
             --dns-state-dir={directory}-dns {flags}"
        );
        self.lab.within(node, windlass_proxy::sysctl::set);
        self.lab.network_on(node, node, &flags)
    }

    pub(super) fn cni_directory(&self, node: &str) -> PathBuf {
        self.lab.directory().join(node)
    }

    /// Shows every node's proxy these objects.
    pub(super) fn sync(&mut self, objects: &str) {
        for (node, network) in NODES.iter().zip(&mut self.networks) {
            self.lab.within(node, || block_on(network.sync(&cluster_of(objects), &METRICS))).unwrap();
        }
    }

    /// The periodic check of every proxy.
    pub(super) fn verify(&mut self, objects: &str) {
        for (node, network) in NODES.iter().zip(&mut self.networks) {
            self.lab.within(node, || block_on(network.verify(&cluster_of(objects), &METRICS))).unwrap();
        }
    }

    /// Starts pod `pN` at 10.244.N.2 and fd44:N::2. Port 8080 responds with its name, and port 7 echoes.
    pub(super) fn start(&self, pod: &'static str) {
        let node = pod.replace('p', "n");
        let list = std::fs::read(self.cni_directory(&node).join("10-windlass.conflist")).unwrap();
        let list: Value = serde_json::from_slice(&list).unwrap();
        let mut plugin = list["plugins"][0].clone();
        for field in ["name", "cniVersion"] {
            plugin[field] = list[field].clone();
        }
        let output = self.lab.within(&node, || {
            let mut child = Command::new("/usr/lib/cni/ptp")
                .envs([("CNI_COMMAND", "ADD"), ("CNI_CONTAINERID", pod), ("CNI_IFNAME", "eth0")])
                .env("CNI_PATH", "/usr/lib/cni")
                .env("CNI_NETNS", format!("/run/netns/{}", self.lab.name(pod)))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .expect("containernetworking-plugins is installed");
            child.stdin.take().unwrap().write_all(plugin.to_string().as_bytes()).unwrap();
            child.wait_with_output().unwrap()
        });
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        self.lab.serve(pod, "[::]:8080", pod);
        let listener = self.lab.listen(pod, "[::]:7");
        std::thread::spawn(move || {
            while let Ok((mut stream, _)) = listener.accept() {
                let mut bytes = Vec::new();
                let _ = stream.read_to_end(&mut bytes).and_then(|_| stream.write_all(&bytes));
            }
        });
    }

    /// The name of who responds, and the source address it sees.
    #[track_caller]
    pub(super) fn call(&self, from: &str, to: &str) -> String {
        let (name, source) =
            self.lab.call_within(TIMEOUT, from, to).unwrap_or_else(|error| panic!("{from} to {to}: {error}"));
        format!("{name} {}", source.to_canonical())
    }

    /// Sends two megabytes to an echo port and reads them back.
    #[track_caller]
    pub(super) fn transfer(&self, from: &str, to: &str) {
        let sent: Vec<u8> = (0..=250).cycle().take(2 << 20).collect();
        let received = self.lab.within(from, || -> std::io::Result<_> {
            let mut stream = TcpStream::connect_timeout(&to.parse().unwrap(), TIMEOUT)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            stream.write_all(&sent)?;
            stream.shutdown(Shutdown::Write)?;
            let mut received = Vec::new();
            stream.read_to_end(&mut received).map(|_| received)
        });
        assert!(received.unwrap_or_else(|error| panic!("{from} to {to}: {error}")) == sent, "{from} to {to}");
    }

    pub(super) fn mtu(&self, namespace: &str, link: &str) -> Option<u64> {
        let links = self.lab.output_in(namespace, &format!("ip -json link show {link}"));
        serde_json::from_str::<Value>(&links).ok()?[0]["mtu"].as_u64()
    }
}
