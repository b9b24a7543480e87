//! Seeded histories of allocations and releases, judged from the JSON alone.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const SEEDS: u64 = 150;
const PODS: usize = 12;
/// Of the pool's one counter, and of each device's one capacity.
const SLOTS: i64 = 6;
const MEMORY: i64 = 4;

fn device(name: usize, rng: &mut StdRng) -> Value {
    let consumes =
        json!([{"counterSet": "set", "counters": {"slots": {"value": rng.random_range(0..3).to_string()}}}]);
    let node_selection = [json!({"nodeName": "a"}), json!({"nodeName": "b"}), json!({"allNodes": true})];
    let mut device = node_selection[rng.random_range(0..3)].clone();
    device["name"] = name.to_string().into();
    device["attributes"] = json!({"numa": {"int": rng.random_range(0..3)}});
    device["capacity"] = json!({"memory": {"value": MEMORY.to_string()}});
    device["allowMultipleAllocations"] = rng.random_bool(0.3).into();
    device["consumesCounters"] = consumes;
    device["taints"] =
        if rng.random_bool(0.1) { json!([{"key": "k", "effect": "NoSchedule"}]) } else { json!([]) };
    device
}

fn random_claim(name: &str, rng: &mut StdRng) -> Value {
    let requests: Vec<_> = (0..rng.random_range(1..3))
        .map(|index| {
            let expression = format!("device.attributes['d.test'].numa != {}", rng.random_range(0..4));
            let capacity = json!({"requests": {"memory": rng.random_range(1..4).to_string()}});
            request(&format!("r{index}"), json!({"count": rng.random_range(1..3), "capacity": capacity, "selectors": [{"cel": {"expression": expression}}]}))
        })
        .collect();
    let constraints = [
        json!([]),
        json!([{"matchAttribute": "d.test/numa"}]),
        json!([{"distinctAttribute": "d.test/numa"}]),
    ];
    claim(name, json!({"requests": requests, "constraints": constraints[rng.random_range(0..3)]}))
}

fn number(text: &Value) -> i64 {
    text.as_str().unwrap().parse().unwrap()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}

/// The request and the device of each result.
type Grants<'a> = Vec<(&'a Value, &'a Value)>;

/// Whether one claim has what it asked for, on this node.
fn is_satisfied(claim: &Value, grants: &Grants<'_>, node: &str) -> bool {
    let numa = |device: &Value| device["attributes"]["numa"]["int"].to_string();
    let is_served = |request: &Value| {
        let own: Vec<_> =
            grants.iter().filter(|(other, _)| *other == request).map(|(_, device)| *device).collect();
        let names: BTreeSet<_> = own.iter().map(|device| device["name"].as_str()).collect();
        let expression = request["exactly"]["selectors"][0]["cel"]["expression"].as_str().unwrap();
        let suits = |device: &&Value| {
            !expression.ends_with(&numa(device))
                && items(&device["taints"]).is_empty()
                && (device["allNodes"] == true || device["nodeName"] == node)
        };
        request["exactly"]["count"] == own.len() && names.len() == own.len() && own.iter().all(suits)
    };
    let values: BTreeSet<_> = grants.iter().map(|(_, device)| numa(device)).collect();
    let constraint = &claim["spec"]["devices"]["constraints"][0];
    items(&claim["spec"]["devices"]["requests"]).iter().all(is_served)
        && (constraint["matchAttribute"].is_null() || values.len() == 1)
        && (constraint["distinctAttribute"].is_null() || values.len() == grants.len())
}

/// Whether no device, capacity or counter is given more than once.
fn is_within_supply<'a>(grants: impl Iterator<Item = &'a (&'a Value, &'a Value)>) -> bool {
    let mut used = BTreeMap::new();
    for (request, device) in grants {
        let is_shared = device["allowMultipleAllocations"] == true;
        let memory =
            if is_shared { number(&request["exactly"]["capacity"]["requests"]["memory"]) } else { MEMORY };
        let slots = number(&device["consumesCounters"][0]["counters"]["slots"]["value"]);
        used.entry(device["name"].as_str()).or_insert((0, slots)).0 += memory;
    }
    used.values().all(|(memory, _)| *memory <= MEMORY)
        && used.values().map(|(_, slots)| slots).sum::<i64>() <= SLOTS
}

/// Whether any assignment of devices would do, by trying all.
fn is_possible(claim: &Value, devices: &[Value], held: &Grants<'_>, node: &str) -> bool {
    let requests = items(&claim["spec"]["devices"]["requests"]).iter();
    let places: Vec<_> = requests
        .flat_map(|request| vec![request; request["exactly"]["count"].as_u64().unwrap() as usize])
        .collect();
    (0..devices.len().pow(places.len() as u32)).any(|code| {
        let chosen = (0..).map(|digit| &devices[code / devices.len().pow(digit) % devices.len()]);
        let grants: Grants<'_> = places.iter().copied().zip(chosen).collect();
        is_satisfied(claim, &grants, node) && is_within_supply(held.iter().chain(&grants))
    })
}

/// Returns how many pods got their devices and how many did not.
fn history(seed: u64) -> (usize, usize) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let devices: Vec<_> = (0..6).map(|name| device(name, rng)).collect();
    let claims: Vec<_> = (0..PODS * 2).map(|name| random_claim(&name.to_string(), rng)).collect();
    let mut pool = slice("pool", devices.clone().into());
    (pool["spec"]["nodeName"], pool["spec"]["perDeviceNodeSelection"]) = (Value::Null, true.into());
    pool["spec"]["sharedCounters"] =
        json!([{"name": "set", "counters": {"slots": {"value": SLOTS.to_string()}}}]);
    let cluster = snapshot_with(
        ["a", "b"].map(|name| node(name, json!({}))),
        &[&[class(), pool], &claims[..]].concat(),
    );
    let (mut held, mut placed) = (Vec::<(Reservation, Grants<'_>)>::new(), 0);
    for pod in 0..PODS {
        let names: Vec<_> = (0..rng.random_range(1..3)).map(|index| (pod * 2 + index).to_string()).collect();
        let (names, node) =
            (names.iter().map(String::as_str).collect::<Vec<_>>(), &cluster.nodes[rng.random_range(0..2)]);
        let plan = reserve(&claiming(&names), &cluster.devices, node);
        if plan.is_none() && names.len() == 1 && seed.is_multiple_of(10) {
            let all: Grants<'_> = held.iter().flat_map(|(_, grants)| grants.clone()).collect();
            assert!(
                !is_possible(&claims[pod * 2], &devices, &all, node.name()),
                "seed {seed}: pod {pod} could have had devices"
            );
        }
        placed += usize::from(plan.is_some());
        let mut inventory = cluster.devices.inventory.write();
        for reservation in plan.unwrap_or_default().claims {
            let (claim, allocation) = (
                &claims[reservation.claim.name().parse::<usize>().unwrap()],
                reservation.allocation.clone().unwrap(),
            );
            let grants = results(&allocation).iter().map(|result| {
                let request = items(&claim["spec"]["devices"]["requests"])
                    .iter()
                    .find(|request| request["name"] == result.request);
                (request.unwrap(), &devices[result.device.parse::<usize>().unwrap()])
            });
            let grants = grants.collect();
            assert!(is_satisfied(claim, &grants, node.name()), "seed {seed}: {claim} got {allocation:?}");
            inventory.assume(&reservation.claim.key(), allocation.clone());
            // Some are stored, before or after their write is known to be over; the others stay in flight.
            if rng.random_bool(0.6) {
                let mut stored = ResourceClaim::clone(&reservation.claim);
                stored.metadata.resource_version = Some("2".to_owned());
                stored.status.get_or_insert_default().allocation = Some(AllocationResult::clone(&allocation));
                inventory.set_claim(&Arc::new(stored), false);
            }
            if rng.random_bool(0.6) {
                inventory.finish(
                    &reservation.claim.key(),
                    &allocation,
                    Some(ClaimVersion::over(&reservation.claim)),
                );
            }
            held.push((reservation, grants));
        }
        assert!(
            is_within_supply(held.iter().flat_map(|(_, grants)| grants)),
            "seed {seed}: over-allocated by pod {pod}"
        );
        if !held.is_empty() && rng.random_bool(0.4) {
            let (Reservation { claim, allocation }, _) = held.swap_remove(rng.random_range(0..held.len()));
            inventory.set_claim(&claim, true);
            inventory.finish(&claim.key(), &allocation.unwrap(), Some(ClaimVersion::over(&claim)));
        }
    }
    (placed, PODS - placed)
}

#[test]
fn nothing_is_over_allocated_every_constraint_holds_and_no_solution_is_missed() {
    let (placed, rejected) = (0..SEEDS).map(history).fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    assert!(
        placed > 200 && rejected > 200,
        "the histories prove little: {placed} placed, {rejected} rejected"
    );
}
