//! Generated clusters whose nodes begin and cease to publish their subnets, while each proxy elects for itself.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use client::Key;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::balancer::Balancers;
use crate::pods::Nodes;

const SEEDS: u64 = 16;
const STEPS: usize = 25;
/// No node is on the last.
const SUBNETS: [&str; 5] =
    ["192.0.2.0/24", "198.51.100.0/24", "fd00:1::/64", "fd00:2::/64", "203.0.113.0/24"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// The node has no agent, or that has yet to reach the API server.
    Unpublished,
    Published,
}

#[derive(Debug)]
struct Host {
    name: String,
    stage: Stage,
    is_ready: bool,
    is_excluded: bool,
    subnets: Vec<IpNet>,
}

/// A Service's address and, with `externalTrafficPolicy: Local`, the nodes of its endpoints.
type Service = (IpAddr, Option<Vec<String>>);

#[test]
fn each_address_has_one_holder_at_every_step_and_ends_on_its_subnet() {
    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut hosts = Vec::from_iter((0..random.random_range(1..=12)).map(|number| host(random, number)));
        let services = Vec::from_iter((0..10).map(|number| service(random, number, &hosts)));
        let before = holders(&hosts, &services, seed);
        assert_eq!(before, Vec::from_iter(services.iter().map(|service| highest_hash(&hosts, service))));

        for target in [Stage::Published, Stage::Unpublished] {
            for _ in 0..STEPS {
                let index = random.random_range(0..hosts.len());
                hosts[index].stage =
                    [Stage::Unpublished, Stage::Published, target][random.random_range(0..3)];
                hosts[index].is_ready = index == 0 || random.random_bool(0.9);
                holders(&hosts, &services, seed);
            }
            for host in &mut hosts {
                (host.stage, host.is_ready) = (target, true);
            }

            let after = holders(&hosts, &services, seed);
            for (service, (before, after)) in services.iter().zip(before.iter().zip(&after)) {
                let local = Vec::from_iter(
                    pool(&hosts, service).into_iter().filter(|host| is_on_subnet(host, service)),
                );
                let is_local = |name: &String| local.iter().any(|host| host.name == *name);
                if target == Stage::Unpublished || local.is_empty() || is_local(before) {
                    assert_eq!(after, before, "seed {seed}: {service:?} has moved without need");
                } else {
                    assert!(is_local(after), "seed {seed}: {after} holds {service:?} outside its subnet");
                }
            }
        }
    }
}

fn host(random: &mut StdRng, number: usize) -> Host {
    let subnets =
        SUBNETS[..4].iter().filter(|_| random.random_bool(0.4)).map(|text| text.parse().unwrap()).collect();
    let name = format!("node{number}-{}", random.random::<u16>());
    Host { name, stage: Stage::Unpublished, is_ready: true, is_excluded: random.random_bool(0.15), subnets }
}

fn service(random: &mut StdRng, number: usize, hosts: &[Host]) -> Service {
    let subnet: IpNet = SUBNETS[number % SUBNETS.len()].parse().unwrap();
    let is_local = random.random_bool(0.3);
    let endpoints = hosts.iter().filter(|_| random.random_bool(0.4)).map(|host| host.name.clone());
    (subnet.hosts().nth(200 + number).unwrap(), is_local.then(|| endpoints.collect()))
}

fn is_on_subnet(host: &Host, (address, _): &Service) -> bool {
    host.subnets.iter().any(|subnet| subnet.contains(address))
}

/// The nodes that may hold a Service's address.
fn pool<'a>(hosts: &'a [Host], (_, endpoints): &Service) -> Vec<&'a Host> {
    let narrow = |all: Vec<&'a Host>, fits: &dyn Fn(&Host) -> bool| {
        let fitting = Vec::from_iter(all.iter().copied().filter(|host| fits(host)));
        if fitting.is_empty() { all } else { fitting }
    };
    let included = narrow(hosts.iter().filter(|host| host.is_ready).collect(), &|host| !host.is_excluded);
    narrow(included, &|host| endpoints.as_ref().is_none_or(|nodes| nodes.contains(&host.name)))
}

/// The holder without subnets. Proxies of two releases must agree on it, so this must not follow changes of the crate.
fn highest_hash<'a>(hosts: &'a [Host], service: &Service) -> &'a str {
    let order = |host: &&'a Host| {
        let hash = process::fnv::hash64(format!("{} {}", service.0, host.name).as_bytes());
        let mixed = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        (mixed ^ (mixed >> 33), &host.name)
    };
    &pool(hosts, service).into_iter().max_by_key(order).unwrap().name
}

/// Lets each proxy decide for itself, and returns the one holder of each address.
fn holders(hosts: &[Host], services: &[Service], seed: u64) -> Vec<String> {
    let objects = Vec::from_iter(hosts.iter().map(node));
    let balancers = balancers(services);
    let mut holders = vec![Vec::new(); services.len()];
    let mut taken_ranks = BTreeSet::new();
    for host in hosts {
        let nodes = Nodes::of(&objects, &host.name);
        let (held, ranks) = (balancers.held_by(&host.name, &nodes), balancers.ranks(&host.name, &nodes));
        for (service, holders) in services.iter().zip(&mut holders) {
            let is_holder = held.contains(&service.0);
            holders.extend(is_holder.then(|| host.name.clone()));

            let Some(rank) = ranks.get(&service.0) else { continue };
            assert_eq!(*rank == 0, is_holder, "seed {seed}: a restart of {host:?} would move {service:?}");
            assert!(
                taken_ranks.insert((service.0, *rank)),
                "seed {seed}: two nodes would take {service:?} at once"
            );
            let is_known = |host: &Host, is_local| {
                host.stage == Stage::Published && is_on_subnet(host, service) == is_local
            };
            let is_deaf =
                is_known(host, false) && pool(hosts, service).iter().any(|other| is_known(other, true));
            assert!(!is_deaf, "seed {seed}: {host:?} stands by for {service:?} on another link");
        }
    }

    let only = |(service, mut holders): (&Service, Vec<String>)| {
        assert_eq!(holders.len(), 1, "seed {seed}: {holders:?} hold {service:?} among {hosts:#?}");
        holders.remove(0)
    };
    services.iter().zip(holders).map(only).collect()
}

fn node(host: &Host) -> Arc<Node> {
    let subnets = Vec::from_iter(host.subnets.iter().map(ToString::to_string)).join(" ");
    let held = if host.stage == Stage::Published {
        format!("192.0.2.9,subnets={subnets}")
    } else {
        "192.0.2.9".to_owned()
    };
    let labels =
        host.is_excluded.then(|| json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""}));
    let node = json!({
        "metadata": {"name": host.name, "labels": labels, "annotations": {"windlass.dev/held-addresses": held}},
        "status": {"conditions": [{"type": "Ready", "status": if host.is_ready { "True" } else { "Unknown" }}]},
    });
    Arc::new(serde_json::from_value(node).unwrap())
}

fn balancers(services: &[Service]) -> Balancers {
    let mut balancers = Balancers::default();
    for (address, endpoints) in services {
        let policy = if endpoints.is_some() { "Local" } else { "Cluster" };
        let service = json!({
            "metadata": {},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.20", "externalTrafficPolicy": policy},
            "status": {"loadBalancer": {"ingress": [{"ip": address}]}},
        });
        let endpoints =
            endpoints.iter().flatten().map(|node| json!({"addresses": ["10.244.0.5"], "nodeName": node}));
        let slice = json!({"metadata": {}, "addressType": "IPv4", "endpoints": Vec::from_iter(endpoints)});
        balancers.update(
            &Key::new("default", address.to_string()),
            Some(&serde_json::from_value(service).unwrap()),
            &[Arc::new(serde_json::from_value(slice).unwrap())],
        );
    }
    balancers
}
