//! Addresses and status.

use super::*;
use crate::routes::objects::core::Address;
use crate::routes::publish::exposure::{self, Replica};
use crate::routes::publish::{Write, status};

pub(super) fn bodies(writes: impl IntoIterator<Item = Write>) -> Vec<Value> {
    writes.into_iter().map(|write| serde_json::from_slice(&write.body).unwrap()).collect()
}

fn node(fixture: &mut Fixture, name: &str, ready: &str) {
    fixture.add(&format!(
        "{{kind: Node, metadata: {{name: {name}, uid: u}}, status: {{conditions: [{{type: Ready, status: '{ready}'}}]}}}}"
    ));
}

/// Stores the slice of the replica on `cpN`, and checks that it then has nothing to write.
pub(super) fn announce(fixture: &mut Fixture, number: u8, bound: &[u16]) -> Replica {
    let (node, addresses) = (format!("cp{number}"), vec![[192, 0, 2, number].into()]);
    let replica = Replica { node, addresses, bound: bound.to_vec(), ..Replica::default() };
    for slice in bodies(exposure::own_slices(&fixture.cluster, &replica)) {
        fixture.change(RawKind::Modified, &slice);
    }
    assert!(exposure::own_slices(&fixture.cluster, &replica).is_empty());
    replica
}

#[test]
fn addresses_are_those_that_serve() {
    let addresses = |fixture: &Fixture, has_load_balancer| {
        let all = exposure::addresses(&fixture.cluster, has_load_balancer, &[80]);
        all.into_iter().filter_map(|one| one.ip).collect::<Vec<_>>().join(" ")
    };
    let mut fixture = Fixture::new();
    ["cp1", "cp2", "cp3"].into_iter().for_each(|name| node(&mut fixture, name, "True"));
    announce(&mut fixture, 1, &[]);
    assert_eq!(
        (fixture.cluster.slices.iter().count(), exposure::service(&fixture.cluster, &[]).is_some()),
        (0, false)
    );

    let mut service = bodies(exposure::service(&fixture.cluster, &[80])).remove(0);
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.200"}]}});
    fixture.change(RawKind::Added, &service);
    assert_eq!(
        [&[80][..], &[80, 443]].map(|ports| exposure::service(&fixture.cluster, ports).is_some()),
        [false, true]
    );
    assert_eq!(addresses(&fixture, true), "");

    announce(&mut fixture, 1, &[80]);
    announce(&mut fixture, 2, &[80]);
    let mut third = announce(&mut fixture, 3, &[443]);
    assert_eq!([true, false].map(|has| addresses(&fixture, has)), ["192.0.2.200", "192.0.2.1 192.0.2.2"]);
    third.errors.insert(80, "in use".to_owned());
    fixture.change(RawKind::Modified, &bodies(exposure::own_slices(&fixture.cluster, &third))[0]);
    assert_eq!(exposure::bind_error(&fixture.cluster, 80).unwrap(), "cannot bind port 80 on cp3: in use");

    node(&mut fixture, "cp2", "Unknown");
    let lost = bodies(exposure::lost_replicas(&fixture.cluster));
    let endpoint = &lost[0]["endpoints"][0];
    assert_eq!(
        (lost.len(), &endpoint["nodeName"], &endpoint["conditions"]["ready"]),
        (1, &json!("cp2"), &json!(false))
    );
    // If it still runs, it agrees with the leader.
    announce(&mut fixture, 2, &[80]);
    assert_eq!(addresses(&fixture, false), "192.0.2.1");
    ["cp1", "cp3"].into_iter().for_each(|name| node(&mut fixture, name, "Unknown"));
    assert!(exposure::lost_replicas(&fixture.cluster).is_empty());
}

#[test]
fn a_replica_on_a_node_that_is_no_longer_chosen_is_withdrawn() {
    let mut fixture = Fixture::new();
    for number in [1, 2] {
        node(&mut fixture, &format!("cp{number}"), "True");
        announce(&mut fixture, number, &[80]);
    }
    let mut first = announce(&mut fixture, 1, &[80]);
    fixture.add("{kind: NodeList, metadata: {name: nodes}, data: {names: cp2}}");
    first.bound.push(443);
    assert!(exposure::own_slices(&fixture.cluster, &first).is_empty());
    for ready in ["True", "Unknown"] {
        node(&mut fixture, "cp2", ready);
        let lost = exposure::lost_replicas(&fixture.cluster);
        assert_eq!(
            Vec::from_iter(lost.iter().map(|write| (write.kind, &*write.target.name))),
            [(None, "cp1-ipv4")]
        );
    }
}

#[test]
fn the_status_of_another_class_is_touched_only_if_we_wrote_it() {
    for (class, manager, ip, expected) in [
        ("windlass", "traefik", "192.0.2.9", Some(json!([{"ip": "192.0.2.1"}]))),
        ("windlass", "windlass-ingress", "192.0.2.1", None),
        ("traefik", "traefik", "192.0.2.1", None),
        ("traefik", "windlass-ingress", "192.0.2.1", Some(Value::Null)),
    ] {
        let mut fixture = Fixture::new();
        fixture.add(&format!(
            "{{kind: Ingress, spec: {{ingressClassName: {class}}}, status: {{loadBalancer: {{ingress: [{{ip: {ip}}}]}}}},
              metadata: {{name: i, managedFields: [{{manager: {manager}, fieldsV1: {{'f:loadBalancer': {{'f:ingress': {{}}}}}}}}]}}}}"
        ));
        let writes = bodies(status::ingresses(
            &fixture.cluster,
            &[Address { ip: Some("192.0.2.1".into()), hostname: None }],
            &Scope::All,
        ));
        assert_eq!(
            writes.first().map(|one| one["status"]["loadBalancer"]["ingress"].clone()),
            expected,
            "{class} {manager}"
        );
    }
}

#[test]
fn gateway_status_follows_the_replicas_and_keeps_what_others_wrote() {
    let mut fixture = gateway::with_listeners("{name: l, port: 80, protocol: HTTP}");
    for kind in ["gateways", "httproutes"] {
        fixture.add(&format!(
            "{{kind: CRD, metadata: {{name: {kind}}}, spec: {{versions: [{{name: v1, served: true}}]}},
              status: {{conditions: [{{type: Established, status: 'True'}}]}}}}"
        ));
    }
    let foreign =
        json!({"controllerName": "example.com/other", "parentRef": {"name": "theirs"}, "conditions": []});
    let mut route =
        api::yaml::documents(&format!("---\n{}", gateway::route("r", "parentRefs: [{name: gw}]")))
            .unwrap()
            .remove(0);
    route["status"] = json!({"parents": [{"controllerName": "windlass.dev/ingress", "parentRef": {"name": "left"}}, foreign]});
    fixture.change(RawKind::Added, &route);
    let writes = |fixture: &mut Fixture, now| {
        let report = fixture.build().1;
        bodies(status::gateway_api(&fixture.cluster, &report.gateway, false, now, &Scope::All))
    };
    let first = writes(&mut fixture, "then");
    assert_eq!(first[0]["status"]["conditions"][1]["reason"], "AddressNotAssigned");
    let parents = first[1]["status"]["parents"].as_array().unwrap();
    assert_eq!((parents.len(), &parents[0], &parents[1]["parentRef"]), (2, &foreign, &json!({"name": "gw"})));

    route["status"] = first[1]["status"].clone();
    fixture.change(RawKind::Modified, &route);
    announce(&mut fixture, 1, &[80]);
    let [gateway] = &writes(&mut fixture, "now")[..] else { panic!("the route's status is current") };
    assert_eq!(gateway["status"]["addresses"], json!([{"type": "IPAddress", "value": "192.0.2.1"}]));
    let listener = &gateway["status"]["listeners"][0];
    assert_eq!(
        (&listener["attachedRoutes"], &listener["conditions"][3]["status"]),
        (&json!(1), &json!("True"))
    );

    route["metadata"]["generation"] = json!(2);
    fixture.change(RawKind::Modified, &route);
    let accepted = &writes(&mut fixture, "now")[1]["status"]["parents"][1]["conditions"][0];
    assert_eq!(
        (&accepted["observedGeneration"], &accepted["lastTransitionTime"]),
        (&json!(2), &json!("then"))
    );
}

#[test]
fn kinds_that_are_not_served_say_so_unless_their_gateway_is_foreign() {
    let mut fixture = gateway::with_listeners("{name: l, port: 8053, protocol: UDP}");
    for (kind, resource, spec) in [
        ("ListenerSet", "listenersets", "parentRef: {name: PARENT}"),
        ("HTTPRoute", "httproutes", "parentRefs: [{kind: ListenerSet, name: PARENT}]"),
        ("UDPRoute", "udproutes", "parentRefs: [{name: PARENT}]"),
    ] {
        for parent in ["gw", "foreign"] {
            fixture.add(&format!(
                "{{kind: CRD, metadata: {{name: {resource}}}, spec: {{versions: [{{name: v1, served: true}}]}},
                  status: {{conditions: [{{type: Established, status: 'True'}}]}}}}\n---
{{kind: {kind}, metadata: {{namespace: app, name: {parent}}}, spec: {{{}}}}}",
                spec.replace("PARENT", parent)
            ));
        }
    }
    let report = fixture.build().1;
    let writes = bodies(status::gateway_api(&fixture.cluster, &report.gateway, false, "now", &Scope::All));
    assert_eq!(writes.len(), 3);
    for write in &writes {
        let accepted = &write.pointer("/status/parents/0").unwrap_or(&write["status"])["conditions"][0];
        assert!(
            accepted["status"] == "False" && accepted["message"].to_string().contains("is not supported"),
            "{write}"
        );
    }
}
