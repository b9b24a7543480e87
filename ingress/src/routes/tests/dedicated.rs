//! Gateways with addresses of their own.

use client::Key;

use super::gateway::{problems, route, with_listeners};
use super::publish::{announce, bodies};
use super::*;
use crate::routes::plan::gateway::ListenerReport;
use crate::routes::publish::{gateway_services, status};

const HTTP: &str = "{name: l, port: 80, protocol: HTTP}";

/// Stores what the leader and one replica write, and checks that nothing is left. Returns the written objects.
pub(super) fn settle(fixture: &mut Fixture) -> Vec<Value> {
    let mut written = Vec::new();
    for _step in ["Services", "EndpointSlices"] {
        let report = fixture.build().1;
        announce(fixture, 1, &report.ports);
        for object in bodies(gateway_services::updates(&fixture.cluster, &report.gateway, &Scope::All)) {
            fixture.change(RawKind::Modified, &object);
            written.push(object);
        }
        assert!(gateway_services::deletions(&fixture.cluster, &report.gateway).is_empty());
    }
    let report = fixture.build().1;
    assert!(gateway_services::updates(&fixture.cluster, &report.gateway, &Scope::All).is_empty());
    written
}

fn with_two_ports() -> Fixture {
    Fixture { target_ports: Some(29000..=29001), ..with_listeners(HTTP) }
}

fn gateway(name: &str, fields: &str) -> String {
    format!(
        "{{kind: Gateway, metadata: {{namespace: app, name: {name}}}, spec: {{gatewayClassName: ours, {fields}}}}}"
    )
}

fn listeners<'a>(report: &'a Report, name: &str) -> &'a [ListenerReport] {
    &report.gateway.gateways[&Key::new("app", name)].2
}

#[test]
fn two_gateways_serve_the_same_port_and_host_and_keep_their_target_ports() {
    let mut fixture = with_two_ports();
    fixture.add(&gateway("other", &format!("listeners: [{HTTP}]")));
    for (parent, backend) in [("gw", "a"), ("other", "b")] {
        let rules = format!("rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}]");
        fixture.add(&route(parent, &format!("parentRefs: [{{name: {parent}}}], {rules}")));
    }
    assert!(fixture.build().0.listeners.is_empty(), "a proposed port is not bound");
    let written = settle(&mut fixture);
    // Sorts first, and finds no free port.
    fixture.add(&gateway("late", &format!("listeners: [{HTTP}]")));
    let (table, report) = fixture.build();
    assert_eq!(problems(&listeners(&report, "late")[0].conditions), "Accepted:PortUnavailable");
    for (index, backend) in ["app/a:80", "app/b:80"].into_iter().enumerate() {
        let (port, slice) = (&written[index]["spec"]["ports"][0], &written[index + 2]);
        let target = port["targetPort"].as_u64().unwrap() as u16;
        assert_eq!(get(&table, target, "a.test/"), backend);
        assert_eq!(table.listeners[&target].routes.public_port, Some(80));
        assert_eq!(slice["ports"], json!([{"name": port["name"], "port": target, "protocol": "TCP"}]));
    }

    fixture.change(
        RawKind::Deleted,
        &json!({"kind": "Gateway", "metadata": {"namespace": "app", "name": "other"}}),
    );
    let report = fixture.build().1;
    let deleted = gateway_services::deletions(&fixture.cluster, &report.gateway);
    assert_eq!(
        json!(Vec::from_iter(deleted.iter().map(|write| &write.target.name))),
        json!([written[1]["metadata"]["name"]])
    );
}

#[test]
fn a_gateway_is_programmed_with_the_requested_address_and_keeps_it_while_invalid() {
    let mut fixture = with_two_ports();
    fixture.add(
        "{kind: CRD, metadata: {name: gateways}, spec: {versions: [{name: v1, served: true}]},
          status: {conditions: [{type: Established, status: 'True'}]}}",
    );
    let fields = "addresses: [{value: 192.0.2.200}], infrastructure: {annotations: {pool: a}}";
    fixture.add(&gateway("gw", &format!("{fields}, listeners: [{{name: l, port: 22, protocol: TCP}}]")));
    let mut service = settle(&mut fixture).remove(0);
    assert_eq!(
        [&service["spec"]["loadBalancerIP"], &service["metadata"]["annotations"]["pool"]],
        ["192.0.2.200", "a"]
    );
    for (ip, reason) in [("192.0.2.201", "AddressNotUsable"), ("192.0.2.200", "Programmed")] {
        service["status"] = json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
        fixture.change(RawKind::Modified, &service);
        let report = fixture.build().1;
        let status = &bodies(status::gateway_api(
            &fixture.cluster,
            &report.gateway,
            true,
            "now",
            &Scope::All,
        ))[0]["status"];
        assert_eq!([&status["addresses"][0]["value"], &status["conditions"][1]["reason"]], [ip, reason]);
    }
    fixture.add(&gateway("gw", "listeners: [{name: l, port: 22, protocol: UDP}]"));
    let [slice] = &settle(&mut fixture)[..] else { panic!("only the slice changes") };
    assert_eq!(slice["endpoints"], json!([]));
    fixture.change(RawKind::Deleted, &json!({"kind": "GatewayClass", "metadata": {"name": "ours"}}));
    assert!(settle(&mut fixture).is_empty());
}

#[test]
fn the_ports_of_invalid_gateways_count_for_their_namespace() {
    let mut fixture = Fixture { target_ports: Some(29000..=29999), ..with_listeners("") };
    let many = Vec::from_iter((1..=128).map(|port| format!("{{name: l, port: {port}, protocol: HTTP}}")));
    fixture.add(&gateway("gw", &format!("listeners: [{}]", many.join(","))));
    settle(&mut fixture);
    fixture.add(&gateway("gw", "listeners: []"));
    fixture.add(&gateway("next", &format!("listeners: [{HTTP}]")));
    assert_eq!(problems(&listeners(&fixture.build().1, "next")[0].conditions), "Accepted:PortUnavailable");
}

#[test]
fn overlapping_tls_hostnames_are_reported_on_both_listeners() {
    let all = [("*.a.test", 443), ("x.y.a.test", 443), ("a.test", 443), ("x.a.test", 8443)];
    let all =
        all.map(|(name, port)| format!("{{name: l, port: {port}, protocol: HTTPS, hostname: '{name}'}}"));
    let report = with_listeners(&all.join(",")).build().1;
    assert_eq!(
        Vec::from_iter(listeners(&report, "gw").iter().map(|one| one.overlap.is_some())),
        [true, true, false, false]
    );
}

#[test]
fn features_are_published_only_where_the_crd_stores_them() {
    for (item, is_published) in [("object", true), ("string", false)] {
        let mut fixture = with_two_ports();
        let status = json!({"properties": {"supportedFeatures": {"items": {"type": item}}}});
        let version = json!({"name": "v1", "served": true, "schema": {"openAPIV3Schema": {"properties": {"status": status}}}});
        fixture.change(
            RawKind::Added,
            &json!({
                "kind": "CRD", "metadata": {"name": "gatewayclasses"}, "spec": {"versions": [version]},
                "status": {"conditions": [{"type": "Established", "status": "True"}]},
            }),
        );
        let report = fixture.build().1;
        let class = bodies(status::gateway_api(&fixture.cluster, &report.gateway, true, "now", &Scope::All))
            .remove(0);
        assert_eq!(class["status"]["supportedFeatures"][0]["name"] == "BackendTLSPolicy", is_published);
    }
}
