//! Large and odd objects: rules and DNS responses cost linearly, and an object past a limit affects no other.

use hickory_proto::rr::{Name, RecordType};
use serde_json::{Value, json};

use super::guards::{cluster, rules, update};
use crate::cluster::Cluster;
use crate::dns::{Answer, Zone};
use crate::services::{Exposure, FrontendDigests, Frontends, LocalNode};

#[global_allocator]
static ALLOCATOR: extremes::Allocator = extremes::Allocator;

fn list(count: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..count).map(item).collect()
}

fn address(prefix: &str, number: usize) -> String {
    format!("{prefix}.{}.{}", number / 256, number % 256)
}

fn ports(count: usize) -> Value {
    list(count, |n| json!({"name": format!("p{n}"), "port": 1 + 2 * n, "protocol": "UDP"}))
}

fn service(spec: Value) -> Value {
    json!({"kind": "Service", "metadata": {"namespace": "a", "name": "s"}, "spec": spec})
}

fn slice(port_count: usize, endpoints: usize) -> Value {
    json!({
        "kind": "EndpointSlice", "metadata": {"namespace": "a", "name": "s", "labels": {"kubernetes.io/service-name": "s"}},
        "addressType": "IPv4", "ports": ports(port_count),
        "endpoints": list(endpoints, |n| json!({"addresses": [address("10.245", n)]})),
    })
}

fn pod(number: usize, node: &str, ports: Value) -> Value {
    json!({
        "kind": "Pod", "metadata": {"namespace": "a", "name": format!("p{number}")},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": ports}]},
        "status": {"podIPs": [{"ip": address("10.244", 258 + number)}]},
    })
}

fn policy(name: &str, peers: Value, ports: Value) -> Value {
    let spec =
        json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": peers, "ports": ports}]});
    json!({"kind": "NetworkPolicy", "metadata": {"namespace": "a", "name": name}, "spec": spec})
}

fn blocks(count: usize) -> Value {
    list(count, |n| json!({"ipBlock": {"cidr": format!("{}/32", address("198.18", 2 * n))}}))
}

fn numbered(count: usize) -> Value {
    list(count, |n| json!({"port": 1 + 2 * n}))
}

fn lookup(cluster: &Cluster, name: &str, kind: RecordType) -> usize {
    match Zone::new("cluster.local").unwrap().answer(cluster, &Name::from_ascii(name).unwrap(), kind) {
        Answer::Records(records, _) => records.len(),
        _ => 0,
    }
}

/// Everything that the proxy derives from the objects.
fn derive(objects: &[Value]) -> (String, Vec<String>) {
    let (cluster, key) = (cluster(objects), client::Key::new("a", "s"));
    for name in
        ["s.a.svc.cluster.local.", "_p0._udp.s.a.svc.cluster.local.", "10-245-0-0.s.a.svc.cluster.local."]
    {
        [RecordType::A, RecordType::SRV].into_iter().for_each(|kind| _ = lookup(&cluster, name, kind));
    }
    lookup(&cluster, "0.0.245.10.in-addr.arpa.", RecordType::PTR);
    let (service, slices) = (cluster.services.get(&key), cluster.slices_of(&key));
    let exposure = service.as_deref().map(Exposure::requested).unwrap_or_default();
    FrontendDigests::default().update(
        &key,
        service.as_deref().map(|service| (service, &exposure)),
        &slices,
        &LocalNode::default(),
        &mut Frontends::default(),
    );
    update(&mut rules(), &cluster)
}

/// The number of elements that the ruleset adds to a set and its shards.
fn size(text: &str, set: &str) -> usize {
    let is_own = |name: &str| name.trim_end_matches(char::is_numeric).trim_end_matches('-') == set;
    let lines = text.lines().filter(|line| line.starts_with("add element ip "));
    lines.filter(|line| line.split(' ').nth(4).is_some_and(is_own)).map(|line| line.split(", ").count()).sum()
}

#[test]
fn generated_objects_become_rules_and_records() {
    extremes::check(&["Service", "EndpointSlice", "NetworkPolicy", "Pod", "Node"], derive_generated);
}

#[test]
fn generated_products_cost_linearly() {
    extremes::check_products(&["Service", "EndpointSlice", "NetworkPolicy"], derive_generated);
}

/// Derives from a generated object, beside those that it needs to have an effect.
fn derive_generated(generated: &Value) {
    let (mut generated, mut beside) = (generated.clone(), vec![pod(0, "here", json!([]))]);
    let kind = generated["kind"].as_str().unwrap().to_owned();
    generated["metadata"]["name"] = "s".into();
    generated["metadata"]["namespace"] = if kind == "Node" { "" } else { "a" }.into();
    match kind.as_str() {
        "Service" => {
            if generated["spec"]["clusterIP"] != "None" {
                generated["spec"]["clusterIP"] = "10.96.0.20".into();
                generated["spec"]["clusterIPs"] = json!(["10.96.0.20", "fd00:96::20"]);
            }
            beside.push(slice(1, 2));
        }
        "EndpointSlice" => {
            generated["metadata"]["labels"]["kubernetes.io/service-name"] = "s".into();
            let port = &generated["ports"][0];
            let ports = [json!({"name": port["name"], "protocol": port["protocol"], "port": 80})];
            derive(&[service(json!({"clusterIP": "None"})), generated.clone()]);
            beside.push(service(json!({"clusterIP": "10.96.0.20", "ports": ports})));
        }
        "NetworkPolicy" => generated["spec"]["podSelector"] = json!({}),
        "Pod" => {
            generated["spec"]["nodeName"] = "here".into();
            generated["status"] = json!({"podIPs": [{"ip": "10.244.1.9"}]});
            beside.push(policy("named", json!([{"podSelector": {}}]), json!([{"port": "web"}])));
        }
        _ => {}
    }
    beside.push(generated);
    derive(&beside);
}

#[test]
fn ports_times_addresses_are_bounded() {
    let external = list(500, |n| address("198.18", n).into());
    let (text, events) =
        derive(&[service(json!({"clusterIP": "10.96.0.20", "ports": ports(500), "externalIPs": external}))]);
    assert_eq!((size(&text, "unserved"), &events[..]), (500 * (1 + 8), &["s LimitExceeded".to_owned()][..]));
}

#[test]
fn past_the_limit_every_port_keeps_some_endpoints() {
    let (text, events) =
        derive(&[service(json!({"clusterIP": "10.96.0.20", "ports": ports(400)})), slice(400, 400)]);
    assert_eq!((size(&text, "services"), size(&text, "endpoints")), (400, 400 * (32_768 / 400)));
    assert_eq!(events, ["s LimitExceeded"]);
}

#[test]
fn past_the_limit_fewer_source_ranges_are_admitted() {
    let ranges = list(200, |n| format!("{}/32", address("198.18", 2 * n)).into());
    let mut service =
        service(json!({"clusterIP": "10.96.0.20", "ports": ports(200), "loadBalancerSourceRanges": ranges}));
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.200"}]}});
    let (text, events) = derive(&[service]);
    assert_eq!((size(&text, "restricted"), size(&text, "admitted")), (200, 200 * (16_384 / 200)));
    assert_eq!(events, ["s LimitExceeded"]);
}

#[test]
fn a_table_has_few_chains_whatever_its_services() {
    let mut objects = Vec::new();
    for number in 0..200 {
        let (name, config) = (format!("s{number}"), json!({"clientIP": {"timeoutSeconds": 1000 + number}}));
        let mut pair = [
            service(json!({"ports": ports(1), "sessionAffinity": "ClientIP"})),
            slice(1, if number == 0 { 3000 } else { 1 }),
        ];
        pair[0]["spec"]["clusterIP"] = address("10.97", number).into();
        pair[0]["spec"]["sessionAffinityConfig"] = config;
        pair[1]["metadata"]["labels"]["kubernetes.io/service-name"] = name.as_str().into();
        pair.iter_mut().for_each(|one| one["metadata"]["name"] = name.as_str().into());
        objects.extend(pair);
    }
    let (text, _) = derive(&objects);
    assert_eq!(text.matches("  chain sticky-").count(), 128 + 1);
    assert!(text.matches("  chain remember-1").chain(text.matches("  chain remember-2")).count() <= 64 + 2);
}

#[test]
fn a_policy_past_a_limit_admits_nothing_and_the_others_hold() {
    let small = policy("small", json!([{"ipBlock": {"cidr": "192.0.2.0/24"}}]), numbered(1));
    let holes = list(1000, |n| format!("{n:x}::1/128").into());
    let pods: Vec<_> = (0..40).map(|n| pod(n, if n == 0 { "here" } else { "there" }, json!([]))).collect();
    let wide = json!({"matchExpressions": [{"key": "a", "operator": "NotIn", "values": list(30_000, |n| format!("v{n}").into())}]});
    let mut dual = pods.clone();
    dual[0]["status"]["podIPs"] = json!([{"ip": "10.244.1.2"}, {"ip": "fd00::2"}]);
    for large in [
        policy("large", blocks(300), numbered(300)),
        policy("large", blocks(1), numbered(2501)),
        policy("large", json!([{"podSelector": {}}]), numbered(2000)),
        policy("large", json!([{"podSelector": wide}]), numbered(1)),
        policy("large", json!([{"ipBlock": {"cidr": "::/0", "except": holes}}]), numbered(1)),
    ] {
        let (text, events) = derive(&[&dual[..], &[large.clone(), small.clone()]].concat());
        assert_eq!(events, ["large LimitExceeded"]);
        assert_eq!([size(&text, "egress-ranges"), size(&text, "egress-ports")], [1, 0]);
        assert!(!text.contains("ip6 windlass-policy egress-ranges"));
        assert_eq!(size(&derive(&[&dual[..], &[large]].concat()).0, "isolated-egress"), 1);
    }
}

#[test]
fn a_port_range_counts_by_its_prefixes() {
    // 1024-2047 is one prefix, and 1-65534 is 30.
    for (first, last, elements, expected) in
        [(1024, 2047, 13_000, &[][..]), (1, 65_534, 0, &["p LimitExceeded"])]
    {
        let policy = policy("p", blocks(1000), json!([{"port": first, "endPort": last}]));
        let (text, events) =
            derive(&Vec::from_iter((0..13).map(|n| pod(n, "here", json!([]))).chain([policy])));
        assert_eq!(events, expected);
        assert_eq!(size(&text, "egress-ranges"), elements);
    }
}

#[test]
fn egress_to_dns_and_the_internet_fits_on_a_full_node() {
    let private = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16"];
    let policies = [
        policy("dns", json!([]), json!([{"port": 53}, {"port": 53, "protocol": "UDP"}])),
        policy("internet", json!([{"ipBlock": {"cidr": "0.0.0.0/0", "except": private}}]), json!([])),
    ];
    let (text, events) = derive(&Vec::from_iter((0..110).map(|n| pod(n, "here", json!([]))).chain(policies)));
    assert_eq!((size(&text, "isolated-egress"), events), (110, vec![]));
}

#[test]
fn namespaces_share_the_ranges_of_a_node() {
    // Each namespace has a pod, and a policy of so many ipBlocks and ports.
    for (sizes, rejected) in [
        (&[(200, 200), (100, 100)][..], &[][..]),
        (&[(200, 200), (150, 100)], &[0]),
        (&[(1, 1), (1, 2500), (1, 2500), (1, 2500), (1, 2499)], &[]),
        (&[(1, 2), (1, 2500), (1, 2500), (1, 2499), (1, 2500)], &[1, 2, 4]),
    ] {
        let objects = sizes.iter().enumerate().flat_map(|(number, (ranges, ports))| {
            let policy = policy(&format!("n{number}"), blocks(*ranges), numbered(*ports));
            [pod(number, "here", json!([])), policy].map(|mut object| {
                object["metadata"]["namespace"] = format!("n{number}").into();
                object
            })
        });
        let (text, events) = derive(&objects.collect::<Vec<_>>());
        assert_eq!(events, Vec::from_iter(rejected.iter().map(|number| format!("n{number} LimitExceeded"))));
        let kept = sizes.iter().enumerate().filter(|(number, _)| !rejected.contains(number));
        assert_eq!(
            size(&text, "egress-ranges"),
            kept.map(|(_, (ranges, ports))| ranges * ports).sum::<usize>()
        );
    }
}

#[test]
fn nested_ranges_and_named_ports_cost_linearly() {
    let here = || pod(0, "here", json!([]));
    let nested = |n| {
        let outer = policy("outer", json!([{"ipBlock": {"cidr": "0.0.0.0/0"}}]), numbered(n));
        vec![here(), outer, policy("inner", blocks(n), json!([{"port": 60_000}]))]
    };
    extremes::assert_linear("ports around ipBlocks", 100, nested, |objects| _ = derive(&objects[..]));
    let named = |n| {
        let pods = (1..n).map(|n| pod(n, "there", json!([{"name": format!("p{n}"), "containerPort": 80}])));
        let names = list(n, |n| json!({"port": format!("p{n}")}));
        pods.chain([here(), policy("named", json!([]), names)]).collect::<Vec<_>>()
    };
    extremes::assert_linear("named ports and pods", 50, named, |objects| _ = derive(&objects[..]));
}

#[test]
fn a_dns_response_is_bounded() {
    let cluster = cluster(&[service(json!({"clusterIP": "None"})), slice(300, 5000)]);
    let name = "s.a.svc.cluster.local.";
    assert_eq!([RecordType::A, RecordType::SRV].map(|kind| lookup(&cluster, name, kind)), [4096, 4096]);
    assert_eq!(lookup(&cluster, &format!("10-245-19-135.{name}"), RecordType::A), 1);
}

/// In place of a fuzz target, which would have to build hickory.
#[test]
fn no_word_of_a_corefile_or_hosts_file_breaks_its_parser() {
    let text = "a.test:53 { \n hosts /etc/coredns/custom/h a.test { \n 192.0.2.1 b.a.test \n ttl 5 \n } \n \
        forward . 192.0.2.2 { \n except c.a.test \n } \n rewrite name exact d.a.test e.test \n \
        rewrite name regex (.*) {1}.test answer auto \n template IN A a.test { \n match (.*) \n \
        answer \"{{ .Name }} 5 IN A {{ index .Match 1 }}\" \n } \n } | fd00::1 f.a.test *.a.test";
    let (words, zone) = (Vec::from_iter(text.split(' ')), Zone::new("cluster.local").unwrap());
    let problems = |text: &str| {
        let data =
            ["a.server", "h"].into_iter().zip(text.split('|')).map(|(key, text)| (key.into(), text.into()));
        crate::dns::CustomConfig::parse(data.collect(), &zone, &[]).1
    };
    assert_eq!(problems(text), [""; 0]);
    let long = ["é", "a", "a.", "{ "].map(|unit| unit.repeat(300));
    let odd = [
        "",
        "\"",
        "\"\"",
        "\\",
        "\\999",
        "\0",
        "*",
        "..",
        ":",
        "%",
        "#",
        "-1",
        "::/0",
        "10.0.0.0/8",
        "dns://",
    ];
    for word in odd.into_iter().chain(long.iter().map(String::as_str)).chain(words.iter().copied()) {
        for index in 0..words.len() {
            let text = [&words[..index], &[word], &words[index + 1..]].concat().join(" ");
            assert!(problems(&text).concat().len() < 4096, "the event of {text:?} is too long");
        }
    }
}
