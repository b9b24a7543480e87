//! Which responses to a probe prove an address.

use rcgen::KeyPair;
use wladm_host::cluster::address_proof::Response;
use wladm_host::config::Profile;
use wladm_host::pki::{Ca, Subject, new_key};

use super::*;

const ADDRESS: &str = "192.0.2.21";

fn subject(node: &str, address: &str) -> Subject {
    let addresses = vec![node.to_owned(), address.to_owned()];
    Subject { addresses, ..Subject::user(&format!("system:node:{node}"), Some("system:nodes")) }
}

fn served(ca: &Ca, node: &str, address: &str, key: &KeyPair) -> Response {
    let pem = ca.sign(&subject(node, address), key, Duration::ZERO).unwrap();
    Response::Certificate(process::tls::certificates(pem.as_bytes()).unwrap().remove(0))
}

#[test]
fn an_address_goes_to_the_host_that_responds_there() {
    let [ca, foreign] =
        ["ca"; 2].map(|name| Ca::create(name).and_then(|ca| Ca::new(&ca.public, &ca.private)).unwrap());
    let (key, other) = (new_key().unwrap(), new_key().unwrap());
    let request = Request::parse(subject("w1", ADDRESS).request(&key).unwrap().as_bytes()).unwrap();
    let usual = ClusterRecord { ca: ca.certificate.clone(), ..cluster() };
    let mut hardened = usual.clone();
    hardened.config.profile = Profile::Hardened;
    // Approved in a usual and a hardened cluster; and whether it is a renewal.
    for (what, response, approved, is_certified) in [
        ("joining", served(&foreign, "any", ADDRESS, &key), [true; 2], false),
        ("new key", served(&ca, "w1", ADDRESS, &other), [true; 2], true),
        ("second family", served(&ca, "w1", "fd00::21", &other), [true; 2], false),
        ("another node", served(&ca, "w2", ADDRESS, &other), [false; 2], false),
        ("another cluster", served(&foreign, "w1", ADDRESS, &other), [false; 2], false),
        ("garbage", Response::Certificate(vec![0].into()), [false; 2], false),
        ("no TLS", Response::NoHandshake, [false; 2], false),
        ("no kubelet", Response::Refused, [false; 2], false),
        ("behind NAT", Response::Unreachable, [true, false], false),
    ] {
        let responses = Responses::from([(ADDRESS.parse().unwrap(), response)]);
        let check = |cluster| possession::check(&request, &responses, cluster).is_ok();
        assert_eq!([&usual, &hardened].map(check), approved, "{what}");
        assert_eq!(possession::is_certified(&request, &responses, &usual), is_certified, "{what}");
    }
}

#[test]
fn only_a_claim_blocks_the_renewal_of_a_served_certificate() {
    let liar = json!({ "metadata": { "name": "w2" }, "status": { "addresses": [{ "address": ADDRESS }] } });
    let (request, nodes) = (of_node("w1", &["IP:192.0.2.21"]), [serde_json::from_value(liar).unwrap()]);
    assert!(rules::unused(&request, &nodes, &[]).is_err());
    rules::unclaimed(&request, &nodes, &[]).unwrap();
    assert!(rules::unclaimed(&request, &nodes, &[claim("w2", &[ADDRESS])]).is_err());
}

#[tokio::test]
async fn a_node_has_one_probe_at_a_time() {
    let challenge = |node: &str| Challenge { node: node.to_owned(), addresses: [].into() };
    let mut probes = Probes::default();
    assert_eq!(["w1", "w1", "w2"].map(|node| probes.start("".into(), challenge(node))), [true, false, true]);
    while probes.next().await.is_some() {}
    assert!(probes.start("".into(), challenge("w1")));
}
