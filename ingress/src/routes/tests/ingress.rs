//! Ingresses and their backends.

use super::*;
use crate::table::Protocol;

/// Created in `year`, with one rule for each of `paths`: host, path, path type, Service and port.
pub(super) fn ingress(name: &str, year: u32, paths: &[&str]) -> Value {
    let rule = |text: &&str| {
        let [host, path, kind, service, port] = text.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{text}")
        };
        let port = port.parse::<u16>().map_or(json!({"name": port}), |number| json!({"number": number}));
        let backend = json!({"service": {"name": service, "port": port}});
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": kind, "backend": backend}]}})
    };
    let metadata =
        json!({"namespace": "app", "name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")});
    json!({"kind": "Ingress", "metadata": metadata, "spec": {"rules": paths.iter().map(rule).collect::<Value>()}})
}

fn build(fixture: &mut Fixture, ingresses: &[Value]) -> (Table, Vec<String>) {
    for object in ingresses {
        fixture.change(RawKind::Added, object);
    }
    let (table, report) = fixture.build();
    (table, report.warnings.iter().map(|object| format!("{} {}", object.key.name, object.reason)).collect())
}

#[test]
fn only_an_ingress_of_our_class_opens_a_port() {
    for (field, annotation, is_other_default, is_served) in [
        (Some("windlass"), None, true, true),
        (Some("traefik"), None, false, false),
        (Some("missing"), None, false, false),
        (None, Some("windlass"), true, true),
        (None, Some("traefik"), false, false),
        (Some("windlass"), Some("traefik"), false, false),
        (None, None, false, true),
        (None, None, true, false),
    ] {
        let (mut fixture, mut object) = (Fixture::new(), ingress("one", 2020, &["a.test / Prefix a 80"]));
        fixture.add(&format!(
            "{{kind: IngressClass, spec: {{controller: traefik.io/ingress-controller}}, metadata: {{name: traefik,
              annotations: {{ingressclass.kubernetes.io/is-default-class: '{is_other_default}'}}}}}}"
        ));
        object["spec"]["ingressClassName"] = json!(field);
        if let Some(class) = annotation {
            object["metadata"]["annotations"] = json!({"kubernetes.io/ingress.class": class});
        }
        let (table, warnings) = build(&mut fixture, &[object]);
        let ports: Vec<_> = table.listeners.into_keys().collect();
        assert_eq!(
            (ports, warnings),
            (
                Vec::from_iter(is_served.then_some(80)),
                Vec::from_iter((field == Some("missing")).then(|| "one NoIngressClass".to_owned()))
            ),
            "{field:?} {annotation:?}"
        );
    }
}

#[test]
fn hosts_paths_and_default_backends() {
    let paths = [
        "a.test /exact Exact a web",
        "a.test /prefix/ Prefix b 80",
        "a.test /own ImplementationSpecific a rpc",
        "*.a.test / Prefix b 80",
        " /any Prefix a 80",
    ];
    let [mut older, mut younger] = [ingress("z", 2020, &[]), ingress("y", 2021, &["own.test /x Exact a 80"])];
    older["spec"]["defaultBackend"] = json!({"service": {"name": "a", "port": {"number": 90}}});
    younger["spec"]["defaultBackend"] = json!({"service": {"name": "b", "port": {"number": 80}}});
    let (table, warnings) = build(&mut Fixture::new(), &[ingress("x", 2022, &paths), older, younger]);
    assert_eq!(warnings, [""; 0]);
    for (url, expected) in [
        ("a.test/exact", "app/a:80"),
        ("a.test/exact/", "app/a:90"),
        ("a.test/prefix", "app/b:80"),
        ("a.test/prefix/more", "app/b:80"),
        ("a.test/prefixed", "app/a:90"),
        ("x.a.test/", "app/b:80"),
        ("y.x.a.test/", "app/a:90"),
        ("other.test/any", "app/a:80"),
        ("own.test/y", "app/b:80"),
    ] {
        assert_eq!(get(&table, 80, url), expected, "{url}");
    }
    let own = rule(&table, 80, Request::get("http://a.test/own/x")).unwrap();
    assert!(
        matches!(&own.backends[0].target, Target::Upstream(object) if object.protocol() == Protocol::H2c)
    );
}

#[test]
fn a_bad_or_younger_rule_gets_a_warning_and_harms_no_other() {
    let mut fixture = Fixture::new();
    fixture.add("{kind: Service, metadata: {namespace: app, name: ext}, spec: {type: ExternalName, externalName: 10.0.0.1, ports: [{port: 80}]}}");
    let mut resource = ingress("resource", 2027, &["a.test /resource Prefix a 80"]);
    resource["spec"]["rules"][0]["http"]["paths"][0]["backend"] =
        json!({"resource": {"kind": "Bucket", "name": "b"}});
    let mut guarded = ingress("guarded", 2028, &["a.test /admin Prefix a 80"]);
    guarded["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/auth-snippet": "x", "nginx.org/client-max-body-size": "1m", "team": "x"});
    let all = [
        ingress("old", 2020, &["a.test / Prefix a 80", "a.test /same Prefix a 80"]),
        ingress("new", 2021, &["a.test /same/ Prefix b 80", "a.test /same Exact b 80"]),
        ingress("missing", 2022, &["a.test /missing Prefix c 80"]),
        ingress("udp", 2023, &["a.test /udp Prefix a 53"]),
        ingress("tls", 2024, &["a.test /tls Prefix a tls"]),
        ingress("external", 2025, &["a.test /external Prefix ext 80"]),
        ingress("regex", 2026, &["a.test /(.*) ImplementationSpecific b 80"]),
        resource,
        guarded,
    ];
    let (table, warnings) = build(&mut fixture, &all);
    assert_eq!(
        warnings.join(", "),
        "new RuleConflict, missing InvalidBackend, udp InvalidBackend, tls InvalidBackend, external InvalidBackend, \
         regex InvalidPath, resource InvalidBackend, guarded AnnotationIgnored, guarded UnsupportedProtection"
    );
    let paths = ["", "same/x", "same", "missing", "udp", "tls", "external", "resource", "admin"];
    let found = paths.map(|path| get(&table, 80, &format!("a.test/{path}")));
    assert_eq!(found, ["app/a:80", "app/a:80", "app/b:80", "503", "503", "503", "503", "503", "403"]);
}

#[test]
fn certificates_go_to_the_oldest_valid_claim() {
    let mut fixture = Fixture::new();
    for (name, is_valid) in [("good", true), ("other", true), ("bad", false)] {
        fixture.secret("app", name, is_valid);
    }
    let secured = |name: &str, year, secret: &str| {
        let mut object = ingress(name, year, &[&format!("a.test /{name} Prefix a 80")]);
        object["spec"]["tls"] = json!([{"secretName": secret}]);
        object
    };
    let (table, warnings) =
        build(&mut fixture, &[secured("bad", 2019, "bad"), secured("absent", 2020, "absent")]);
    assert_eq!(warnings, ["bad InvalidCertificate", "absent InvalidCertificate"]);
    assert_eq!([80, 443].map(|port| get(&table, port, "a.test/bad")), ["app/a:80", "404"]);

    let mut first = secured("first", 2021, "good");
    first["metadata"]["annotations"] = json!({"windlass.dev/ssl-redirect": "true"});
    let (table, warnings) =
        build(&mut fixture, &[first, secured("same", 2022, "good"), secured("late", 2023, "other")]);
    assert_eq!(warnings[2..], ["late CertificateConflict"]);
    let tls = table.listeners[&443].tls.as_ref().unwrap();
    let schemes = process::tls::provider().signature_verification_algorithms.supported_schemes();
    let has = |name| tls.select(name, &schemes).is_some();
    assert_eq!([has("a.test"), has("b.test")], [true, false]);
    assert_eq!([80, 443].map(|port| get(&table, port, "a.test/first")), ["308", "app/a:80"]);
    assert_eq!(get(&table, 80, "a.test/late"), "app/a:80");
}

#[test]
fn endpoints_change_in_place_and_fall_back_to_terminating_ones() {
    let mut fixture = Fixture::new();
    let (table, _) = build(&mut fixture, &[ingress("one", 2020, &["a.test / Prefix a 80"])]);
    let Target::Upstream(upstream) =
        &rule(&table, 80, Request::get("http://a.test/")).unwrap().backends[0].target
    else {
        panic!("no upstream");
    };
    let (ready, starting) = (json!({}), json!({"ready": false, "serving": false}));
    let draining = json!({"ready": false, "serving": true, "terminating": true});
    let ended = json!({"ready": false, "serving": false, "terminating": true});
    for (change, service, conditions, expected) in [
        (RawKind::Added, "a", [&ready, &draining, &starting], "[10.0.0.0:8080]"),
        (RawKind::Modified, "a", [&ended, &draining, &starting], "[10.0.0.1:8080]"),
        (RawKind::Modified, "b", [&ready, &ready, &ready], "[]"),
        (RawKind::Modified, "a", [&ready, &starting, &ready], "[10.0.0.0:8080, 10.0.0.2:8080]"),
        (RawKind::Deleted, "a", [&ready, &starting, &ready], "[]"),
    ] {
        let endpoint =
            |(at, conditions)| json!({"addresses": [format!("10.0.0.{at}")], "conditions": conditions});
        let slice = json!({
            "kind": "EndpointSlice",
            "metadata": {"namespace": "app", "name": "s", "labels": {"kubernetes.io/service-name": service}},
            "ports": [{"name": "rpc", "port": 9090}, {"name": "web", "port": 8080}],
            "endpoints": conditions.into_iter().enumerate().map(endpoint).collect::<Value>(),
        });
        let Invalidated::Endpoints(services) = fixture.change(change, &slice) else { panic!("a new table") };
        services.iter().for_each(|service| fixture.cache.upstreams.refresh(&fixture.cluster, service));
        assert_eq!(format!("{:?}", upstream.endpoints()), expected);
    }
}

#[test]
fn a_status_write_builds_no_table() {
    let (mut fixture, mut object) = (Fixture::new(), ingress("one", 2020, &["a.test / Prefix a 80"]));
    assert_eq!(
        fixture.change(RawKind::Added, &object),
        Invalidated::Object(client::Key::new("app", object["metadata"]["name"].as_str().unwrap()))
    );
    object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    assert_eq!(fixture.change(RawKind::Modified, &object), Invalidated::Nothing);
    object["metadata"]["annotations"] = json!({"windlass.dev/ssl-redirect": "true"});
    assert_eq!(
        fixture.change(RawKind::Modified, &object),
        Invalidated::Object(client::Key::new("app", object["metadata"]["name"].as_str().unwrap()))
    );
}

#[test]
fn a_slice_of_names_gives_no_endpoint() {
    for (family, expected) in [("IPv4", 1), ("FQDN", 0)] {
        let mut fixture = Fixture::new();
        fixture.add(&format!(
            "{{kind: EndpointSlice, metadata: {{namespace: app, name: s, labels: {{kubernetes.io/service-name: b}}}},
              addressType: {family}, ports: [{{port: 8080}}], endpoints: [{{addresses: [192.0.2.1]}}]}}"
        ));
        let (table, _) = build(&mut fixture, &[ingress("one", 2020, &["a.test / Prefix b 80"])]);
        let target = &rule(&table, 80, Request::get("http://a.test/")).unwrap().backends[0].target;
        assert!(
            matches!(target, Target::Upstream(object) if object.endpoints().len() == expected),
            "{family}"
        );
    }
}

#[test]
fn a_protected_pattern_is_not_served_by_a_shorter_path() {
    for pattern in ["/admin(/|$)(.*)", "/admin.*", "/admin/*", "/admin/?(.*)"] {
        let mut guarded =
            ingress("guarded", 2021, &[&format!("a.test {pattern} ImplementationSpecific a 80")]);
        guarded["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/auth-snippet": "x"});
        let (table, _) =
            build(&mut Fixture::new(), &[ingress("open", 2020, &["a.test / Prefix a 80"]), guarded]);
        let found = ["a.test/admin", "a.test/admin/x", "a.test/x"].map(|url| get(&table, 80, url));
        assert_eq!(found, ["403", "403", "app/a:80"], "{pattern}");
    }
}

#[test]
fn only_an_older_ingress_goes_before_a_gateways_certificate() {
    let schemes = process::tls::provider().signature_verification_algorithms.supported_schemes();
    let served = |table: &Table| {
        table.listeners[&443].tls.as_ref().unwrap().select("a.test", &schemes).unwrap().cert.clone()
    };
    for (year, secret, is_replaced, expected) in [
        (2019, "other", true, ""),
        (2021, "other", false, "one CertificateConflict"),
        (2021, "own", false, ""),
    ] {
        let mut fixture = gateway::with_listeners(
            "{name: l, port: 443, protocol: HTTPS, hostname: a.test, tls: {certificateRefs: [{name: own}]}}",
        );
        ["own", "other"].into_iter().for_each(|name| fixture.secret("app", name, true));
        let (before, mut object) =
            (served(&fixture.build().0), ingress("one", year, &["a.test / Prefix a 80"]));
        object["spec"]["tls"] = json!([{"secretName": secret}]);
        let (table, warnings) = build(&mut fixture, &[object]);
        assert_eq!(
            (served(&table) != before, &*warnings.concat()),
            (is_replaced, expected),
            "{year} {secret}"
        );
    }
}
