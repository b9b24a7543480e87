//! Gateway API's extended features, with the expectations of its API reference.

use super::*;
use crate::routes::tests::gateway::{problems, route, with_listeners};

async fn with_rule(kind: &str, backend: &str, fields: &str) -> Site {
    let mut site = Site::with(with_listeners("{name: l, port: 80, protocol: HTTP}"), |_| {}).await;
    let spec = format!(
        "parentRefs: [{{name: gw}}], rules: [{{backendRefs: [{{name: {backend}, port: 80}}], {fields}}}]"
    );
    site.fixture.add(&route("r", &spec).replace("HTTPRoute", kind));
    site.serve();
    site
}

#[tokio::test]
async fn a_mirror_gets_the_body_and_cannot_delay_the_response() {
    let mirror = |name, percent| {
        format!(
            "{{type: RequestMirror, requestMirror: {{backendRef: {{name: {name}, port: 80}}, percent: {percent}}}}}"
        )
    };
    let filters = [mirror("auth", 0), mirror("missing", 100), mirror("b", 100)].join(", ");
    let site = with_rule("HTTPRoute", "a", &format!("filters: [{filters}]")).await;
    assert_eq!(site.send("POST", "/", &["b-status: hang"], "text").await.outcome(), "a /");
    let mut log = site.log.subscribe().wait_for(|log| log.len() > 1).await.unwrap().clone();
    log.sort();
    assert_eq!(log, ["a / text", "b / text"]);
}

#[tokio::test]
async fn only_listed_codes_are_retried() {
    let site = with_rule("HTTPRoute", "a", "retry: {codes: [503], attempts: 2, backoff: 1ms}").await;
    for (status, size, attempts) in [(503, 4, 3), (500, 4, 1), (503, 100_000, 1)] {
        let body = "x".repeat(size);
        assert_eq!(site.send("POST", "/", &[&format!("a-status: {status}")], &body).await.status, status);
        assert!(
            site.log.send_replace(Vec::new()) == vec![format!("a / {body}"); attempts],
            "{status} {size}"
        );
    }
}

#[tokio::test]
async fn cors_wildcards_echo_the_request() {
    let cors = "{allowOrigins: ['https://*.b.test:443'], allowMethods: ['*'], exposeHeaders: ['*'], allowCredentials: true}";
    let site = with_rule("HTTPRoute", "a", &format!("filters: [{{type: CORS, cors: {cors}}}]")).await;
    for (origin, expected) in
        [("https://y.x.b.test", ["https://y.x.b.test", "PUT", "", "5"]), ("https://b.test", [""; 4])]
    {
        let reply = site
            .send("OPTIONS", "/", &[&format!("origin: {origin}"), "access-control-request-method: PUT"], "")
            .await;
        let names = ["allow-origin", "allow-methods", "expose-headers", "max-age"];
        assert_eq!(names.map(|name| reply.header(&format!("access-control-{name}"))), expected);
        assert_eq!(reply.status, 204);
    }
    assert_eq!(site.send("OPTIONS", "/", &[], "").await.outcome(), "a /");
}

#[tokio::test]
async fn a_backend_tls_policy_verifies_and_never_falls_back_to_clear_text() {
    for (kind, served) in [("HTTPRoute", "secure /"), ("GRPCRoute", "secure https://a.test/")] {
        let mut site = with_rule(kind, "secure", "").await;
        let (ca, referent) = (site.tls_backend().await, Referent::ConfigMap(client::Key::new("app", "ca")));
        let content = Content::of_object(&referent, json!({"data": {"ca.crt": ca}}).to_string().as_bytes());
        site.fixture.cluster.referenced.insert(referent, content);
        for (name, hostname, ca, expected, outcome) in [
            (
                "p",
                "secure.test",
                "missing",
                "Accepted:NoValidCACertificate ResolvedRefs:InvalidCACertificateRef",
                "500",
            ),
            ("p", "other.test", "ca", "", "502"),
            ("p", "secure.test", "ca", "", served),
            ("q", "other.test", "ca", "Accepted:Conflicted", served),
        ] {
            site.fixture.add(&format!(
                "{{kind: BackendTLSPolicy, metadata: {{namespace: app, name: {name}}}, spec: {{targetRefs: [{{name: secure}}],
                  validation: {{hostname: {hostname}, caCertificateRefs: [{{kind: ConfigMap, name: {ca}}}]}}}}}}"
            ));
            let (gateway, conditions) =
                &site.serve().gateway.tls_policies[&client::Key::new("app", name)].1[0];
            assert_eq!([&*gateway.name, &problems(conditions)], ["gw", expected]);
            site.expect(&[("/", outcome)]).await;
        }
    }
}
