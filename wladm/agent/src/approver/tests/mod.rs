//! Which requests are approved.

mod extreme;
mod proof;

use rcgen::{CertificateParams, DnType, SanType};
use wladm_host::cluster::address_proof::Response;
use wladm_host::cluster::token::NodeScope;
use wladm_host::config::Component;
use wladm_host::node::host::Host;

use super::*;

/// `names` are `DNS:…` and `IP:…`, as openssl writes them.
fn parsed(name: &str, group: Option<&str>, names: &[&str]) -> Result<Request> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    if let Some(group) = group {
        params.distinguished_name.push(DnType::OrganizationName, group);
    }
    for name in names {
        params.subject_alt_names.push(match name.split_once(':').unwrap() {
            ("DNS", name) => SanType::DnsName(name.try_into()?),
            ("IP", address) => SanType::IpAddress(address.parse()?),
            _ => SanType::URI((*name).try_into()?),
        });
    }
    Request::parse(params.serialize_request(&wladm_host::pki::new_key()?)?.pem()?.as_bytes())
}

fn of_node(node: &str, names: &[&str]) -> Request {
    parsed(&format!("system:node:{node}"), Some("system:nodes"), names).unwrap()
}

fn cluster() -> ClusterRecord {
    let mut cluster = Host::example("/".as_ref()).cluster;
    let config = &mut cluster.config;
    config.extra_sans =
        ["*.api.example.com", "lb.example.com", "192.0.2.100", "FD00:0::1"].map(Into::into).into();
    config.virtual_ip = Some([192, 0, 2, 10].into());
    config.load_balancer_range = Some("192.0.2.200-192.0.2.250".to_owned());
    config.extra_flags.insert(Component::ControllerManager, vec!["--cluster-cidr=10.7.0.0/16".to_owned()]);
    cluster
}

fn claim(node: &str, addresses: &[&str]) -> Claim {
    let mut claim = Claim::new(node);
    claim.addresses = addresses.iter().map(|one| one.parse().unwrap()).collect();
    claim
}

#[test]
fn no_spelling_of_a_reserved_name_becomes_a_node() {
    let cluster = cluster();
    for name in ["w1", "w1.example.com", "myapi.example.com", "007", "svc"] {
        rules::joining_name(&of_node(name, &[]), &cluster).unwrap();
        rules::serving(&of_node(name, &[&format!("DNS:{name}")]), name, &cluster).unwrap();
    }
    let names = "cp1 CP1 cp1. kubernetes Kubernetes.default.svc *.default.svc kubernetes.default.svc. hook.ns.svc \
        web.ns.svc.cluster.local 1-2-3-4.ns.pod.cluster.local web.ns.svc.clusterset.local localhost a.localhost \
        a.api.example.com lb.example.com 10.96.0.1 192.0.2.11 10.96.1 0x7f.1 2130706433 a/b a_b *";
    for name in names.split(' ').chain([""]) {
        assert!(rules::joining_name(&of_node(name, &[]), &cluster).is_err(), "{name}");
        assert!(rules::serving(&of_node(name, &[&format!("DNS:{name}")]), name, &cluster).is_err(), "{name}");
    }
    // A node may be named by its address, which is then no DNS name.
    let address = "192.0.2.21";
    rules::serving(&of_node(address, &["IP:192.0.2.21"]), address, &cluster).unwrap();
    assert!(rules::serving(&of_node(address, &["DNS:192.0.2.21"]), address, &cluster).is_err());
}

#[test]
fn a_serving_certificate_has_no_reserved_address_and_no_second_name() {
    let check = |name: &str| rules::serving(&of_node("w1", &["DNS:w1", name]), "w1", &cluster());
    check("IP:192.0.2.21").and(check("IP:fd00::21")).unwrap();
    let addresses = "192.0.2.11 ::ffff:192.0.2.11 192.0.2.10 192.0.2.100 fd00::1 192.0.2.200 ::ffff:192.0.2.250 \
        10.96.0.1 10.244.3.4 10.7.0.1 127.0.0.2 ::ffff:127.0.0.1 ::1 0.0.0.0 224.0.0.1 fe80::1";
    for address in addresses.split(' ') {
        assert!(check(&format!("IP:{address}")).is_err(), "{address}");
    }
    for name in ["DNS:w2", "DNS:W1", "DNS:w1.", "DNS:192.0.2.21"] {
        assert!(check(name).is_err(), "{name}");
    }
    assert!(rules::serving(&of_node("w2", &["DNS:w1"]), "w1", &cluster()).is_err());
}

#[test]
fn what_another_node_reports_or_was_certified_for_is_taken() {
    let addresses = ["192.0.2.22", "FD00:0::22", "Host.Example.com."].map(|one| json!({ "address": one }));
    let node = json!({ "metadata": { "name": "w2", "uid": "a" }, "status": { "addresses": addresses } });
    let nodes = [serde_json::from_value(node).unwrap()];
    let mut claims = [claim("unregistered", &["192.0.2.23"]), claim("deleted", &["192.0.2.24"])];
    claims[1].node_uid = Some("b".to_owned());
    let check = |node, name| rules::unused(&of_node(node, &[name]), &nodes, &claims);
    for name in ["IP:192.0.2.22", "IP:::ffff:192.0.2.22", "IP:fd00::22", "DNS:host.example.com"] {
        assert!(check("w1", name).unwrap_err().to_string().contains("wladm node remove w2"), "{name}");
        check("w2", name).unwrap();
    }
    assert!(check("w1", "IP:192.0.2.23").is_err());
    check("w1", "IP:192.0.2.24").unwrap();
}

#[test]
fn a_node_without_a_claim_keeps_the_address_that_it_reports() {
    let node = r#"{"metadata": {"name": "w1"}, "status": {"addresses": [{"address": "w1"}, {"address": "192.0.2.21"}]}}"#;
    let check = |name| rules::unmoved(&of_node("w1", &[name]), &serde_json::from_str(node).unwrap());
    check("IP:192.0.2.21").unwrap();
    assert!(check("IP:192.0.2.99").unwrap_err().to_string().contains("address allow w1 192.0.2.99"));
}

#[test]
fn a_node_keeps_its_address_in_each_family() {
    let check = |name, held: &[&str]| rules::is_renewal(&of_node("w1", &[name]), &claim("w1", held));
    assert!(check("IP:192.0.2.21", &["192.0.2.21"]).unwrap());
    assert!(!check("IP:192.0.2.21", &[]).unwrap() && !check("DNS:w1", &[]).unwrap());
    assert!(!check("IP:fd00::21", &["192.0.2.21"]).unwrap());
    assert!(
        check("IP:192.0.2.99", &["192.0.2.21"])
            .unwrap_err()
            .to_string()
            .contains("address allow w1 192.0.2.99")
    );
}

#[test]
fn a_worker_gets_one_unproved_address_in_each_family() {
    let check = |addresses: [&str; 2]| {
        let mut responses =
            Responses::from(addresses.map(|one| (one.parse().unwrap(), Response::Unreachable)));
        responses.insert([192, 0, 2, 21].into(), Response::Certificate(Vec::new().into()));
        rules::one_per_family("w1", &rules::unproved(&responses)).is_ok()
    };
    assert!(check(["192.0.2.22", "fd00::22"]));
    assert!(!check(["192.0.2.22", "192.0.2.23"]) && !check(["fd00::22", "fd00::23"]));
}

#[test]
fn a_name_that_is_taken_needs_its_key_or_a_token_for_it() {
    let request = of_node("w1", &[]);
    let (mut own, other) = (claim("w1", &[]), claim("w1", &[]));
    own.key.clone_from(&request.key);
    for (claim, has_node, is_free) in [
        (None, false, true),
        (None, true, false),
        (Some(&other), false, false),
        (Some(&other), true, false),
        (Some(&own), false, true),
        (Some(&own), true, true),
    ] {
        let check =
            |scope| rules::joining(&request, scope, claim, has_node).map_err(|error| error.to_string());
        assert_eq!(check(NodeScope::Any).is_ok(), is_free);
        assert!(
            check(NodeScope::Any).err().is_none_or(|error| error.contains("wladm token create --node w1"))
        );
        assert!(check(NodeScope::ThisNode).is_ok() && check(NodeScope::OtherNode).is_err());
    }
    let admin = parsed("system:node:w1", Some("system:masters"), &[]).unwrap();
    assert!(rules::joining_name(&admin, &cluster()).is_err());
}

#[test]
fn a_node_gets_client_certificates_only_for_its_own_proxies() {
    let check = |name, group, names: &[&str]| rules::proxy(&parsed(name, group, names).unwrap(), "w1");
    check("windlass:ingress-proxy:w1", None, &[]).unwrap();
    assert!(check("windlass:ingress-proxy:w2", None, &[]).is_err());
    assert!(check("windlass:ingress", None, &[]).is_err());
    check(PROXY_USER, None, &[]).unwrap();
    assert!(check("admin", None, &[]).is_err());
    assert!(check(PROXY_USER, Some("system:masters"), &[]).is_err());
    assert!(check(PROXY_USER, None, &["DNS:kubernetes"]).is_err());
}

#[test]
fn a_request_is_bounded_and_its_errors_deny_it() {
    parsed("a", None, &["DNS:a"; 16]).unwrap();
    for (result, expected) in [
        (parsed("a", None, &["DNS:a"; 17]), "more than 16 subjectAltNames"),
        (parsed("a", None, &["DNS:a"; 9000]), "more than 16384 bytes"),
        (parsed("a", None, &["spiffe://a"]), "neither a DNS name"),
        (Request::parse(b"\xff"), ""),
    ] {
        let error = result.unwrap_err();
        assert!(error.to_string().contains(expected) && !is_transient(&error), "{error}");
    }
    assert!(is_transient(&anyhow::Error::from(client::Error::Protocol(String::new())).context("name")));
}

#[test]
fn a_host_that_never_registers_keeps_its_addresses_for_15_minutes_and_its_name_for_its_certificates_life() {
    let (held, released) = (claim("w1", &["192.0.2.21"]), claim("w1", &[]));
    for (claim, has_node, seconds, expected) in [
        (&held, false, 10, ClaimAction::Wait(Duration::from_secs(1))),
        (&held, false, 900, ClaimAction::Wait(Duration::from_secs(60))),
        (&held, false, 901, ClaimAction::ReleaseAddresses),
        (&held, false, -901, ClaimAction::ReleaseAddresses),
        (&held, true, 901, ClaimAction::Bind),
        (&released, false, 3600, ClaimAction::Wait(Duration::from_secs(60))),
        (&released, false, 3601, ClaimAction::Delete),
    ] {
        let now = claim.requested + SignedDuration::from_secs(seconds);
        assert_eq!(plan_pending(claim, has_node, now, Duration::from_secs(3600)), expected, "at {seconds} s");
    }
    let is_free = |claim: Claim| rules::unused(&of_node("w2", &["IP:192.0.2.21"]), &[], &[claim]).is_ok();
    assert_eq!([held, released].map(is_free), [false, true]);
}

#[test]
fn a_new_key_replaces_one_that_is_dated_ahead_and_no_old_csr_does() {
    let at = |minutes| Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes);

    for (created, requested, expected) in
        [(-5, -10, true), (-10, -5, false), (0, 600, true), (-30, 600, false), (600, 0, false)]
    {
        assert_eq!(supersedes(at(created), at(requested), at(0)), expected, "{created} {requested}");
    }
}
