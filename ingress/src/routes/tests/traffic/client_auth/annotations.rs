//! ingress-nginx's `auth-tls-*`, with the responses of its e2e specs and of nginx.

use super::*;
use crate::routes::objects::referenced::ReadError;
use crate::routes::options::Role;
use crate::routes::publish::copies;

const ON: &str = "auth-tls-secret: app/ca";

#[tokio::test]
async fn each_mode_admits_whom_nginx_does() {
    const HELP: &str = "302 https://help.test/";
    let (mut site, ca) = secure_site().await;
    let visitors = visitors(&ca);
    for (annotation, event, expected) in [
        ("verify-depth: 2", "", ["400", ALICE, "400"]),
        ("verify-client: 'off'", "", ["a / NONE"; 3]),
        ("verify-client: 'Off'", "InvalidAnnotation", ["400", ALICE, "400"]),
        ("verify-client: optional", "", ["a / NONE", ALICE, "400"]),
        ("verify-client: optional_no_ca", "", ["a / NONE", ALICE, EVE]),
        ("match-cn: 'CN=(bob|ali)'", "", ["400", ALICE, "400"]),
        ("match-cn: CN=bob", "", ["400", "403", "400"]),
        ("match-cn: CN=alice, auth-tls-verify-client: optional", "", ["403", ALICE, "400"]),
        ("match-cn: alice", "InvalidAnnotation", ["403"; 3]),
        ("error-page: 'https://help.test/'", "", [HELP, ALICE, HELP]),
        ("error-page: /help", "", ["a /help NONE", ALICE, &EVE.replace("a /", "a /help")]),
        ("error-page: '@named'", "InvalidAnnotation", ["403"; 3]),
    ] {
        assert_eq!(
            site.ingress("web", "/ Prefix a", &format!("{ON}, auth-tls-{annotation}")),
            event,
            "{annotation}"
        );
        assert_eq!(visit_all(&site, &visitors, "a.test/").await, expected, "{annotation}");
    }

    site.ingress("web", "/ Prefix a", &format!("{ON}, auth-tls-pass-certificate-to-upstream: true"));
    let reply = visitors[1].connect(&site, "a.test").await.unwrap().get("a.test/").await.unwrap();
    assert!(reply.header("got-ssl-client-cert").starts_with("-----BEGIN%20CERTIFICATE-----%0A"));
    assert_eq!(reply.header("got-ssl-client-issuer-dn"), "CN=ca");
}

#[tokio::test]
async fn a_certificate_counts_only_with_its_key() {
    let (mut site, ca) = secure_site().await;
    site.ingress("web", "/ Prefix a", ON);
    for version in rustls::ALL_VERSIONS {
        for (certificate, expected) in [
            (ca.issue("alice"), ALICE),
            (CertifiedKey::new(ca.issue("alice").cert, ca.issue("eve").key), "refused"),
        ] {
            let mut visitor = Visitor::new(Some(certificate));
            let mut roots = rustls::RootCertStore::empty();
            roots.add_parsable_certificates([site.fixture.certificate("app", "tls", "a.test").into()]);
            let builder = ClientConfig::builder_with_provider(process::tls::provider());
            let builder = builder.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
            let mut config = builder.with_client_cert_resolver(visitor.wallet.clone());
            config.alpn_protocols.clone_from(&visitor.config.alpn_protocols);
            visitor.config = config.into();

            site.serve();
            assert_eq!(visitor.visit(&site, "a.test", "a.test/").await, expected, "{version:?}");
        }
    }
}

#[tokio::test]
async fn an_unusable_ca_closes_the_host_and_says_why() {
    let (mut site, ca) = secure_site().await;
    let (pem, alice) = (ca.0.pem(), Visitor::new(Some(ca.issue("alice"))));
    add_foreign_backend(&mut site).await;
    site.apply(&moved(annotated("guest", "/guest Prefix a", ""), "other", 2021));
    site.ingress("wiki", "/wiki Prefix b", "");
    site.fixture
        .cluster
        .referenced
        .insert(Referent::Secret(Key::new("app", "gone")), Err(ReadError::NotFound));

    for (name, ca, crl, cause) in [
        ("gone", &*pem, None, "Secret app/gone not found"),
        ("other/ca", &pem, None, "must name an object in the Ingress's namespace"),
        ("ca", "", None, "ca.crt is missing"),
        ("ca", "text", None, "ca.crt: no certificate"),
        ("ca", &pem, Some("text"), "ca.crl: has no list"),
        ("ca", &pem, Some(&*Ca::new("other").crl()), "ca.crl: has no list"),
    ] {
        set_ca(&mut site.fixture, secret("app"), ca, crl);
        site.ingress("web", "/web Prefix a", &format!("auth-tls-secret: {name}"));
        let events = site.serve().warnings;
        assert_eq!(events.iter().filter(|event| event.message.contains(cause)).count(), 2, "{events:?}");
        for path in ["web", "wiki", "guest", "none"] {
            assert_eq!(
                alice.visit(&site, "a.test", &format!("a.test/{path}")).await,
                "403",
                "{cause}: {path}"
            );
        }
    }
}

#[tokio::test]
async fn another_name_or_an_older_connection_avoids_nothing() {
    let (mut site, ca) = secure_site().await;
    let [nobody, alice, _] = visitors(&ca);
    site.apply(&ingress::ingress("open", 2020, &["b.test / Prefix a 80"]));
    site.ingress("web", "/ Prefix a", "");
    let mut early = nobody.connect(&site, "a.test").await.unwrap();
    assert_eq!(early.outcome("a.test/").await, "a /");

    site.ingress("web", "/ Prefix a", &format!("{ON}, server-alias: c.test"));
    assert_eq!(early.outcome("a.test/").await, "421");
    for (visitor, name, url, expected) in [
        (&nobody, "a.test", "a.test/", "400"),
        (&nobody, "a.test", "A.test.:443/", "400"),
        (&nobody, "c.test", "c.test/", "400"),
        (&alice, "c.test", "c.test/", ALICE),
        (&alice, "b.test", "a.test/", "421"),
        (&alice, "127.0.0.1", "a.test/", "400"),
        (&alice, "a.test", "b.test/", "a /"),
    ] {
        assert_eq!(visitor.visit(&site, name, url).await, expected, "{name} {url}");
    }
    for (name, is_checked) in [("a.test", true), ("b.test", false)] {
        let connection = alice.connect(&site, name).await.unwrap();
        assert_eq!((connection.was_asked, connection.is_resumed), (is_checked, !is_checked), "{name}");
    }

    for (pem, crl, reason) in
        [(ca.0.pem(), Some(ca.crl()), "revoked"), (Ca::new("ca").0.pem(), None, "signature")]
    {
        set_ca(&mut site.fixture, secret("app"), &ca.0.pem(), None);
        site.serve();
        let mut open = alice.connect(&site, "a.test").await.unwrap();
        assert_eq!(open.outcome("a.test/").await, ALICE);

        set_ca(&mut site.fixture, secret("app"), &pem, crl.as_deref());
        site.serve();
        let reply = open.get("a.test/").await.unwrap();
        assert!(reply.status == 400 && String::from_utf8_lossy(&reply.body).contains(reason));
        assert_eq!(alice.visit(&site, "a.test", "a.test/").await, "400");
    }
}

#[tokio::test]
async fn plain_http_serves_only_challenges() {
    const CHALLENGE: &str = "/.well-known/acme-challenge/token";
    let (mut site, _) = secure_site().await;
    site.port = 80;
    site.ingress("solver", &format!("{CHALLENGE} Exact b"), "");
    for (annotation, expected) in [
        ("ssl-redirect: false", "400"),
        ("force-ssl-redirect: true", "308 https://a.test/"),
        ("auth-tls-verify-client: optional", "a /"),
    ] {
        site.ingress("web", "/ Prefix a", &format!("{ON}, {annotation}"));
        let solved = format!("b {CHALLENGE}");
        site.expect(&[("/", expected), ("/ x-forwarded-proto: https", expected), (CHALLENGE, &solved)]).await;
    }

    site.ingress("web", "/ Prefix a", ON);
    site.expect(&[("/.well-known/acme-challenge/other", "400")]).await;
}

#[tokio::test]
async fn every_rule_of_the_host_is_checked() {
    let (mut site, ca) = secure_site().await;
    let visitors = visitors(&ca);
    let mut main = annotated("main", "/main Prefix a", ON);
    main["spec"]["defaultBackend"] = json!({"service": {"name": "b", "port": {"number": 80}}});
    site.apply(&moved(main, "app", 2019));
    site.apply(&ingress::ingress("wide", 2018, &["*.test /wide Prefix a 80"]));
    site.ingress("canary", "/main Prefix auth", "canary: true, canary-weight: 100");
    site.ingress("plain", "/plain Prefix a", "");
    let events = site.ingress("lax", "/lax Prefix a", &format!("{ON}, auth-tls-verify-client: 'off'"));
    assert_eq!(events, "RuleConflict");

    for (path, backend) in [("main", "auth"), ("plain", "a"), ("lax", "a"), ("wide", "b"), ("none", "b")] {
        let served = format!("{backend} /{path} SUCCESS CN=alice");
        assert_eq!(visit_all(&site, &visitors, &format!("a.test/{path}")).await, ["400", &served, "400"]);
    }
    assert_eq!(visitors[0].visit(&site, "unknown.example", "unknown.example/").await, "404");

    // An older Ingress that demands less does not open a younger one.
    site.apply(&moved(
        annotated("lax", "/lax Prefix a", &format!("{ON}, auth-tls-verify-client: 'off'")),
        "app",
        2010,
    ));
    assert_eq!(
        visit_all(&site, &visitors, "a.test/main").await,
        ["400", "auth /main SUCCESS CN=alice", "400"]
    );
}

#[tokio::test]
async fn a_subrequest_or_a_canary_does_not_lead_past_a_check() {
    let (mut site, ca) = secure_site().await;
    let [nobody, alice, _] = visitors(&ca);
    site.ingress("login", "/login Prefix auth", "");
    site.ingress("web", "/ Prefix a", &format!("{ON}, auth-url: 'https://$host/login'"));
    assert_eq!(alice.visit(&site, "a.test", "a.test/").await, ALICE);

    let on_other_host = |name, annotations| {
        let mut object = annotated(name, "/ Prefix b", annotations);
        object["spec"]["rules"][0]["host"] = "b.test".into();
        object
    };
    site.apply(&on_other_host("open", "auth-url: 'https://a.test/login'"));
    assert_eq!(nobody.visit(&site, "b.test", "b.test/").await, "500");
    assert_eq!(site.apply(&on_other_host("canary", "canary: true, auth-tls-secret: ca")), "InvalidCanary");
}

#[tokio::test]
async fn a_namespace_neither_weakens_nor_takes_over_anothers_check() {
    const GUEST: &str = "foreign /guest";
    const OWN_CA: &str = "auth-tls-secret: other/ca";
    let (mut site, ca) = secure_site().await;
    let foreign_ca = Ca::new("foreign");
    let visitors = [None, Some(ca.issue("alice")), Some(foreign_ca.issue("eve"))].map(Visitor::new);
    set_ca(&mut site.fixture, secret("other"), &foreign_ca.0.pem(), None);
    add_foreign_backend(&mut site).await;

    let as_eve = "foreign /guest SUCCESS CN=eve";
    for (own, foreign, year, own_outcomes, foreign_outcomes) in [
        (ON, "", 2021, ["400", ALICE, "400"], ["400", GUEST, "400"]),
        (ON, OWN_CA, 2021, ["400", ALICE, "400"], ["400"; 3]),
        (ON, "auth-tls-secret: app/ca", 2021, ["400", ALICE, "400"], ["400", "403", "400"]),
        (ON, "", 2019, ["400", ALICE, "400"], [GUEST; 3]),
        (ON, OWN_CA, 2019, ["400"; 3], ["400", "400", as_eve]),
        ("", OWN_CA, 2021, ["a /"; 3], ["400", "400", as_eve]),
        ("", OWN_CA, 2019, ["400", "400", "a /"], ["400", "400", as_eve]),
    ] {
        site.ingress("web", "/ Prefix a", own);
        site.apply(&moved(annotated("guest", "/guest Prefix a", foreign), "other", year));
        assert_eq!(visit_all(&site, &visitors, "a.test/").await, own_outcomes, "{own}, {foreign}, {year}");
        assert_eq!(
            visit_all(&site, &visitors, "a.test/guest").await,
            foreign_outcomes,
            "{own}, {foreign}, {year}"
        );
    }
}

#[test]
fn losing_the_host_does_not_open_the_default_backend() {
    for guard in [ON, "server-snippet: 'deny all;'"] {
        let mut fixture = Fixture::new();
        fixture.is_exclusive = true;
        set_ca(&mut fixture, secret("app"), &Ca::new("ca").0.pem(), None);
        let mut own = annotated("web", "/ Prefix a", guard);
        own["spec"]["defaultBackend"] = json!({"service": {"name": "a", "port": {"number": 80}}});

        fixture.change(RawKind::Added, &own);
        fixture.change(RawKind::Added, &moved(annotated("guest", "/ Prefix a", ""), "other", 2019));
        assert_eq!(get(&fixture.build().0, 80, "unknown.example/"), "404", "{guard}");
    }
}

#[test]
fn a_proxy_trusts_only_a_copy_that_was_made_with_the_revocations() {
    let (mut controller, mut proxy) = (Fixture::new(), Fixture::new());
    controller.cluster.role = Role::Controller;
    proxy.cluster.role = Role::Proxy;
    set_ca(&mut controller, secret("app"), &Ca::new("ca").0.pem(), None);
    proxy.change(RawKind::Added, &annotated("web", "/ Prefix a", ON));

    // The controller may not yet have seen the annotations that the proxy has.
    for (annotations, expected) in
        [("backend-protocol: HTTPS, proxy-ssl-secret: ca", "403"), (ON, "app/a:80")]
    {
        controller.change(RawKind::Modified, &annotated("web", "/ Prefix a", annotations));
        let report = controller.build().1;
        for copy in publish::bodies(copies::updates(&controller.cluster, &report)) {
            proxy.change(RawKind::Modified, &copy);
        }
        assert_eq!(get(&proxy.build().0, 80, "a.test/"), expected);
    }
}

#[tokio::test]
async fn a_checked_host_is_not_passed_through() {
    let (mut site, ca) = secure_site().await;
    let [nobody, ..] = visitors(&ca);
    site.fixture.cache.settings.ssl_passthrough = true;
    add_foreign_backend(&mut site).await;
    site.ingress("web", "/web Prefix a", ON);

    for namespace in ["app", "other"] {
        let object = moved(annotated("tunnel", "/ Prefix a", "ssl-passthrough: true"), namespace, 2021);
        site.apply(&object);
        assert_eq!(nobody.visit(&site, "a.test", "a.test/").await, "400", "{namespace}");
        site.fixture.change(RawKind::Deleted, &object);
    }
}
