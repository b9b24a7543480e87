//! Pod traffic beside real firewalls. `deploy/test` unpacks ufw and firewalld into `WINDLASS_TEST_FIREWALLS`.

use std::path::PathBuf;
use std::time::Duration;

use hickory_proto::rr::RecordType;

use super::Process;
use crate::daemon::process::{Daemon, get};
use crate::daemon::{DNS, KUBE_DNS, OBJECTS, resolve, resolve_over_tcp};
use crate::lab::Lab;
use crate::{service, with_servers};

const FLAGS: &str = "--cluster-dns=10.96.0.10,fd96::a --cluster-cidr=10.244.0.0/16,fd44::/16";
const NEW_POLICY: &str = "--permanent --new-policy=windlass-pods";
const ADD_INGRESS_ZONE: &str = "--permanent --policy=windlass-pods --add-ingress-zone=ANY";
const MORE_OBJECTS: &str = "
kind: Node
metadata: {name: there}
spec: {podCIDRs: [10.244.2.0/24]}
status: {addresses: [{type: InternalIP, address: 10.0.0.2}]}
---
kind: Pod
metadata: {name: b, namespace: default, uid: b}
spec: {nodeName: here, containers: [{name: c}]}
status: {podIPs: [{ip: 10.244.1.6}]}
---
kind: NetworkPolicy
metadata: {name: b, namespace: default}
spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{ports: [{port: 8080}]}]}
---
";

/// A node with an API server on port 6443 and another server on port 9000, and with IPv6 between its pods.
fn lab(name: &str) -> Lab {
    let lab = with_servers(name);
    for (pod, address) in [("a", "fd44:1::5"), ("b", "fd44:1::6")] {
        lab.ip("node", &format!("addr add fd44:1::1/128 dev veth{pod} nodad"));
        lab.ip("node", &format!("route add {address} dev veth{pod}"));
        lab.ip(pod, &format!("addr add {address}/128 dev eth0 nodad"));
        lab.ip(pod, "route add default via fd44:1::1 dev eth0 onlink");
    }
    lab.record("other/a", "vetha", "10.244.1.5");
    lab.record("default/b", "vethb", "10.244.1.6");
    lab.serve("b", "[fd44:1::6]:8080", "b");
    lab.serve("b", "10.244.1.6:9000", "b");
    lab.serve("node", "10.0.0.1:6443", "api");
    lab.serve("node", "10.0.0.1:9000", "node");
    lab.serve("out", "10.0.0.9:8080", "out");
    lab
}

fn start(lab: &Lab, flags: &str) -> Daemon {
    let near = "clusterIP: 10.96.0.20, externalTrafficPolicy: Local, ports: [{port: 80, nodePort: 30080}]";
    let far = service("far", "clusterIP: 10.96.0.21, ports: [{port: 81, nodePort: 30081}]", "far");
    let host = service("host", "clusterIP: 10.96.0.22, ports: [{port: 82, nodePort: 30082}]", "far");
    let api = service("kubernetes", "clusterIP: 10.96.0.1, ports: [{port: 443}]", "a");
    let objects = [
        OBJECTS,
        MORE_OBJECTS,
        &service("near", near, "b"),
        &far,
        &host.replace("10.244.2.7", "10.0.0.9"),
        &api.replace("10.244.1.5", "10.0.0.1").replace("8080", "6443"),
    ];
    let daemon = Daemon::start(lab, &objects.concat(), "", &format!("{FLAGS} {flags}"));
    daemon.wait_until("it has the policy", || {
        lab.output("nft list table ip windlass-policy").contains("10.244.1.6")
    });
    daemon
}

#[track_caller]
fn assert_pods_work(lab: &Lab) {
    for (from, to, expected) in [
        ("a", "10.244.1.6:8080", "b"),
        ("a", "[fd44:1::6]:8080", "b"),
        ("a", "10.244.2.7:8080", "far"),
        ("a", "10.0.0.9:8080", "out"),
        ("a", "10.96.0.21:81", "far"),
        ("a", "10.96.0.1:443", "api"),
        ("node", "10.244.1.5:8080", "a"),
        ("out", "10.244.1.5:8080", "a"),
        ("out", "10.0.0.1:30080", "b"),
        ("out", "10.0.0.200:80", "b"),
        ("out", "10.0.0.1:30081", "far"),
        ("out", "10.0.0.1:30082", "out"),
        // As the pod of another node reaches the API server.
        ("a", "10.0.0.1:6443", "api"),
    ] {
        let response = lab.call_within(Duration::from_secs(30), from, to);
        assert_eq!(response.map(|(name, _)| name).ok().as_deref(), Some(expected), "{from} to {to}");
    }
    for (from, server) in [("a", DNS), ("a", "[fd96::a]:53"), ("node", DNS)] {
        assert_eq!(resolve_over_tcp(lab, from, server, KUBE_DNS), "10.96.0.10");
        assert_eq!(resolve(lab, from, server, KUBE_DNS, RecordType::A), "10.96.0.10");
    }
    lab.assert_dropped(&[("a", "10.244.1.6:9000")]);
}

/// The command line that runs `command` with ufw and firewalld installed.
fn installed(lab: &Lab, command: &str) -> String {
    let default =
        || PathBuf::from(std::env::var_os("HOME").unwrap()).join(".cache/windlass/debian/firewalls");
    let packages = std::env::var_os("WINDLASS_TEST_FIREWALLS").map_or_else(default, PathBuf::from);
    assert!(packages.is_dir(), "{} is missing: run deploy/test", packages.display());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/host/installed.sh");
    format!("{script} {} {}/host {command}", packages.display(), lab.directory().display())
}

#[track_caller]
fn run(lab: &Lab, commands: &str) {
    let output = lab.output(&format!("exec 2>&1; set -e; {commands}; echo done"));
    assert!(output.ends_with("done\n"), "{commands}: {output}");
}

fn cleanup(lab: &Lab) {
    let (directory, proxy) = (lab.directory().display(), env!("CARGO_BIN_EXE_windlass-proxy"));
    let flags = format!("--cni-conf-dir={directory}/net.d --dns-state-dir={directory}/dns");
    run(lab, &format!("PATH={directory}/bin:$PATH {proxy} --cleanup {flags}"));
}

#[test]
fn pods_work_beside_a_forward_policy_of_drop_in_either_backend() {
    for backend in ["nft", "legacy"] {
        let lab = lab(&format!("docker-{backend}"));
        let both = |arguments: &str| {
            format!("iptables-{backend} -w {arguments}; ip6tables-{backend} -w {arguments}")
        };
        let daemon = start(&lab, "--manage-firewall=true");
        // Docker starts after the proxy. The administrator keeps pods from one host.
        run(
            &lab,
            &format!("iptables-{backend} -w -A FORWARD -d 10.0.0.2 -j DROP; {}", both("-P FORWARD DROP")),
        );
        daemon.wait_until("it has added the rules", || {
            lab.output(&both("-S")).matches("-j WINDLASS-").count() == 2
        });
        assert_pods_work(&lab);
        lab.assert_dropped(&[("a", "10.0.0.2:8080")]);
        drop(daemon);
        let daemon = start(&lab, "--manage-firewall=true");
        assert!(!daemon.log().contains("updated the accept rules"), "{}", daemon.log());
        drop(daemon);
        let daemon = start(&lab, "--manage-firewall=false");
        daemon.wait_until("it has removed the rules", || !lab.output(&both("-S")).contains("WINDLASS"));
        lab.assert_dropped(&[("a", "10.244.1.6:8080"), ("a", "[fd44:1::6]:8080")]);
    }
}

#[test]
fn a_table_that_iptables_cannot_read_fails_the_check_only_while_it_drops_by_default() {
    let lab = lab("unreadable");
    let chain = |policy| {
        format!(
            "nft add chain ip filter FORWARD '{{ type filter hook forward priority 0; policy {policy}; }}'"
        )
    };
    let rule = "nft add rule ip filter FORWARD ct state vmap '{ established : accept }'";
    run(&lab, &format!("nft add table ip filter; {}; {rule}", chain("accept")));
    let daemon = start(&lab, "--manage-firewall=true");
    let readyz = || lab.within("node", || get("/readyz"));
    run(&lab, &chain("drop"));
    daemon.wait_until("it is not ready", || readyz().contains("`ip filter` drops what it does not list"));
    run(&lab, &chain("accept"));
    daemon.wait_until("it is ready", || readyz().contains(" 200 "));
}

#[test]
fn pods_work_beside_ufw_and_after_it_has_flushed_the_table() {
    let lab = lab("ufw");
    let (ufw, rules) = (installed(&lab, "ufw"), || lab.output("iptables -S; ip6tables -S"));
    run(&lab, &format!("{ufw} default reject routed; {ufw} default deny outgoing; {ufw} --force enable"));
    let daemon = start(&lab, "--manage-firewall=true");
    assert_pods_work(&lab);
    lab.assert_dropped(&[("a", "10.0.0.1:9000"), ("out", "10.0.0.1:6443")]);
    drop(daemon);
    let daemon = start(&lab, "--manage-firewall=true");
    assert!(!daemon.log().contains("updated the accept rules"), "{}", daemon.log());
    // With this setting, a reload deletes all chains.
    let defaults = lab.directory().join("host/etc/default/ufw");
    run(
        &lab,
        &format!("sed -i s/^MANAGE_BUILTINS=no/MANAGE_BUILTINS=yes/ {}; {ufw} reload", defaults.display()),
    );
    daemon.wait_until("it has restored the rules", || {
        let rules = rules();
        let lines: Vec<_> = rules.lines().collect();
        let is_in_place =
            |pair: &&[&str]| pair[0].contains("-j WINDLASS-") && pair[1].contains("-after-logging-");
        lines.windows(2).filter(is_in_place).count() == 6
    });
    assert_pods_work(&lab);
    drop(daemon);
    cleanup(&lab);
    assert!(!rules().contains("WINDLASS"), "{}", rules());
}

#[test]
fn pods_work_beside_firewalld_and_after_its_reload() {
    check_firewalld("firewalld", &[]);
}

#[test]
fn a_firewalld_policy_that_an_interrupted_proxy_left_is_completed() {
    check_firewalld("incomplete", &[NEW_POLICY, ADD_INGRESS_ZONE, "--reload"]);
}

/// As after `wladm reset`, when the host joins again before firewalld has reloaded.
#[test]
fn a_firewalld_policy_that_exists_only_at_runtime_is_made_permanent() {
    let egress = "--permanent --policy=windlass-pods --add-egress-zone=ANY";
    let delete = "--permanent --delete-policy=windlass-pods";
    check_firewalld("rejoined", &[NEW_POLICY, ADD_INGRESS_ZONE, egress, "--reload", delete]);
}

/// Runs firewall-cmd with each line of `setup`, and then the proxy and its cleanup.
fn check_firewalld(name: &str, setup: &[&str]) {
    let lab = lab(name);
    let (bus, tool) = (lab.directory().join("bus.conf"), lab.directory().join("bin/firewall-cmd"));
    let config = r#"<busconfig><listen>unix:path=/run/dbus/system_bus_socket</listen><policy context="default">
        <allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"#;
    std::fs::write(&bus, config).unwrap();
    // `install` writes the script: a descriptor that another test's child inherits would make it busy.
    let script = format!("#!/bin/sh\nexec {} \"$@\"", installed(&lab, "firewall-cmd"));
    std::fs::write(lab.directory().join("script"), script).unwrap();
    run(
        &lab,
        &format!(
            "install -D {}/script {}; {}",
            lab.directory().display(),
            tool.display(),
            installed(&lab, "true")
        ),
    );
    let firewall_cmd = |arguments: &str| lab.output(&format!("{} {arguments}", tool.display()));
    let daemon = start(&lab, "--manage-firewall=false");
    let _bus = Process::start(
        &lab,
        &installed(&lab, &format!("dbus-daemon --nofork --config-file={}", bus.display())),
    );
    daemon.wait_until("D-Bus runs", || lab.directory().join("host/run/dbus/system_bus_socket").exists());
    let _firewalld =
        Process::start(&lab, &installed(&lab, "firewalld --nofork --nopid --log-target=console"));
    daemon.wait_until("firewalld runs", || firewall_cmd("--state") == "running\n");
    assert!(lab.call("a", "10.244.1.6:8080").is_err());
    firewall_cmd("--permanent --zone=trusted --add-source=192.0.2.0/24");
    for arguments in setup {
        assert_eq!(firewall_cmd(arguments), "success\n");
    }
    drop(daemon);
    let daemon = start(&lab, "--manage-firewall=true");
    assert_pods_work(&lab);
    drop(daemon);
    assert_eq!(firewall_cmd("--reload"), "success\n");
    assert_eq!(lab.responders("out", "10.244.1.5:8080", 1), ["a"], "the settings are permanent");
    assert!(lab.call("out", "10.0.0.1:9000").is_err());
    cleanup(&lab);
    for scope in ["", "--permanent"] {
        assert_eq!(firewall_cmd(&format!("{scope} --zone=trusted --list-sources")), "192.0.2.0/24\n");
    }
    assert!(!firewall_cmd("--permanent --get-policies").contains("windlass"));

    // firewalld 2 keeps the rules that pair a removed source with the zone's other sources until it reloads. The
    // cleanup does not reload, which would discard the administrator's runtime settings.
    let rules = lab.output("nft list ruleset");
    let is_pair = |rule: &str| rule.contains("192.0.2.0/24");
    assert!(rules.lines().filter(|rule| rule.contains("10.244")).all(is_pair), "{rules}");
    assert_eq!(firewall_cmd("--reload"), "success\n");
    assert!(!lab.output("nft list ruleset").contains("10.244"));
}
