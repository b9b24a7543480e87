//! The proxy beside other software of the host: firewalls, a DNS server, network managers and CNI files.

mod firewalls;

use std::process::{Child, Command};

use hickory_proto::rr::RecordType;
use netlink::Socket;

use crate::cluster::cluster;
use crate::daemon::process::{Daemon, get};
use crate::daemon::{DNS, KUBE_DNS, OBJECTS, query, resolve, resolve_over_tcp, summary};
use crate::lab::Lab;
use crate::{METRICS, service, with_servers};

/// A process on the lab's node, which is killed when this is dropped.
struct Process(Child);

impl Process {
    fn start(lab: &Lab, command: &str) -> Self {
        Self(
            lab.within("node", || {
                Command::new("sh").args(["-c", &format!("exec {command}")]).spawn().unwrap()
            }),
        )
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// dnsmasq on the wildcard address. It resolves every name to 192.0.2.53.
fn dnsmasq(lab: &Lab) -> Process {
    let flags =
        "--conf-file=/dev/null --pid-file --log-facility=/dev/null --no-resolv --address=/#/192.0.2.53";
    let mut process = Process::start(lab, &format!("dnsmasq --keep-in-foreground {flags}"));
    while !lab.output("ss -Htln").contains("0.0.0.0:53 ") {
        assert_eq!(process.0.try_wait().unwrap(), None, "dnsmasq has exited");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    process
}

#[test]
fn cluster_dns_and_a_wildcard_listener_both_work_whichever_starts_first() {
    let lab = Lab::new("dnsmasq");
    let alias = service("alias", "clusterIP: 10.96.0.53, ports: [{port: 53, protocol: UDP}]", "a")
        .replace("10.244.1.5", "10.96.0.10")
        .replace("port: 8080", "port: 53, protocol: UDP");
    let start = || Daemon::start(&lab, &(OBJECTS.to_owned() + &alias), "", "--cluster-dns=10.96.0.10");
    let kept = lab.udp_client("a");
    kept.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    let resolve_on_kept_socket = || {
        kept.send_to(&query(KUBE_DNS, RecordType::A), DNS).unwrap();
        let mut response = [0; 512];
        let length = kept.recv(&mut response).unwrap();
        summary(&response[..length])
    };
    let assert_both_work = || {
        for from in ["a", "node"] {
            assert_eq!(resolve(&lab, from, DNS, KUBE_DNS, RecordType::A), "10.96.0.10");
            assert_eq!(resolve_over_tcp(&lab, from, DNS, KUBE_DNS), "10.96.0.10");
        }
        assert_eq!(resolve_on_kept_socket(), "10.96.0.10");
        assert_eq!(resolve(&lab, "a", "10.96.0.53:53", KUBE_DNS, RecordType::A), "10.96.0.10");
        assert_eq!(resolve(&lab, "out", "10.0.0.1:53", KUBE_DNS, RecordType::A), "192.0.2.53");
    };
    // Without the services table, the address is still local, and flows to its port 53 are not translated.
    lab.sync(&mut lab.network(), &cluster(""), &METRICS);
    assert_eq!(lab.output("nft delete table ip windlass-services && echo done"), "done\n");
    let first = dnsmasq(&lab);
    assert_eq!(resolve_on_kept_socket(), "192.0.2.53");
    let daemon = start();
    assert_both_work();
    drop((first, daemon));
    let _daemon = start();
    let _second = dnsmasq(&lab);
    assert_both_work();
}

#[test]
fn egress_policies_see_cluster_dns_on_port_53() {
    let lab = Lab::new("dns-policy");
    let mut objects = OBJECTS.to_owned();
    for (pod, address, port) in [("a", "10.244.1.5", 53), ("b", "10.244.1.6", 54)] {
        lab.record(&format!("default/{pod}"), &format!("veth{pod}"), address);
        objects += &format!(
            "kind: Pod\nmetadata: {{name: {pod}, namespace: default, uid: {pod}, labels: {{name: {pod}}}}}\n\
             spec: {{nodeName: here, containers: [{{name: c}}]}}\nstatus: {{podIPs: [{{ip: {address}}}]}}\n---\n\
             kind: NetworkPolicy\nmetadata: {{name: {pod}, namespace: default}}\n\
             spec: {{podSelector: {{matchLabels: {{name: {pod}}}}}, policyTypes: [Egress],\n  \
             egress: [{{ports: [{{port: {port}}}, {{port: {port}, protocol: UDP}}]}}]}}\n---\n"
        );
    }
    let daemon = Daemon::start(&lab, &objects, "", "--cluster-dns=10.96.0.10");
    daemon.wait_until("it has the policies", || {
        lab.output("nft list table ip windlass-policy").contains("10.244.1.6")
    });
    assert_eq!(resolve(&lab, "a", DNS, KUBE_DNS, RecordType::A), "10.96.0.10");
    assert_eq!(resolve_over_tcp(&lab, "a", DNS, KUBE_DNS), "10.96.0.10");
    lab.assert_dropped(&[("b", DNS)]);
}

#[test]
fn addresses_and_sysctls_that_the_host_removes_come_back() {
    let lab = with_servers("manager");
    let (mut network, near) =
        (lab.network(), "clusterIP: 10.96.0.20, externalTrafficPolicy: Local, ports: [{port: 80}]");
    let objects = || cluster(&service("web", near, "a"));
    lab.sync(&mut network, &objects(), &METRICS);
    let settings = "/proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv4/conf/all/route_localnet";
    let state = || lab.output(&format!("ip -4 -brief addr; ip route show proto 87; cat {settings}"));
    let before = state();
    for (address, link) in [("10.0.0.200", "eth0"), ("10.96.0.10", "lo"), ("10.244.1.1", "lo")] {
        lab.ip("node", &format!("addr delete {address}/32 dev {link}"));
    }
    lab.output(&format!("ip route flush proto 87; echo 0 | tee {settings}"));
    lab.verify(&mut network, &objects(), &METRICS);
    assert_eq!(state(), before);
    assert_eq!(lab.responders("out", "10.0.0.200:80", 1), ["a"]);
}

#[test]
fn an_address_without_label_or_protocol_is_known_by_its_metric() {
    let lab = Lab::unwired("long-name", &["node"]);
    let link = "enp129s0f0np0";
    lab.ip("node", &format!("link add {link} up type veth peer name other"));
    lab.ip("node", &format!("addr add 10.0.0.1/24 dev {link}"));
    let hold = |addresses: &[&str]| {
        let addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
        let hold = || windlass_proxy::balancer::hold(&mut Socket::route()?, [10, 0, 0, 1].into(), &addresses);
        lab.within("node", hold).unwrap();
    };
    hold(&["10.0.0.200", "fd00::200"]);
    // What a kernel before 5.18 keeps of them.
    let held: serde_json::Value =
        serde_json::from_str(&lab.output(&format!("ip -json addr show {link}"))).unwrap();
    let held: Vec<_> =
        held[0]["addr_info"].as_array().unwrap().iter().filter(|one| one["metric"].is_u64()).collect();
    assert_eq!(held.len(), 2);
    for entry in held {
        let address = format!("{}/{} dev {link}", entry["local"].as_str().unwrap(), entry["prefixlen"]);
        lab.ip("node", &format!("addr delete {address}"));
        lab.ip("node", &format!("addr add {address} metric {}", entry["metric"]));
    }
    hold(&[]);
    let left = lab.output(&format!("ip -brief addr show {link}"));
    assert!(left.contains("10.0.0.1/24") && !left.contains("200/"), "{left}");
}

#[test]
fn only_a_change_of_the_proxys_own_tables_replaces_them() {
    let lab = with_servers("foreign");
    let mut network = lab.network();
    let objects =
        |endpoints| cluster(&service("web", "clusterIP: 10.96.0.20, ports: [{port: 80}]", endpoints));
    // The first line has the table's handle, which a replacement changes.
    let handle = || lab.output("nft --handle list table ip windlass-pods | head -n 1");
    lab.sync(&mut network, &objects("a"), &METRICS);
    let before = handle();
    lab.output("iptables-nft -A INPUT -s 192.0.2.1 -j DROP; nft add table inet other");
    lab.sync(&mut network, &objects("b"), &METRICS);
    lab.output("iptables-nft -F; nft delete table inet other");
    lab.verify(&mut network, &objects("b"), &METRICS);
    assert_eq!(handle(), before);
    for damage in ["flush map ip windlass-services services", "flush ruleset"] {
        lab.output(&format!("nft add table inet one; nft {damage}; nft add table inet two"));
        lab.sync(&mut network, &objects("b"), &METRICS);
        lab.verify(&mut network, &objects("b"), &METRICS);
        assert_eq!(lab.responders("a", "10.96.0.20:80", 1), ["b"], "after {damage}");
    }
}

#[test]
fn readyz_and_preflight_name_a_cni_file_that_wins_over_the_proxys() {
    let lab = Lab::new("cni-file");
    let daemon = Daemon::start(&lab, OBJECTS, "", "");
    let readyz = || lab.within("node", || get("/readyz"));
    let file = |name| lab.directory().join("net.d").join(name);
    let proxy = env!("CARGO_BIN_EXE_windlass-proxy");
    let preflight =
        || lab.output(&format!("{proxy} --preflight --cni-conf-dir={}; echo $?", file("").display()));
    for name in ["00-disabled.bak", "87-podman.conflist"] {
        std::fs::create_dir_all(file("")).unwrap();
        std::fs::write(file(name), "{}").unwrap();
    }
    let output = preflight();
    assert!(output.contains("87-podman.conflist serves pods") && output.ends_with("\n0\n"), "{output}");
    std::fs::write(file("10-flannel.conflist"), "{}").unwrap();
    let output = preflight();
    assert!(output.contains("10-flannel.conflist would") && output.ends_with("\n1\n"), "{output}");
    daemon.wait_until("it is not ready", || readyz().contains("[-]cni failed"));
    let healthz = || lab.within("node", || get("/healthz"));
    assert!(healthz().contains(" 503 ") && healthz().contains(r#""healthy":false"#), "{}", healthz());
    assert!(readyz().contains("net.d/10-flannel.conflist"), "{}", readyz());
    std::fs::write(file("00-multus.conf"), r#"{"type": "multus", "delegates": [{"name": "windlass"}]}"#)
        .unwrap();
    daemon.wait_until("it is ready", || readyz().contains(" 200 "));
    assert!(healthz().contains(" 200 ") && healthz().contains(r#""nodeEligible":true"#), "{}", healthz());
    assert!(lab.within("node", || get("/proxyMode")).ends_with("nftables"));
    assert_eq!(preflight(), "0\n");
    assert_eq!(lab.output("nft list tables | grep -v windlass; cat /proc/net/ip*_tables_names"), "");
}

#[test]
fn preflight_changes_nothing_and_names_what_is_missing() {
    let lab = Lab::unwired("preflight", &["node"]);
    let preflight = format!(
        "{} --preflight --pod-network=vxlan --cni-conf-dir=/nonexistent; echo $?",
        env!("CARGO_BIN_EXE_windlass-proxy")
    );
    assert_eq!(lab.output(&format!("{preflight}; nft list tables; ip link | grep windlass")), "0\n");
    std::fs::write(lab.directory().join("libnftables.so.1"), "").unwrap();
    std::fs::write(lab.directory().join("libnftables.so"), "").unwrap();
    let output = lab.output(&format!("LD_LIBRARY_PATH={} {preflight}", lab.directory().display()));
    assert!(output.ends_with("install the package nftables\n1\n"), "{output}");
}
