//! Allocation through the plugin, on tables of slices and claims.

mod properties;

use serde_json::{Value, json};

use super::*;
use crate::cache::Cluster;
use crate::framework::{ScheduleResult, schedule_pod};
use crate::node::PodInfo;
use crate::plugins::default_profile;
use crate::plugins::dynamic_resources::{blocking_claim, reserve};
use crate::tests::{node, pod, pod_with, reasons, snapshot_with};

const NONE_LEFT: &str = "cannot allocate all claims";

pub(crate) fn class() -> Value {
    json!({"kind": "DeviceClass", "metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}})
}

/// The only slice of a pool, both named after their node.
pub(crate) fn slice(node: &str, devices: Value) -> Value {
    json!({"kind": "ResourceSlice", "metadata": {"name": node}, "spec": {
        "driver": "d.test", "nodeName": node, "pool": {"name": node, "generation": 1, "resourceSliceCount": 1}, "devices": devices}})
}

pub(crate) fn claim(name: &str, devices: Value) -> Value {
    json!({"kind": "ResourceClaim", "metadata": {"name": name, "namespace": "default", "uid": name, "resourceVersion": "1"},
        "spec": {"devices": devices}})
}

/// A request for the class `gpu`.
pub(crate) fn request(name: &str, mut exactly: Value) -> Value {
    exactly["deviceClassName"] = "gpu".into();
    json!({"name": name, "exactly": exactly})
}

/// The rule `hot`, whose taint has that key.
pub(crate) fn rule(selector: Value, effect: &str) -> Value {
    json!({"kind": "DeviceTaintRule", "metadata": {"name": "hot"},
        "spec": {"deviceSelector": selector, "taint": {"key": "hot", "effect": effect}}})
}

pub(super) fn claiming(claims: &[&str]) -> PodInfo {
    let claims: Vec<_> = claims.iter().map(|name| json!({"name": name, "resourceClaimName": name})).collect();
    pod_with("p", json!({}), json!({"resourceClaims": claims}))
}

fn holding(name: &str, mut result: Value) -> Value {
    (result["driver"], result["pool"]) = ("d.test".into(), "a".into());
    let mut claim = claim(name, json!({}));
    claim["status"] = json!({"allocation": {"devices": {"results": [result]}}});
    claim
}

fn with(mut object: Value, pointer: &str, value: Value) -> Value {
    *pointer.split('.').fold(&mut object, |part, name| &mut part[name]) = value;
    object
}

fn cluster(objects: &[Value]) -> Cluster {
    let nodes = ["a", "b"].map(|name| node(name, json!({"labels": {"rack": name}})));
    snapshot_with(nodes, &[&[class()], objects].concat())
}

/// What the claim `c` gets on the node `a`.
fn allocation(objects: &[Value], devices: Value) -> Result<AllocationResult, String> {
    let (cluster, pod) = (cluster(&[objects, &[claim("c", devices)]].concat()), claiming(&["c"]));
    let plan = reserve(&pod, &cluster.devices, &cluster.nodes[0])
        .ok_or_else(|| reasons(&pod, &cluster).remove(0))?;
    Ok(AllocationResult::clone(plan.claims[0].allocation.as_ref().expect("a new allocation")))
}

/// As `request=device ...`, or why there is none.
fn outcome(objects: &[Value], devices: Value) -> String {
    allocation(objects, devices).map_or_else(
        |why| why,
        |allocation| {
            results(&allocation)
                .iter()
                .map(|one| format!("{}={}", one.request, one.device))
                .collect::<Vec<_>>()
                .join(" ")
        },
    )
}

fn one(exactly: Value) -> Value {
    json!({"requests": [request("r", exactly)]})
}

fn cel(expression: &str) -> Value {
    json!([{"cel": {"expression": expression}}])
}

/// Devices `d0`, `d1`, ... with these values of the attribute `numa`.
fn numa(values: impl IntoIterator<Item = i64>) -> Value {
    let devices = values.into_iter().enumerate();
    slice(
        "a",
        devices
            .map(|(index, numa)| json!({"name": format!("d{index}"), "attributes": {"numa": {"int": numa}}}))
            .collect(),
    )
}

#[test]
fn requests_take_free_devices_that_their_selectors_choose() {
    let objects = [
        numa([0, 0, 1, 1]),
        holding("other", json!({"device": "d0"})),
        holding("admin", json!({"device": "d2", "adminAccess": true})),
    ];
    let is = |numa: u8| cel(&format!("device.attributes['d.test'].numa == {numa}"));
    for (exactly, expected) in [
        (json!({}), "r=d1"),
        (json!({"count": 3}), "r=d1 r=d2 r=d3"),
        (json!({"count": 4}), NONE_LEFT),
        (
            json!({"count": 33}),
            "claim default/c: number of requested devices 33 exceeds the claim limit of 32",
        ),
        (json!({"selectors": is(1)}), "r=d2"),
        (json!({"allocationMode": "All", "selectors": is(1)}), "r=d2 r=d3"),
        (json!({"allocationMode": "All", "selectors": is(0)}), NONE_LEFT),
        (json!({"allocationMode": "All", "selectors": is(7)}), NONE_LEFT),
        (json!({"allocationMode": "All", "selectors": is(0), "adminAccess": true}), "r=d0 r=d1"),
        (
            json!({"selectors": cel("device.attributes['d.test'].absent")}),
            "claim default/c: selector #0: CEL runtime error: no such key: absent",
        ),
    ] {
        assert_eq!(outcome(&objects, one(exactly.clone())), expected, "{exactly}");
    }
    let unknown = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "tpu"}}]});
    assert_eq!(outcome(&objects, unknown), "request r: device class tpu does not exist");
}

#[test]
fn constraints_make_the_search_go_back() {
    let first = json!([{"name": "many", "deviceClassName": "gpu", "count": 3}, {"name": "few", "deviceClassName": "gpu", "count": 2}]);
    let pair = json!([request("x", json!({})), request("y", json!({}))]);
    let alternatives = json!([{"name": "r", "firstAvailable": first}]);
    let matching = |requests: &[&str]| json!([{"matchAttribute": "d.test/numa", "requests": requests}]);
    for (values, requests, constraints, expected) in [
        ([0, 1, 1], &pair, matching(&[]), "x=d1 y=d2"),
        ([0, 1, 2], &pair, matching(&[]), NONE_LEFT),
        ([0, 1, 2], &pair, matching(&["x"]), "x=d0 y=d1"),
        ([0, 0, 1], &pair, json!([{"distinctAttribute": "d.test/numa"}]), "x=d0 y=d2"),
        ([0, 0, 0], &pair, json!([{"matchAttribute": "other.test/numa"}]), NONE_LEFT),
        ([0, 1, 1], &alternatives, json!([]), "r/many=d0 r/many=d1 r/many=d2"),
        ([0, 1, 1], &alternatives, matching(&["r"]), "r/few=d1 r/few=d2"),
        ([0, 1, 1], &alternatives, matching(&["r/many"]), "r/few=d0 r/few=d1"),
    ] {
        let devices = json!({"requests": requests, "constraints": constraints});
        assert_eq!(outcome(&[numa(values)], devices.clone()), expected, "{values:?} {devices}");
    }
}

#[test]
fn only_the_complete_newest_generation_of_a_pool_counts() {
    let part = |name: &str, device: &str, generation: u8, count: u8| {
        let pool = json!({"name": "a", "generation": generation, "resourceSliceCount": count});
        with(with(slice("a", json!([{"name": device}])), "metadata.name", name.into()), "spec.pool", pool)
    };
    let (any, all) = (json!({}), json!({"allocationMode": "All"}));
    for (slices, exactly, expected) in [
        ([part("s1", "old", 1, 1), part("s2", "new", 2, 1)], &all, "r=new"),
        ([part("s1", "old", 1, 1), part("s2", "new", 2, 2)], &any, NONE_LEFT),
        (
            [part("s1", "x", 2, 3), part("s2", "y", 2, 3)],
            &all,
            "claim default/c, request r: asks for all devices, but resource pool d.test/a is currently being updated",
        ),
        ([part("s1", "x", 2, 2), part("s2", "y", 2, 2)], &all, "r=x r=y"),
        ([part("s1", "x", 2, 2), with(part("s2", "y", 2, 2), "spec.nodeName", "b".into())], &all, "r=x"),
        ([part("s1", "x", 2, 2), part("s2", "x", 2, 2)], &any, "invalid resource pools were encountered"),
    ] {
        assert_eq!(outcome(&slices, one(exactly.clone())), expected, "{slices:?}");
    }
}

#[test]
fn a_tainted_device_needs_a_toleration() {
    for (effect, tolerations, expected) in [
        ("NoSchedule", json!([]), NONE_LEFT),
        ("NoExecute", json!([{"key": "hot", "operator": "Exists", "effect": "NoSchedule"}]), NONE_LEFT),
        ("NoExecute", json!([{"key": "hot", "operator": "Exists"}]), "r=d"),
        ("None", json!([]), "r=d"),
    ] {
        let tainted = slice("a", json!([{"name": "d", "taints": [{"key": "hot", "effect": effect}]}]));
        assert_eq!(outcome(&[tainted], one(json!({"tolerations": tolerations}))), expected, "{effect}");
    }
}

#[test]
fn a_rule_taints_the_devices_that_it_selects() {
    let tolerant = json!([{"key": "hot", "operator": "Exists"}]);
    for (selector, effect, tolerations, expected) in [
        (Value::Null, "NoSchedule", &Value::Null, "r=d0"),
        (json!({}), "NoSchedule", &Value::Null, NONE_LEFT),
        (json!({}), "NoExecute", &Value::Null, NONE_LEFT),
        (json!({}), "NoExecute", &tolerant, "r=d0"),
        (json!({}), "None", &Value::Null, "r=d0"),
        (json!({"device": "d0"}), "NoSchedule", &Value::Null, "r=d1"),
        (json!({"driver": "d.test", "pool": "a", "device": "d0"}), "NoSchedule", &Value::Null, "r=d1"),
        (json!({"driver": "other.test", "pool": "a"}), "NoSchedule", &Value::Null, "r=d0"),
        (json!({"driver": "d.test", "pool": "b"}), "NoSchedule", &Value::Null, "r=d0"),
    ] {
        let objects = [numa([0, 0]), rule(selector.clone(), effect)];
        assert_eq!(
            outcome(&objects, one(json!({"tolerations": tolerations}))),
            expected,
            "{selector} {effect}"
        );
    }
}

#[test]
fn from_1_37_an_error_names_the_device_and_a_configuration_for_all_requests_names_none() {
    api::Release::V1_37.serve();

    let error = outcome(&[numa([0])], one(json!({"selectors": cel("device.attributes['d.test'].absent")})));
    let start = "claim default/c: selector #0 on device d.test/a/d0: CEL runtime error: no such key: absent. consider";
    assert!(error.starts_with(start), "{error}");

    let config =
        |requests: &[&str]| json!({"requests": requests, "opaque": {"driver": "d.test", "parameters": {}}});
    let requests = [request("x", json!({})), request("y", json!({}))];
    let devices = json!({"requests": requests, "config": [config(&["x", "y"]), config(&["x"])]});
    let found = allocation(&[numa([0, 0])], devices).unwrap().devices.unwrap().config.unwrap();
    assert_eq!(json!(Vec::from_iter(found.iter().map(|config| &config.requests))), json!([null, ["x"]]));
}

#[test]
fn a_share_states_what_it_consumes() {
    let device =
        json!([{"name": "d", "allowMultipleAllocations": true, "capacity": {"memory": {"value": "8Gi"}}}]);
    let objects = [
        slice("a", device),
        holding("other", json!({"device": "d", "shareID": "s", "consumedCapacity": {"memory": "4Gi"}})),
    ];
    let asking = |name: &str, amount: &str| one(json!({"capacity": {"requests": {name: amount}}}));
    let granted = json!(results(&allocation(&objects, asking("memory", "4096Mi")).unwrap())[0]);
    assert_eq!(
        (&granted["consumedCapacity"], granted["shareID"].as_str().map(str::len)),
        (&json!({"memory": "4Gi"}), Some(36))
    );
    for devices in [asking("memory", "5Gi"), asking("cores", "1"), one(json!({}))] {
        assert_eq!(outcome(&objects, devices), NONE_LEFT);
    }
}

#[test]
fn an_allocation_names_the_nodes_that_reach_it() {
    let only_a = json!({"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]}]});
    let rack = json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "rack", "operator": "Exists"}]}]});
    for (field, value, device, expected) in [
        ("nodeName", json!("a"), json!({}), &only_a),
        ("allNodes", json!(true), json!({}), &Value::Null),
        ("allNodes", json!(true), json!({"bindsToNode": true}), &only_a),
        ("nodeSelector", rack.clone(), json!({}), &rack),
        ("perDeviceNodeSelection", json!(true), json!({"nodeSelector": rack}), &rack),
    ] {
        let nowhere = with(slice("a", json!([device])), "spec.nodeName", Value::Null);
        let found = allocation(&[with(nowhere, &format!("spec.{field}"), value)], one(json!({}))).unwrap();
        assert_eq!(json!(found.node_selector), *expected, "{field}");
    }
}

#[test]
fn configuration_comes_from_the_class_then_from_the_claim_for_what_was_chosen() {
    let config = |name: &str, requests: &[&str]| json!({"requests": requests, "opaque": {"driver": name, "parameters": {}}});
    let configured = with(class(), "spec.config", json!([config("class", &[])]));
    let first = json!([{"name": "no", "deviceClassName": "gpu", "count": 9}, {"name": "yes", "deviceClassName": "gpu"}]);
    let devices = json!({"requests": [request("x", json!({})), {"name": "y", "firstAvailable": first}],
        "config": [config("all", &[]), config("lost", &["y/no"]), config("parent", &["y"])]});
    let cluster = snapshot_with([node("a", json!({}))], &[configured, numa([0, 0]), claim("c", devices)]);
    let plan = reserve(&claiming(&["c"]), &cluster.devices, &cluster.nodes[0]).unwrap();
    let found =
        plan.claims[0].allocation.as_ref().unwrap().devices.clone().unwrap().config.unwrap().into_iter();
    let found: Vec<_> = found
        .map(|one| {
            format!("{} {} {}", one.source, one.opaque.unwrap().driver, one.requests.unwrap().join(","))
        })
        .collect();
    assert_eq!(found, ["FromClass class x,y/yes", "FromClaim all ", "FromClaim parent y"]);
}

#[test]
fn the_node_with_the_preferred_alternative_wins_and_a_broken_selector_stops_all() {
    let first = json!([{"name": "two", "deviceClassName": "gpu", "count": 2}, {"name": "one", "deviceClassName": "gpu"}]);
    let claims = [
        claim("choosy", json!({"requests": [{"name": "r", "firstAvailable": first}]})),
        claim("broken", one(json!({"selectors": cel("device.attributes['d.test'].numa == 0")}))),
    ];
    let cluster =
        cluster(&[&claims[..], &[numa([0]), slice("b", json!([{"name": "x"}, {"name": "y"}]))]].concat());
    let framework = default_profile();
    for _ in 0..2 {
        let decision = schedule_pod(&framework, &claiming(&["choosy"]), &cluster);
        assert!(matches!(&decision, ScheduleResult::Place { node } if &**node == "b"), "{decision:?}");
    }
    let ScheduleResult::Unschedulable(diagnosis) =
        schedule_pod(&default_profile(), &claiming(&["broken"]), &cluster)
    else {
        panic!("it fits")
    };
    assert!(
        diagnosis.message().starts_with("running \"DynamicResources\" filter plugin: claim default/broken")
    );
}

#[test]
fn a_claim_that_confines_its_pod_is_deallocated_unless_another_pod_uses_it() {
    let nowhere =
        json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "gone", "operator": "Exists"}]}]});
    for (users, is_freed) in
        [(json!([]), true), (json!([{"uid": "p"}]), true), (json!([{"uid": "q"}]), false)]
    {
        let confined = with(holding("c", json!({})), "status.allocation.nodeSelector", nowhere.clone());
        let (cluster, pod) = (cluster(&[with(confined, "status.reservedFor", users)]), claiming(&["c"]));
        let ScheduleResult::Unschedulable(diagnosis) = schedule_pod(&default_profile(), &pod, &cluster)
        else {
            panic!("it fits")
        };
        assert_eq!(
            diagnosis.message(),
            "0/2 nodes are available: 2 resourceclaim not available on the node."
        );
        assert_eq!(blocking_claim(&pod, &cluster, &diagnosis).is_some(), is_freed);
    }
}

#[test]
fn a_claim_that_the_pod_may_not_use_is_named() {
    let users: Value = (0..256).map(|uid| json!({"uid": uid.to_string()})).collect();
    let ending =
        with(claim("ending", json!({})), "metadata.deletionTimestamp", "2026-01-01T00:00:00Z".into());
    let cluster = cluster(&[with(holding("full", json!({})), "status.reservedFor", users), ending]);
    let templated = json!({"metadata": {"name": "p", "namespace": "default", "uid": "p"},
        "spec": {"resourceClaims": [{"name": "c", "resourceClaimTemplateName": "t"}]},
        "status": {"resourceClaimStatuses": [{"name": "c", "resourceClaimName": "full"}]}});
    for (pod, expected) in [
        (claiming(&["absent"]), "could not find ResourceClaim \"default/absent\""),
        (claiming(&["full"]), "resourceclaim in use"),
        (claiming(&["ending"]), "resourceclaim \"ending\" is being deleted"),
        (
            PodInfo::new(serde_json::from_value(templated).unwrap()),
            "ResourceClaim default/full was not created for Pod default/p (Pod is not owner)",
        ),
    ] {
        assert_eq!(reasons(&pod, &cluster)[0], expected);
    }
}

#[test]
fn an_extended_resource_comes_from_the_node_if_it_advertises_it_and_else_from_a_class() {
    let plugin = node("plugin", json!({"allocatable": {"pods": "9", "example.com/gpu": "1"}}));
    let cluster =
        snapshot_with([node("a", json!({})), node("bare", json!({})), plugin], &[class(), numa([0, 0])]);
    let asking = |resource: &str, count: &str| pod("p", json!({"requests": {resource: count}}));
    assert_eq!(
        reasons(&asking("example.com/gpu", "2"), &cluster),
        ["", NONE_LEFT, "Insufficient example.com/gpu"]
    );
    assert_eq!(
        reasons(&asking("deviceclass.resource.kubernetes.io/gpu", "1"), &cluster),
        ["", NONE_LEFT, NONE_LEFT]
    );
    let plan = |node: usize| {
        reserve(&asking("example.com/gpu", "1"), &cluster.devices, &cluster.nodes[node]).unwrap()
    };
    assert_eq!(
        (plan(0).claims.len(), plan(0).mappings[0].request_name.as_str()),
        (1, "container-0-request-0")
    );
    assert!(plan(2).claims.is_empty());
}

#[test]
fn the_search_looks_ahead_and_is_bounded() {
    let only_first = json!({"selectors": cel("device.attributes['d.test'].numa == 0")});
    let greedy = json!({"requests": [request("many", json!({"count": 16})), request("picky", only_first)]});
    assert!(outcome(&[numa(0..32)], greedy).ends_with("many=d16 picky=d0"));
    let pigeons: Vec<_> = (0..20).map(|index| request(&format!("r{index}"), json!({}))).collect();
    assert_eq!(
        outcome(&[numa(0..19)], json!({"requests": pigeons})),
        "gave up trying to allocate devices: too many combinations"
    );
}

#[test]
fn devices_in_flight_count_until_the_watch_shows_what_became_of_the_write() {
    let cluster = cluster(&[numa([0]), claim("first", one(json!({}))), claim("second", one(json!({})))]);
    let is_free = || reserve(&claiming(&["second"]), &cluster.devices, &cluster.nodes[0]).is_some();
    let Reservation { claim, allocation } =
        reserve(&claiming(&["first"]), &cluster.devices, &cluster.nodes[0]).unwrap().claims.remove(0);
    let (key, allocation, inventory) = (claim.key(), allocation.unwrap(), &cluster.devices.inventory);
    let version = |revision: &str, allocation: Option<&AllocationResult>| {
        let claim = with(json!(claim), "metadata.resourceVersion", revision.into());
        serde_json::from_value::<Arc<ResourceClaim>>(with(claim, "status.allocation", json!(allocation)))
            .unwrap()
    };
    inventory.write().assume(&key, allocation.clone());
    assert_eq!(
        reasons(&claiming(&["first"]), &cluster)[0],
        "resource claim default/first is in the process of being allocated"
    );
    assert!(!inventory.write().finish(&key, &allocation, Some(ClaimVersion::over(&version("2", None)))));
    // The finalizer, then the allocation, then its end.
    for (claim, settles, frees) in [
        (version("2", None), false, false),
        (version("3", Some(&allocation)), true, false),
        (version("4", None), false, true),
    ] {
        assert_eq!(inventory.write().set_claim(&claim, false), settles);
        assert_eq!(is_free(), frees);
    }
}
