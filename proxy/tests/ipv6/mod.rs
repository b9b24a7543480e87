//! IPv6 Services, whose longer keys take other paths through libnftables than those of IPv4.

use crate::METRICS;
use crate::cluster::cluster_of;
use crate::lab::Lab;

const NODE: &str = "kind: Node\nmetadata: {name: here}\nspec: {podCIDRs: [10.244.1.0/24, 'fd00:1::/64']}\n\
    status: {addresses: [{type: InternalIP, address: 10.0.0.1}, {type: InternalIP, address: 'fd00::1'}]}\n---\n";

/// A lab in which `out` serves at `fd00::10` to `fd00::12`.
fn with_servers(name: &str) -> Lab {
    let lab = Lab::new(name);
    lab.ip("node", "addr add fd00::1/64 dev eth0 nodad");
    lab.ip("node", "route add default via fd00::10");
    for name in ["10", "11", "12"] {
        lab.ip("out", &format!("addr add fd00::{name}/64 dev eth0 nodad"));
        lab.serve("out", &format!("[fd00::{name}]:8080"), name);
    }
    lab
}

/// A Service at `fd00:96::NUMBER`, with an endpoint at `fd00::SUFFIX` for each suffix.
fn service(number: u32, spec: &str, suffixes: impl IntoIterator<Item = u32>) -> String {
    let endpoint = |suffix| format!("{{addresses: ['fd00::{suffix}'], nodeName: here}}");
    let endpoints = Vec::from_iter(suffixes.into_iter().map(endpoint)).join(", ");
    format!(
        "kind: Service\nmetadata: {{name: s{number}, namespace: default}}\n\
         spec: {{clusterIP: 'fd00:96::{number}', {spec}}}\n\
         status: {{loadBalancer: {{ingress: [{{ip: 'fd00:200::{number}'}}]}}}}\n---\n\
         kind: EndpointSlice\n\
         metadata: {{name: s{number}, namespace: default, labels: {{kubernetes.io/service-name: s{number}}}}}\n\
         addressType: IPv6\nports: [{{port: 8080}}]\nendpoints: [{endpoints}]\n---\n"
    )
}

fn sticky(seconds: u32) -> String {
    format!("sessionAffinity: ClientIP, sessionAffinityConfig: {{clientIP: {{timeoutSeconds: {seconds}}}}}")
}

#[test]
fn session_affinity_keeps_an_ipv6_client_on_its_endpoint_until_that_is_removed() {
    let lab = with_servers("6a");
    let mut network = lab.network();
    let mut sync =
        |services: &str| lab.sync(&mut network, &cluster_of(&format!("{NODE}{services}")), &METRICS);
    let spec = format!("{}, ports: [{{port: 80, nodePort: 30080}}]", sticky(600));
    let web = service(20, &spec, [10, 11, 12]);

    sync(&web);
    let first = lab.responders("node", "[fd00:96::20]:80", 20);
    assert_eq!(first.len(), 1, "{first:?}");
    assert_eq!(lab.responders("node", "[fd00::1]:30080", 20).len(), 1);
    let map = lab.output("nft list map ip6 windlass-services affinity");
    assert!(map.contains("fd00::1 . fd00:96::20 . tcp . 80 timeout 10m "), "{map}");

    // A new chain replaces the table. The entries stay, and new clients are still recorded.
    sync(&(web + &service(21, &format!("{}, ports: [{{port: 80}}]", sticky(60)), [10, 11, 12])));
    assert_eq!(lab.responders("node", "[fd00:96::20]:80", 20), first);
    assert_eq!(lab.responders("node", "[fd00:96::21]:80", 20).len(), 1);

    sync(&service(20, &spec, [10, 11, 12].into_iter().filter(|suffix: &u32| suffix.to_string() != first[0])));
    let second = lab.responders("node", "[fd00:96::20]:80", 20);
    assert!(second.len() == 1 && second != first, "{first:?}, then {second:?}");
}

#[test]
fn every_chain_that_services_create_on_demand_loads_for_ipv6() {
    let lab = with_servers("6c");
    let mut objects = NODE.to_owned();
    for (number, affinity) in [(1, "None"), (2, "ClientIP")] {
        let spec = format!(
            "type: LoadBalancer, sessionAffinity: {affinity}, externalTrafficPolicy: Local, \
             loadBalancerSourceRanges: ['fd00::/64'], ports: [{{port: 80, nodePort: 3008{number}}}]"
        );
        objects += &service(number, &spec, 10..150);
    }
    // More timeouts than a table has chains for.
    for number in 100..170 {
        objects += &service(number, &format!("{}, ports: [{{port: 80}}]", sticky(number)), [10, 11, 12]);
    }

    lab.sync(&mut lab.network(), &cluster_of(&objects), &METRICS);

    let table = lab.output("nft list table ip6 windlass-services");
    for chain in ["admit", "spread-256", "sticky-outside-256", "sticky-node-port-outside-256"] {
        assert!(table.contains(&format!("goto {chain}")), "{chain}: {table}");
    }
    let timeouts = table.matches("chain remember-").count() - ["input", "postrouting"].len();
    assert!(timeouts > 64, "{timeouts}");
    assert_eq!(table.matches("update @affinity").count(), timeouts * ["tcp", "udp", "sctp"].len());
    assert_eq!(lab.responders("node", "[fd00:96::169]:80", 20).len(), 1);
}
