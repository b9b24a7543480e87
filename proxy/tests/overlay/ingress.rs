//! The built-in ingress on `n1` as a peer of NetworkPolicies: `p2` is on its link, and `p3` behind a tunnel.

use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use nix::unistd::{Uid, setfsuid};
use windlass_proxy::pods::PodNetwork;

use super::site::{Site, nodes};
use super::{ALL, DUAL, service};

const USER: u32 = 65522;
const PEERS: &str = r#"windlass.dev/network-policy-peers:
  '[{"namespace": "windlass-ingress"}, {"namespace": "gone", "labels": {"app": "nginx"}}]'"#;
const OWN: &str = "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: windlass-ingress}}}";
const ALIAS: &str = "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: gone}},
  podSelector: {matchLabels: {app: nginx}}}";
const TARGETS: [&str; 6] = [
    "10.244.2.2:8080",
    "[fd44:2::2]:8080",
    "10.244.3.2:8080",
    "[fd44:3::2]:8080",
    "10.96.0.20:80",
    "[fd96::20]:80",
];

fn objects(annotations: &str, peers: &str) -> String {
    let pods = [(1, "other"), (2, "default"), (3, "default")].map(|(n, namespace)| {
        format!(
            "{{kind: Pod, metadata: {{name: p{n}, namespace: {namespace}}}, spec: {{nodeName: n{n}, containers: []}},
              status: {{podIPs: [{{ip: 10.244.{n}.2}}, {{ip: 'fd44:{n}::2'}}]}}}}\n---\n"
        )
    });
    let own = format!(
        "{{kind: Namespace, metadata: {{name: windlass-ingress, annotations: {{{annotations}}}}}}}\n---\n\
         {{kind: EndpointSlice, addressType: IPv4, ports: [{{port: 80}}], endpoints: [{{addresses: [10.1.0.11], nodeName: n1}}],
          metadata: {{name: n1, namespace: windlass-ingress, labels: {{kubernetes.io/service-name: windlass-ingress}}}}}}\n---\n\
         {{kind: NetworkPolicy, metadata: {{name: all, namespace: default}}, spec: {{podSelector: {{}},
          policyTypes: [Ingress, Egress], ingress: [{{from: [{peers}]}}], egress: [{{to: [{peers}]}}]}}}}"
    );
    [nodes(ALL, DUAL), service(3, ""), pods.concat(), own].concat()
}

/// The response to a connection of the ingress's user. A socket belongs to its thread's file-system user.
fn call_as_ingress(site: &Site, from: &str, to: &str, seconds: u64) -> Option<String> {
    site.lab.within(from, || {
        setfsuid(Uid::from_raw(USER));
        let mut stream =
            TcpStream::connect_timeout(&to.parse().unwrap(), Duration::from_secs(seconds)).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        Some(response)
    })
}

#[test]
fn selectors_admit_the_ingress_and_nothing_else_on_its_node() {
    let mut site = Site::new("ingress", PodNetwork::Auto, 1500);
    site.networks[0] = site.open("n1", &format!("--ingress-user={USER}"));
    site.sync(&nodes(ALL, DUAL));
    ["p1", "p2", "p3"].into_iter().for_each(|pod| site.start(pod));
    ["[::]:80", "[::]:22"].into_iter().for_each(|address| site.lab.serve("n1", address, "n1"));

    for peers in ["{ipBlock: {cidr: 10.1.0.11/32}}, {ipBlock: {cidr: 'fd44:1::1/128'}}", ALIAS, OWN] {
        site.sync(&objects(PEERS, peers));
        for to in TARGETS {
            let response = call_as_ingress(&site, "n1", to, 30).unwrap_or_else(|| panic!("{peers}: {to}"));
            assert!(response.ends_with("10.244.1.0") || response.ends_with("fd44:1::"), "{to}: {response}");
        }
    }
    assert_eq!(site.call("p2", "10.1.0.11:80"), "n1 10.244.2.2");
    assert_eq!(site.call("p2", "[fd01::11]:80"), "n1 fd44:2::2");
    let others = [("p2", "10.1.0.11:22"), ("out", "10.1.0.11:30080")];
    site.lab.assert_dropped(&[&TARGETS.map(|to| ("n1", to))[..], &others].concat());
    for from in ["p1", "n2"] {
        assert_eq!(call_as_ingress(&site, from, TARGETS[2], 1), None, "the same user in {from}");
    }
    for (annotations, peers) in
        [("", OWN), (PEERS, "{podSelector: {}}"), (PEERS, &ALIAS.replace("nginx", "x"))]
    {
        site.sync(&objects(annotations, peers));
        assert_eq!(call_as_ingress(&site, "n1", TARGETS[0], 1), None, "{annotations} {peers}");
    }
}
