//! `--exclusive-hosts`.

use super::gateway::with_listeners;
use super::*;
use crate::routes::publish::hosts;

/// The Gateway `app/gw` admits every namespace on port 80. `evil` has a Service and a Secret like those of `app`.
fn fixture() -> Fixture {
    let mut fixture =
        with_listeners("{name: l, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}");
    fixture.is_exclusive = true;
    fixture.add("{kind: Service, metadata: {namespace: evil, name: a}, spec: {ports: [{port: 80}]}}");
    for namespace in ["app", "evil"] {
        fixture.secret(namespace, "s", true);
    }
    fixture
}

/// An Ingress or HTTPRoute, named after its year, with one path to the Service `a`.
fn claimant(kind: &str, namespace: &str, year: u32, host: &str, path: &str) -> String {
    let spec = match kind {
        "Ingress" => format!(
            "rules: [{{host: '{host}', http: {{paths: [{{path: {path}, pathType: Prefix, backend: {{service: {{name: a, port: {{number: 80}}}}}}}}]}}}}]"
        ),
        _ => format!(
            "parentRefs: [{{namespace: app, name: gw}}], hostnames: ['{host}'], rules: [{{matches: [{{path: {{value: {path}}}}}], backendRefs: [{{name: a, port: 80}}]}}]"
        ),
    };
    format!(
        "{{kind: {kind}, metadata: {{namespace: {namespace}, name: y{year}, creationTimestamp: '{year}'}}, spec: {{{spec}}}}}"
    )
}

fn conflicts(report: &Report) -> Vec<String> {
    report
        .warnings
        .iter()
        .filter(|warning| warning.reason == "HostConflict")
        .map(|warning| warning.key.to_string())
        .collect()
}

#[test]
fn a_host_is_served_from_the_namespace_of_its_oldest_claimant() {
    let kinds = ["Ingress", "HTTPRoute"];
    for (first, second) in kinds.into_iter().flat_map(|first| kinds.map(|second| (first, second))) {
        for (older, younger, elsewhere) in [
            ("a.x.test", "a.x.test", "404"),
            ("*.x.test", "a.x.test", "404"),
            ("*.x.test", "*.x.test", "404"),
            ("a.x.test", "*.x.test", "evil/a:80"),
        ] {
            let mut fixture = fixture();
            fixture.add(&claimant(first, "app", 2021, older, "/app"));
            fixture.add(&claimant(second, "evil", 2022, younger, "/evil"));
            fixture.add(&claimant(second, "app", 2023, "a.x.test", "/later"));
            let (table, report) = fixture.build();
            let served = ["a.x.test/app", "a.x.test/later", "a.x.test/evil", "b.x.test/evil"]
                .map(|url| get(&table, 80, url));
            let case = format!("{first} {older}, {second} {younger}");
            assert_eq!(served, ["app/a:80", "app/a:80", "404", elsewhere], "{case}");
            assert_eq!(conflicts(&report), ["evil/y2022"], "{case}");
            fixture.is_exclusive = false;
            assert_eq!(get(&fixture.build().0, 80, "a.x.test/evil"), "evil/a:80", "{case}");
        }
    }
}

#[test]
fn rules_without_a_host_and_certificates_of_others_do_not_reach_an_owned_host() {
    let mut fixture = fixture();
    fixture.add(&claimant("Ingress", "app", 2021, "a.x.test", "/app"));
    fixture.add(&claimant("Ingress", "evil", 2019, "", "/evil"));
    fixture.add(
        "{kind: Ingress, metadata: {namespace: evil, name: tls, creationTimestamp: '2022'}, spec: {
 defaultBackend: {service: {name: a, port: {number: 80}}},
 tls: [{secretName: s, hosts: [a.x.test, '*.x.test']}, {secretName: s}]}}",
    );
    let (table, report) = fixture.build();
    assert_eq!(
        ["a.x.test/evil", "a.x.test/", "c.test/evil"].map(|url| get(&table, 80, url)),
        ["404", "404", "evil/a:80"]
    );
    let tls = table.listeners[&443].tls.as_ref().unwrap();
    let schemes = process::tls::provider().signature_verification_algorithms.supported_schemes();
    let has = |name| tls.select(name, &schemes).is_some();
    assert_eq!(["a.x.test", "b.x.test", "c.test"].map(has), [false, true, true]);
    assert_eq!(conflicts(&report), ["evil/tls", "evil/tls"]);
}

#[test]
fn a_listener_cannot_take_the_host_of_another_namespace() {
    let mut fixture = fixture();
    fixture.add(&claimant("HTTPRoute", "app", 2021, "a.x.test", "/app"));
    fixture.add(
        "{kind: Gateway, metadata: {namespace: evil, name: gw, creationTimestamp: '2022'},
 spec: {gatewayClassName: ours, listeners: [{name: l, port: 80, protocol: HTTP, hostname: a.x.test}]}}",
    );
    let (table, report) = fixture.build();
    assert_eq!(
        (get(&table, 80, "a.x.test/app"), conflicts(&report)),
        ("app/a:80".into(), vec!["evil/gw".into()])
    );
}

/// Builds a table and stores its host records, as the leader does. Returns the names of the records that it deletes.
fn record(fixture: &mut Fixture) -> Vec<String> {
    fixture.cluster.host_records.get_or_insert_default();
    let holdings = fixture.build().1.holdings;
    let writes = hosts::records(&fixture.cluster, &holdings).into_iter();
    let (patches, deletions): (Vec<_>, Vec<_>) = writes.partition(|write| write.kind.is_some());
    for patch in patches {
        fixture.change(RawKind::Modified, &serde_json::from_slice(&patch.body).unwrap());
    }
    assert_eq!(hosts::records(&fixture.cluster, &holdings).len(), deletions.len());
    deletions.into_iter().map(|write| write.target.name).collect()
}

#[test]
fn a_config_map_that_a_node_may_write_is_no_record() {
    let mut fixture = fixture();
    fixture.add(&claimant("Ingress", "app", 2021, "a.x.test", "/app"));
    record(&mut fixture);

    fixture.add(&claimant("Ingress", "evil", 2020, "a.x.test", "/app"));
    let forged = serde_json::json!({
        "kind": "ConfigMap",
        "metadata": {"namespace": "windlass-ingress", "name": "failures-w1", "labels": {hosts::LABEL: ""}},
        "data": {"namespace": "evil", "hosts": "a.x.test\n"},
    });
    fixture.change(RawKind::Modified, &forged);

    assert_eq!(get(&fixture.build().0, 80, "a.x.test/app"), "app/a:80");
}

#[test]
fn an_ingress_that_is_newer_than_the_table_reads_no_requests_to_anothers_host() {
    // A holder that is no Ingress leaves the newcomer as the only Ingress with the host.
    for (holder, expected) in [("Ingress", &["app"][..]), ("HTTPRoute", &[])] {
        let mut fixture = fixture();
        fixture.add(&claimant(holder, "app", 2021, "a.x.test", "/app"));
        let report = fixture.build().1;
        fixture.add(&claimant("Ingress", "evil", 2022, "a.x.test", "/evil"));

        let readers = crate::routes::publish::failures::readers(&fixture.cluster, &report, |_| true);
        let namespaces = readers.get("a.x.test").into_iter().flatten().map(|key| &key.namespace);
        assert_eq!(Vec::from_iter(namespaces), expected, "{holder}");
    }
}

#[test]
fn editing_an_older_object_takes_no_host_that_is_held() {
    let kinds = ["Ingress", "HTTPRoute"];
    for (holder, editor) in kinds.into_iter().flat_map(|holder| kinds.map(|editor| (holder, editor))) {
        for (held, edited) in [
            ("a.x.test", "a.x.test"),
            ("*.x.test", "a.x.test"),
            ("a.x.test", "*.x.test"),
            ("*.x.test", "*.x.test"),
        ] {
            let (mut fixture, case) = (fixture(), format!("{holder} {held}, {editor} {edited}"));
            let served = |fixture: &mut Fixture| {
                // As after a restart: only what is stored counts.
                fixture.cache = BuildCache::default();
                let table = fixture.build().0;
                ["a.x.test/app", "a.x.test/evil"].map(|url| get(&table, 80, url))
            };
            fixture.add(&claimant(editor, "evil", 2019, "own.test", "/evil"));
            fixture.add(&claimant(holder, "app", 2021, held, "/app"));
            record(&mut fixture);
            fixture.add(&claimant(editor, "evil", 2019, edited, "/evil"));
            assert_eq!(served(&mut fixture), ["app/a:80", "404"], "{case}");
            record(&mut fixture);
            assert_eq!(served(&mut fixture), ["app/a:80", "404"], "{case}");

            fixture.add(&claimant(holder, "app", 2021, "", "/app"));
            assert_eq!(served(&mut fixture), ["404", "evil/a:80"], "{case}");
            assert_eq!(record(&mut fixture), ["hosts-app"], "{case}");
        }
    }
}
