//! Objects change in the middle of a sync, and the node must still end up as after a fresh start.

mod api;
mod objects;
mod stepped;

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use self::api::MemoryApi;
use self::objects::{node, pod, service, slice};
use self::stepped::SteppedProxy;
use crate::lab::Lab;

/// `WINDLASS_SEEDS` asks for another number.
const SEEDS: u64 = 3;
const ROUNDS: usize = 12;

#[test]
fn settled_rules_routes_and_addresses_equal_those_of_a_fresh_start() {
    for seed in 0..std::env::var("WINDLASS_SEEDS").map_or(SEEDS, |count| count.parse().unwrap()) {
        let mut random = StdRng::seed_from_u64(seed);
        let api = api_with_node();
        let lab = bare_node("cl");
        let mut proxy = SteppedProxy::start(&lab, &api);

        // Each round is compared, because a later change may repair what an earlier one left wrong.
        for round in 0..ROUNDS {
            let number = random.random_range(20..23);
            let mut change = || objects::change(&api, &mut random, number);
            change();
            change();
            proxy.sync(change);
            proxy.settle();

            let fresh_lab = bare_node("cf");
            let fresh_proxy = SteppedProxy::start(&fresh_lab, &api);
            let fresh = kernel_state(&fresh_lab);
            let settled = kernel_state(&lab);

            let missing = Vec::from_iter(fresh.difference(&settled));
            // A table keeps the chains that no element leads to any more.
            let extra = Vec::from_iter(settled.difference(&fresh).filter(|line| !line.starts_with("rule ")));
            assert!(
                missing.is_empty() && extra.is_empty(),
                "seed {seed}, round {round}: missing {missing:#?}, extra {extra:#?}"
            );

            // The index for reverse lookups is all that DNS derives from events.
            for address in ["10.96.0.20", "10.244.1.20", "10.244.2.7"].map(|text| text.parse().unwrap()) {
                let expected = fresh_proxy.cluster.services_at(address);
                assert_eq!(proxy.cluster.services_at(address), expected, "seed {seed}, round {round}");
            }
        }
    }
}

#[test]
fn an_address_that_arrives_during_its_services_sync_is_held() {
    let api = api_with_node();
    let lab = bare_node("ca");
    let mut proxy = SteppedProxy::start(&lab, &api);

    api.put("services", service(20, 80, None));
    proxy.sync(|| api.put("services", service(20, 80, Some("10.0.0.200"))));
    proxy.settle();

    assert!(lab.output("ip address").contains("10.0.0.200/32"));
}

#[test]
fn an_address_is_held_only_while_no_api_server_has_it() {
    let api = api_with_node();
    api.put("services", service(20, 80, Some("10.0.0.200")));
    let lab = bare_node("ck");
    let mut proxy = SteppedProxy::start(&lab, &api);

    for (server, is_held) in [("10.0.0.200", false), ("10.0.0.2", true)] {
        api.put("endpointslices", slice("kubernetes", &[server]));
        proxy.settle();
        assert_eq!(lab.output("ip address").contains("10.0.0.200/32"), is_held, "API server at {server}");
    }
}

#[test]
fn udp_flows_leave_a_pod_that_is_replaced_during_a_sync() {
    let api = api_with_node();
    let route_to = |address| {
        api.put("endpointslices", slice("web-20", &[address]));
        api.put("peerpods", pod("web", address, &[5000]));
    };
    let lab = Lab::new("cu");
    lab.serve_udp("a", "10.244.1.5:8080", "a");
    lab.serve_udp("b", "10.244.1.6:8080", "b");
    let clients = ["10.96.0.20:80", "10.0.0.1:5000"].map(|to| (lab.udp_client("node"), to));
    let responders = || clients.each_ref().map(|(client, to)| lab.query_udp(client, to));
    let mut proxy = SteppedProxy::start(&lab, &api);

    api.put("services", service(20, 80, None));
    route_to("10.244.1.5");
    proxy.sync(|| route_to("10.244.1.6"));
    assert_eq!(responders(), ["a", "a"]);

    proxy.settle();
    assert_eq!(responders(), ["b", "b"]);
}

#[test]
fn session_affinity_follows_the_nodes_zone() {
    let api = api_with_node();
    let mut sticky = service(20, 80, None);
    sticky["spec"]["sessionAffinity"] = "ClientIP".into();
    api.put("services", sticky);
    api.put("endpointslices", slice("web-20", &["10.244.1.5", "10.244.2.7"]));
    api.put("nodes", node("there", 2, "west", "True"));
    let lab = Lab::new("cz");
    lab.serve_udp("a", "10.244.1.5:8080", "east");
    lab.serve_udp("out", "10.244.2.7:8080", "west");
    let mut proxy = SteppedProxy::start(&lab, &api);

    for (zone, client) in &["west", "east"].map(|zone| (zone, lab.udp_client("b"))) {
        api.put("nodes", node("here", 1, zone, "True"));
        proxy.settle();
        assert_eq!(lab.query_udp(client, "10.96.0.20:80"), *zone);
    }
}

fn api_with_node() -> Arc<MemoryApi> {
    let api = Arc::<MemoryApi>::default();
    api.put("nodes", node("here", 1, "east", "True"));
    api
}

/// A node without pods. It has no default route, so the Service ranges get routes too.
fn bare_node(name: &str) -> Lab {
    let lab = Lab::unwired(name, &["node"]);
    lab.ip("node", "link add eth0 up type veth peer name wire");
    lab.ip("node", "link set wire up");
    lab.ip("node", "address add 10.0.0.1/24 dev eth0");
    lab
}

/// One line for each address, route, rule and set element of the node.
fn kernel_state(lab: &Lab) -> BTreeSet<String> {
    let json = |command| serde_json::from_str::<Value>(&lab.output(command)).expect(command);
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let mut state = BTreeSet::new();

    for link in items(&json("ip -4 -json address")) {
        for address in items(&link["addr_info"]) {
            state.insert(format!("address {} on {}", address["local"], link["ifname"]));
        }
    }
    for route in items(&json("ip -4 -json route")) {
        state.insert(format!(
            "route {} {} via {} {}",
            route["type"], route["dst"], route["gateway"], route["dev"]
        ));
    }

    for entry in items(&json("nft --json list ruleset")["nftables"]) {
        let (kind, object) = entry.as_object().unwrap().iter().next().unwrap();
        let prefix = format!("{kind} {} {}", object["family"], object["table"]);
        if kind == "rule" {
            state.insert(format!("{prefix} {} {}", object["chain"], object["expr"]));
        }
        state.extend(
            items(&object["elem"]).iter().map(|element| format!("{prefix} {} {element}", object["name"])),
        );
    }
    state
}
