//! How a request reaches its backend: TLS, external names, limits and compression.

use super::*;

#[tokio::test]
async fn a_backend_is_reached_over_tls_and_verified_on_request() {
    let mut site = Site::new().await;
    let ca = site.tls_backend().await;
    site.secret("ca", "ca.crt", &ca);
    let verified = "HTTPS, proxy-ssl-secret: app/ca, proxy-ssl-verify: 'on', proxy-ssl-name";
    // The earlier rows leave connections in the pool, which the last must not use.
    for (annotations, expected) in [
        ("HTTPS", "secure /"),
        ("grpcs", "secure https://a.test/"),
        (&format!("{verified}: secure.test"), "secure /"),
        (&format!("{verified}: other.test"), "502"),
    ] {
        assert_eq!(site.ingress("web", "/ Prefix secure", &format!("backend-protocol: {annotations}")), "");
        site.expect(&[("/", expected)]).await;
    }
}

#[tokio::test]
async fn an_external_name_stays_within_the_administrators_limits() {
    let mut site = Site::new().await;
    let outside = site.backend("outside", "outside", None).await;
    let addresses = Ok(Content::of_addresses(vec![[127, 0, 0, 1].into()]));
    site.fixture.cluster.referenced.insert(Referent::DnsName("nas.test".into()), addresses);
    let mut object = annotated("web", "/ Prefix alias", "");
    object["metadata"]["namespace"] = "other".into();
    site.apply(&object);
    for (name, port, network, may_cross, expected) in [
        ("b.app.svc.cluster.local.", 80, "none", true, "b /"),
        ("b.app.svc", 80, "none", false, "503"),
        ("alias.other.svc", 80, "none", true, "503"),
        ("nas.test", outside, "public", true, "503"),
        ("127.0.0.1", outside, "public", true, "503"),
        ("nas.test", outside, "127.0.0.1", true, "outside /"),
        ("nas.test", site.address().port(), "127.0.0.1", true, "508"),
    ] {
        site.fixture.cache.settings.external_networks = vec![network.parse().unwrap()];
        site.fixture.cache.settings.cross_namespace_backends = may_cross;
        let spec = json!({"type": "ExternalName", "externalName": name, "ports": [{"port": 80, "targetPort": port}]});
        let events = site.apply(
            &json!({"kind": "Service", "metadata": {"namespace": "other", "name": "alias"}, "spec": spec}),
        );
        assert_eq!(events, if expected == "503" { "InvalidBackend" } else { "" }, "{name}");
        site.expect(&[("/", expected)]).await;
    }
}

#[tokio::test]
async fn annotations_set_the_timeout_body_size_retries_and_fallback() {
    let mut site = Site::new().await;
    site.ingress(
        "web",
        "/ Prefix a",
        "proxy-next-upstream: error http_503, proxy-next-upstream-tries: 2, proxy-body-size: 1k",
    );
    for (method, attempts) in [("PUT", 2), ("POST", 1)] {
        assert_eq!(site.send(method, "/", &["a-status: 503"], "text").await.status, 503);
        assert_eq!(site.log.send_replace(Vec::new()), vec!["a / text"; attempts]);
    }
    for (framing, size, status) in
        [("", 1024, 200), ("", 1025, 413), ("transfer-encoding: chunked", 1025, 413)]
    {
        assert_eq!(site.send("POST", "/", &[framing], &"x".repeat(size)).await.status, status);
    }
    site.ingress("web", "/ Prefix a", "proxy-read-timeout: 1");
    site.expect(&[("/ a-status: hang", "504")]).await;
    site.fixture.add("{kind: Service, metadata: {namespace: app, name: idle}, spec: {ports: [{port: 80}]}}");
    site.ingress("web", "/ Prefix idle", "default-backend: b");
    site.expect(&[("/", "b /")]).await;
}

#[tokio::test]
async fn text_is_compressed_for_clients_that_accept_it() {
    let (mut site, text) =
        (Site::with(Fixture::new(), |options| options.gzip = true).await, "text ".repeat(100_000));
    site.ingress("web", "/ Prefix a", "");
    let reply = site.send("POST", "/", &["accept-encoding: br, gzip"], &text).await;
    assert_eq!([reply.header("content-encoding"), reply.header("vary")], ["gzip", "Accept-Encoding"]);
    assert!(std::io::read_to_string(flate2::read::GzDecoder::new(&*reply.body)).unwrap() == text);
    assert!(site.send("POST", "/", &["accept-encoding: gzip;q=0.0"], &text).await.body == text);
    assert_eq!(site.send("POST", "/", &["accept-encoding: gzip"], "short").await.body, "short");
}
