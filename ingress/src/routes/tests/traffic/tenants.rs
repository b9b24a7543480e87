//! No object of another namespace, older or newer, opens a guarded backend or changes a certificate that it does not name.

use client::Key;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::routes::tests::gateway::with_listeners;

const SEEDS: u64 = 100;
const HOSTS: [&str; 5] = ["a.x.test", "login.x.test", "own.test", "*.x.test", ""];
const CENTRAL: &str = "auth-url: 'http://login.x.test/oauth2/auth'";
const LOCAL: &str = "auth-url: 'http://$host/oauth2/auth'";
const STRANGER: &str = "auth-status: 401";

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

/// An Ingress `NAMESPACE/NAME`; `path` and `annotations` are those of [`annotated`].
fn rule_of(key: &str, host: &str, path: &str, annotations: &str) -> Value {
    let (namespace, name) = key.split_once('/').unwrap();
    let mut object = annotated(name, path, annotations);
    object["metadata"]["namespace"] = namespace.into();
    object["spec"]["rules"][0]["host"] = host.into();
    object
}

/// `sso` has the sign-in service beside a page that admits everybody. `tenant` has such a page, and two ExternalName
/// Services that lead to the pods of `app/a`.
async fn shared_cluster() -> Site {
    let fixture =
        with_listeners("{name: l, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}");
    let mut site = Site::with(fixture, |_| {}).await;
    site.fixture.cache.settings.cross_namespace_backends = true;
    site.class("windlass.dev/auth-services: sso/login.x.test");

    for (namespace, name, pod) in [
        ("sso", "auth", "auth"),
        ("sso", "page", "page"),
        ("tenant", "page", "page"),
        ("app", "twin", "a"),
        ("app", "a", "a"),
    ] {
        let port = site.backend(pod, pod, None).await;
        let metadata =
            json!({"namespace": namespace, "name": name, "labels": {"kubernetes.io/service-name": name}});
        let spec = json!({"selector": {"app": pod}, "ports": [{"port": 80}]});
        let endpoints = json!([{"addresses": ["127.0.0.1"]}]);
        site.apply(&json!({"kind": "Service", "metadata": metadata, "spec": spec}));
        site.apply(&json!({"kind": "EndpointSlice", "metadata": metadata, "ports": [{"port": port}], "endpoints": endpoints}));
    }
    for name in ["a", "twin"] {
        let spec = json!({"type": "ExternalName", "externalName": format!("{name}.app.svc.cluster.local")});
        site.apply(
            &json!({"kind": "Service", "metadata": {"namespace": "tenant", "name": name}, "spec": spec}),
        );
    }
    site.apply(&rule_of("sso/login", "login.x.test", "/oauth2 Prefix auth", ""));
    site.apply(&rule_of("sso/portal", "login.x.test", "/ Prefix page", ""));
    site
}

/// An object of `tenant` for `host`. With `names_services`, it may lead to the Services of `app`.
fn random_object(random: &mut StdRng, number: usize, host: &str, names_services: bool) -> Value {
    let path = pick(random, &["/", "/oauth2", "/oauth2/", "/oauth2/auth", "/admin", "/admin/"]);
    let service = if names_services { pick(random, &["page", "page", "a", "twin"]) } else { "page" };
    let secret = pick(random, &["unrelated", "wildcard", "forged"]);

    let mut object = match random.random_range(0..6) {
        0 => json!({"kind": "HTTPRoute", "spec": {
            "parentRefs": [{"namespace": "app", "name": "gw"}],
            "hostnames": Vec::from_iter(Some(host).filter(|host| !host.is_empty())),
            "rules": [{"matches": [{"path": {"value": path}}], "backendRefs": [{"name": service, "port": 80}]}],
        }}),
        1 => json!({"kind": "Gateway", "spec": {"gatewayClassName": "ours", "listeners": [
            {"name": "l", "port": 443, "protocol": "HTTPS", "hostname": host, "tls": {"certificateRefs": [{"name": secret}]}},
        ]}}),
        _ => {
            let annotations = [
                "auth-url: 'http://a.app.svc/admin'",
                "",
                "",
                "use-regex: true",
                "rewrite-target: /admin",
                "canary: true, canary-weight: 100",
                "server-alias: own.test",
                "server-snippet: 'return 200;'",
            ];
            let annotations = pick(random, &annotations[usize::from(!names_services)..]);
            let path_type = pick(random, &["Prefix", "Exact", "ImplementationSpecific"]);
            let mut object = rule_of("tenant/", host, &format!("{path} {path_type} {service}"), annotations);
            object["spec"]["tls"] = json!([{"secretName": secret}]);
            if random.random_bool(0.2) {
                object["spec"]["defaultBackend"] =
                    json!({"service": {"name": service, "port": {"number": 80}}});
            }
            object
        }
    };
    object["metadata"]["namespace"] = "tenant".into();
    object["metadata"]["name"] = format!("n{number}").into();
    object["metadata"]["creationTimestamp"] = pick(random, &["2019", "2021"]).into();
    object
}

/// The targets with which strangers reach the pods of `app/a`.
async fn reached_by_strangers(site: &Site) -> Vec<String> {
    site.log.send_replace(Vec::new());
    for host in ["a.x.test", "own.test"] {
        for path in ["/admin", "/admin/x", "/admin.php", "/ADMIN"] {
            site.get(path, &[&format!("host: {host}"), STRANGER]).await;
        }
    }
    site.log.send_replace(Vec::new()).into_iter().filter(|line| line.starts_with("a ")).collect()
}

fn certificate_of(table: &Table, host: &str) -> Vec<u8> {
    let schemes = process::tls::provider().signature_verification_algorithms.supported_schemes();
    table.listeners[&443].tls.as_ref().unwrap().select(host, &schemes).unwrap().cert[0].to_vec()
}

#[tokio::test]
async fn no_other_namespace_lets_a_stranger_reach_a_guarded_backend() {
    let mut site = shared_cluster().await;
    site.class("windlass.dev/auth-services: sso/login.x.test, windlass.dev/defaults: ingress-nginx");
    site.apply(&rule_of("app/open", "a.x.test", "/ Prefix a", "ssl-redirect: false"));

    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let is_isolated = random.random_bool(0.7);
        let guard = pick(
            random,
            &[
                CENTRAL,
                CENTRAL,
                LOCAL,
                LOCAL,
                "allowlist-source-range: 192.0.2.1",
                "configuration-snippet: 'deny all;'",
            ],
        );
        let paths = ["/admin ImplementationSpecific a", "/admin Prefix a", "/admin Exact a"];
        let path = pick(random, &paths[usize::from(!is_isolated)..]);
        let (sign_in, annotations) = match is_isolated && random.random_bool(0.3) {
            true => ("/oauth2/.* ImplementationSpecific auth", "use-regex: true"),
            false => ("/oauth2 Prefix auth", ""),
        };
        site.fixture.cache.settings.isolate_namespaces = is_isolated;
        site.fixture.cache.settings.all_nginx_defaults = random.random();
        site.apply(&rule_of("app/oauth", "a.x.test", sign_in, annotations));
        site.apply(&rule_of("app/web", "a.x.test", path, &format!("{guard}, ssl-redirect: false")));
        let open = reached_by_strangers(&site).await;
        assert!(!open.contains(&"a /admin ".to_owned()), "seed {seed}");

        let hosts = Vec::from_iter((0..3).map(|_| pick(random, &HOSTS)));
        let mut objects = Vec::new();
        for (number, host) in hosts.iter().enumerate() {
            let mut object = random_object(random, number, host, is_isolated);
            object["metadata"]["annotations"]["nginx.ingress.kubernetes.io/ssl-redirect"] = "false".into();
            site.apply(&object);
            objects.push(object);
        }

        let reached = reached_by_strangers(&site).await;
        assert!(
            reached.iter().all(|target| open.contains(target)),
            "seed {seed}: {reached:?}, {path} {guard}, {}",
            json!(objects)
        );
        if guard.starts_with("auth-url") && !hosts.contains(&"a.x.test") {
            assert_eq!(site.get("/admin", &["host: a.x.test"]).await.outcome(), "a /admin", "seed {seed}");
        }
        objects.iter().for_each(|object| _ = site.fixture.change(RawKind::Deleted, object));
    }
}

#[tokio::test]
async fn no_other_namespace_changes_the_certificate_of_a_host_that_it_does_not_name() {
    let mut site = shared_cluster().await;
    site.class("windlass.dev/auth-services: sso/login.x.test, windlass.dev/defaults: ingress-nginx");
    let fixture = &mut site.fixture;
    fixture.cache.settings.isolate_namespaces = true;
    for (namespace, name, host) in [
        ("admin", "default", "*.x.test"),
        ("app", "own", "a.x.test"),
        ("tenant", "unrelated", "own.test"),
        ("tenant", "wildcard", "*.x.test"),
        ("tenant", "forged", "a.x.test"),
    ] {
        fixture.certificate(namespace, name, host);
    }

    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let has_default = random.random_bool(0.5);
        let secret = pick(random, &["", "own"]);
        let mut web = rule_of("app/web", "a.x.test", "/ Prefix a", "");
        web["spec"]["tls"] =
            json!([{"hosts": [pick(random, &["a.x.test", "b.test"])], "secretName": secret}]);
        fixture.cache.settings.default_certificate = has_default.then(|| Key::new("admin", "default"));
        fixture.cache.settings.all_nginx_defaults = random.random();
        fixture.change(RawKind::Modified, &web);
        let before = fixture.build().0;

        let hosts = Vec::from_iter((0..2).map(|_| pick(random, &HOSTS)));
        let objects = Vec::from_iter(
            hosts.iter().enumerate().map(|(number, host)| random_object(random, number, host, false)),
        );
        objects.iter().for_each(|object| _ = fixture.change(RawKind::Modified, object));
        let after = fixture.build().0;

        // A wildcard is shared with the hosts that have no other certificate.
        let is_named =
            hosts.contains(&"a.x.test") || hosts.contains(&"*.x.test") && !has_default && secret.is_empty();
        for (host, is_kept) in [("login.x.test", true), ("a.x.test", !is_named), ("", has_default)] {
            let is_same = certificate_of(&before, host) == certificate_of(&after, host);
            assert!(is_same || !is_kept, "seed {seed}: {host:?}, {web}, {}", json!(objects));
        }
        objects.iter().for_each(|object| _ = fixture.change(RawKind::Deleted, object));
    }
}

#[tokio::test]
async fn an_upgraded_cluster_keeps_what_it_serves_with_a_warning() {
    for (guard, host, path, request, refusal) in [
        (CENTRAL, "login.x.test", "/oauth2/x Prefix page", "/oauth2/x", "HostConflict"),
        (CENTRAL, "own.test", "/ Prefix twin", "/", "InvalidBackend"),
        (LOCAL, "a.x.test", "/oauth2 Prefix page", "/", "InvalidAnnotation"),
    ] {
        let mut site = shared_cluster().await;
        site.apply(&rule_of("app/web", "a.x.test", "/ Prefix a", guard));

        for (is_isolated, reason) in [(false, "NotIsolated"), (true, refusal)] {
            site.fixture.cache.settings.isolate_namespaces = is_isolated;
            assert!(site.apply(&rule_of("tenant/old", host, path, "")).contains(reason), "{host}: {reason}");
            let status = site.get(request, &[&format!("host: {host}"), STRANGER]).await.status;
            assert_eq!(status != 200, is_isolated, "{host}: {status}");
        }
    }
}

#[tokio::test]
async fn an_upgraded_cluster_keeps_a_hostless_certificate_with_a_warning() {
    let mut site = shared_cluster().await;
    let [default, hostless] =
        ["admin", "tenant"].map(|namespace| site.fixture.certificate(namespace, "s", "*.x.test"));
    site.fixture.cache.settings.default_certificate = Some(Key::new("admin", "s"));
    let mut tool = rule_of("tenant/tool", "", "/tool Prefix page", "");
    tool["spec"]["tls"] = json!([{"secretName": "s"}]);

    for (is_isolated, expected) in [(false, hostless), (true, default)] {
        site.fixture.cache.settings.isolate_namespaces = is_isolated;
        assert_eq!(site.apply(&tool).contains("NotIsolated"), !is_isolated);
        assert_eq!(certificate_of(&site.fixture.build().0, "login.x.test"), expected);
    }
}

#[tokio::test]
async fn an_administrator_can_offer_a_guarded_service_to_all() {
    let mut site = shared_cluster().await;
    site.fixture.cache.settings.isolate_namespaces = true;
    site.class("windlass.dev/auth-services: app/a.app.svc");
    site.ingress("web", "/ Prefix a", "allowlist-source-range: 192.0.2.1");

    assert_eq!(site.apply(&rule_of("tenant/outpost", "own.test", "/ Prefix a", "")), "");
    site.expect(&[("/ host: own.test", "a /")]).await;
}

#[tokio::test]
async fn an_older_rule_for_the_same_path_changes_no_verdict() {
    for (guard, host, path, is_isolated) in [
        (CENTRAL, "login.x.test", "/oauth2 Prefix page", false),
        (CENTRAL, "login.x.test", "/oauth2 Prefix page", true),
        (LOCAL, "a.x.test", "/oauth2 Prefix page", false),
        (LOCAL, "a.x.test", "/oauth2/auth Exact page", false),
        (LOCAL, "a.x.test", "/admin Prefix page", true),
    ] {
        let mut site = shared_cluster().await;
        site.fixture.cache.settings.isolate_namespaces = is_isolated;
        site.class("windlass.dev/auth-services: sso/login.x.test, windlass.dev/defaults: ingress-nginx");
        site.apply(&rule_of("app/open", "a.x.test", "/ Prefix a", ""));
        site.apply(&rule_of("app/oauth", "a.x.test", "/oauth2 Prefix auth", ""));
        site.apply(&rule_of("app/web", "a.x.test", "/admin ImplementationSpecific a", guard));
        let mut older = rule_of("tenant/old", host, path, "");
        older["metadata"]["creationTimestamp"] = "2019".into();
        site.apply(&older);

        for (visitor, expected) in [(STRANGER, "401"), ("", "a /admin.php")] {
            assert_eq!(
                site.get("/admin.php", &["host: a.x.test", visitor]).await.outcome(),
                expected,
                "{host} {path}"
            );
        }
    }
}

#[tokio::test]
async fn a_sign_in_host_serves_the_default_certificates_challenge_and_no_tenants() {
    let mut site = shared_cluster().await;
    site.fixture.cache.settings.isolate_namespaces = true;

    for (namespace, is_served) in [("kube-system", true), ("sso", true), ("tenant", false)] {
        let data = json!({"token": format!("{namespace} login.x.test proof")});
        site.apply(&json!({"kind": "Challenges", "metadata": {"name": "acme-challenges"}, "data": data}));
        let reply = site.get("/.well-known/acme-challenge/token", &["host: login.x.test"]).await;
        assert_eq!(reply.body == "proof", is_served, "{namespace}");
    }
}

#[tokio::test]
async fn a_guard_on_an_external_name_covers_the_service_behind_it() {
    let mut site = shared_cluster().await;
    site.fixture.cache.settings.isolate_namespaces = true;
    let spec = json!({"type": "ExternalName", "externalName": "a.app.svc.cluster.local"});
    site.apply(&json!({"kind": "Service", "metadata": {"namespace": "app", "name": "alias"}, "spec": spec}));
    site.ingress("web", "/ Prefix alias", "allowlist-source-range: 192.0.2.1");

    assert_eq!(site.apply(&rule_of("tenant/web", "own.test", "/ Prefix a", "")), "InvalidBackend");
    site.expect(&[("/ host: own.test", "503")]).await;
}

#[test]
fn a_rejected_claim_changes_no_certificate_of_an_exclusive_host() {
    let mut fixture = Fixture::new();
    let [_, own] = ["admin", "app"].map(|namespace| fixture.certificate(namespace, "s", "*.x.test"));
    fixture.is_exclusive = true;
    fixture.cache.settings.isolate_namespaces = true;
    fixture.cache.settings.default_certificate = Some(Key::new("admin", "s"));

    let mut web = rule_of("app/web", "*.x.test", "/ Prefix a", "");
    web["spec"]["tls"] = json!([{"hosts": ["*.x.test"], "secretName": "s"}]);
    fixture.change(RawKind::Modified, &web);
    fixture.change(RawKind::Modified, &rule_of("tenant/late", "a.x.test", "/ Prefix a", ""));

    assert_eq!(certificate_of(&fixture.build().0, "a.x.test"), own);
}
