//! What ingress-nginx does without annotations. The expectations are from its controller.go, nginx.tmpl and e2e suite.

use x509_parser::extensions::GeneralName;

use super::*;
use crate::routes::objects::referenced::ReadError;

async fn site(has_all_defaults: bool) -> Site {
    let mut site = Site::new().await;
    site.class("windlass.dev/defaults: ingress-nginx");
    site.fixture.cache.settings.all_nginx_defaults = has_all_defaults;
    site
}

#[tokio::test]
async fn a_host_keeps_its_unmatched_paths_only_with_the_flag() {
    for (has_all_defaults, [other_path, other_host, no_slash]) in
        [(false, ["b /x", "b /", "a /app?q"]), (true, ["404", "404", "301 http://a.test/app/?q"])]
    {
        let mut site = site(has_all_defaults).await;
        let mut wide = ingress::ingress("wide", 2020, &["*.test / Prefix b 80"]);
        wide["spec"]["defaultBackend"] = json!({"service": {"name": "b", "port": {"number": 80}}});
        site.apply(&wide);
        assert_eq!(site.ingress("web", "/app/ Prefix a", ""), "");
        site.expect(&[("/x", other_path), ("/ host: a.example", other_host), ("/app?q", no_slash)]).await;
    }
}

#[tokio::test]
async fn a_certificate_is_chosen_by_its_own_names() {
    let mut site = site(true).await;
    let certificates = [("one", "a.test"), ("wild", "*.b.test"), ("default", "*.test")].map(|(name, host)| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut parameters = rcgen::CertificateParams::new([host.to_owned(), format!("www.{host}")]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(2030, 1, 1);
        let made = parameters.self_signed(&key).unwrap();
        let data = json!({"tls.crt": ByteString(made.pem().into()), "tls.key": ByteString(key.serialize_pem().into())});
        site.fixture.change(RawKind::Added, &json!({"kind": "Secret", "metadata": {"namespace": "app", "name": name}, "data": data}));
        (name, made.der().clone())
    });
    site.fixture.cache.settings.default_certificate = Some(client::Key::new("app", "default"));
    let schemes = process::tls::provider().signature_verification_algorithms.supported_schemes();
    let mut object = ingress::ingress(
        "web",
        2020,
        &["a.test / Prefix a 80", "x.b.test / Prefix a 80", "c.test / Prefix a 80"],
    );
    object["metadata"]["annotations"]["nginx.ingress.kubernetes.io/from-to-www-redirect"] = "true".into();
    for tls in [
        json!([{"secretName": "wild"}, {"secretName": "one"}]),
        json!([{"secretName": "wild", "hosts": ["y.b.test"]}, {"secretName": "one", "hosts": ["a.test", "c.test"]}]),
    ] {
        object["spec"]["tls"] = tls;
        site.apply(&object);
        site.expect(&[("/ host: x.b.test", "308 https://x.b.test")]).await;
        let (table, report) = site.fixture.build();
        let served = ["a.test", "www.a.test", "x.b.test", "c.test"].map(|host| {
            let key = table.listeners[&443].tls.as_ref().unwrap().select(host, &schemes).unwrap();
            certificates.iter().find(|(_, der)| *der == key.cert[0]).unwrap().0
        });
        assert_eq!(served, ["one", "one", "wild", "default"]);
        assert_eq!(
            Vec::from_iter(report.expiries),
            ["default", "one", "wild"].map(|name| (["app", name].map(str::to_owned), 1_893_456_000))
        );
    }
}

#[tokio::test]
async fn what_a_secret_or_config_map_lacks_is_handled_as_by_nginx() {
    const PASSWORD: &str = "auth-type: basic, auth-secret: users";
    let mut site = site(true).await;
    site.secret("users", "auth", "old:\nme:{PLAIN}x\nold:{PLAIN}x");
    assert_eq!(site.ingress("web", "/ Prefix a", PASSWORD), "InvalidAnnotation");
    // The credentials are me:x, old:x and old with an empty password.
    site.expect(&[
        ("/ authorization: Basic bWU6eA==", "a /"),
        ("/ authorization: Basic b2xkOng=", "401"),
        ("/ authorization: Basic b2xkOg==", "401"),
    ])
    .await;
    assert_eq!(site.get("/", &[]).await.body, "401 Authorization Required: unauthorized\n");
    assert_eq!(site.get("/", &["host: other.test"]).await.body, "404 Not Found: no route\n");

    site.ingress("web", "/ Prefix a", "custom-headers: headers");
    assert!(site.get("/", &[]).await.body.starts_with(b"503 Service Temporarily Unavailable: "));
    site.config_map("headers", "X-Frame-Options", "DENY");
    site.serve();
    assert_eq!(site.get("/", &[]).await.header("x-frame-options"), "DENY");

    site.fixture.cache.settings.all_nginx_defaults = false;
    site.ingress("web", "/ Prefix a", PASSWORD);
    assert!(site.get("/", &[]).await.body.starts_with(b"unsupported configuration: "));
}

#[tokio::test]
async fn a_certificate_may_be_in_a_secret_of_any_type() {
    let mut site = site(true).await;
    let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
    let data = [("tls.crt", made.cert.pem()), ("tls.key", made.signing_key.serialize_pem())];
    let content = Content::of_data(data.map(|(key, pem)| (key.to_owned(), pem.into_bytes())).into());
    let referent = Referent::Secret(client::Key::new("app", "opaque"));
    let mut object = annotated("web", "/ Prefix a", "");
    object["spec"]["tls"] = json!([{"secretName": "opaque", "hosts": ["a.test"]}]);

    for (error, cause) in [
        (ReadError::NotFound, "not found"),
        (ReadError::Unreadable("forbidden".to_owned()), "cannot be read: forbidden"),
        (ReadError::TooLarge, "has more than 262144 bytes of data"),
    ] {
        site.fixture.cluster.referenced.insert(referent.clone(), Err(error));
        assert_eq!(site.apply(&object), "InvalidCertificate");
        let message = site.serve().warnings.remove(0).message;
        assert!(message.contains(cause), "{message}");
    }
    site.fixture.cluster.referenced.insert(referent.clone(), Ok(content));
    assert_eq!(site.apply(&object), "");

    let (table, report) = site.fixture.build();
    let schemes = process::tls::provider().signature_verification_algorithms.supported_schemes();
    let served = table.listeners[&443].tls.as_ref().unwrap().select("a.test", &schemes).unwrap();
    assert_eq!(served.cert[0], *made.cert.der());
    assert_eq!(report.referents[&referent], ["tls.crt", "tls.key"].into());
    assert_eq!(report.expiries.len(), 1);
}

#[tokio::test]
async fn the_self_signed_certificate_has_nginxs_names_only_with_the_flag() {
    let schemes = process::tls::provider().signature_verification_algorithms.supported_schemes();
    let mut object = annotated("web", "/ Prefix a", "");
    object["spec"]["tls"] = json!([{"secretName": "missing", "hosts": ["a.test"]}]);

    for has_all_defaults in [false, true] {
        let mut site = site(has_all_defaults).await;
        site.apply(&object);
        let (table, _) = site.fixture.build();
        let served = table.listeners[&443].tls.as_ref().unwrap().select("a.test", &schemes).unwrap();

        let (_, certificate) = x509_parser::parse_x509_certificate(&served.cert[0]).unwrap();
        let issuer = certificate.issuer().to_string();
        assert_eq!(issuer.contains("CN=Kubernetes Ingress Controller Fake Certificate"), has_all_defaults);
        let names = &certificate.subject_alternative_name().unwrap().unwrap().value.general_names;
        assert_eq!(names == &[GeneralName::DNSName("ingress.local")], has_all_defaults);
    }
}

#[tokio::test]
async fn a_resource_backend_is_not_found_only_with_the_flag() {
    for (has_all_defaults, expected) in [(false, "503"), (true, "404")] {
        let mut site = site(has_all_defaults).await;
        site.ingress("web", "/ Prefix a", "");
        let mut object = annotated("bucket", "/files Prefix b", "");
        object["spec"]["rules"][0]["http"]["paths"][0]["backend"] =
            json!({"resource": {"apiGroup": "example.test", "kind": "Bucket", "name": "files"}});

        assert_eq!(site.apply(&object), "InvalidBackend");
        site.expect(&[("/files", expected), ("/", "a /")]).await;
    }
}

#[tokio::test]
async fn only_an_http1_backend_gets_the_connection_proxy_header() {
    let mut site = site(true).await;
    for (annotations, expected) in [
        ("", ""),
        ("connection-proxy-header: keep-alive", "keep-alive"),
        ("connection-proxy-header: keep-alive, backend-protocol: GRPC", ""),
    ] {
        assert_eq!(site.ingress("web", "/ Prefix a", annotations), "");
        let reply = site.get("/", &["connection: close"]).await;
        assert_eq!((reply.status, &*reply.header("got-connection")), (200, expected), "{annotations}");
    }

    site.ingress("web", "/ Prefix a", "connection-proxy-header: keep-alive");
    let reply = site.get("/", &["connection: upgrade", "upgrade: websocket"]).await;
    assert_eq!(reply.header("got-connection"), "upgrade");
}

#[tokio::test]
async fn a_redirect_is_spelled_as_by_nginx() {
    let mut site = site(true).await;
    for (annotations, target, location) in [
        ("force-ssl-redirect: true", "/", "https://a.test"),
        ("force-ssl-redirect: true", "/?q", "https://a.test/?q"),
        ("force-ssl-redirect: true, preserve-trailing-slash: true", "/", "https://a.test/"),
        ("permanent-redirect: /new", "/", "http://a.test/new"),
        ("permanent-redirect: /new, relative-redirects: true", "/", "/new"),
        ("configuration-snippet: return 301 /new;, relative-redirects: true", "/", "/new"),
    ] {
        assert_eq!(site.ingress("web", "/ Prefix a", annotations), "");
        assert_eq!(site.get(target, &[]).await.header("location"), location, "{annotations}");
    }
}

#[tokio::test]
async fn a_load_balancer_that_ends_tls_names_its_port() {
    let balancers = vec!["127.0.0.1/32".parse().unwrap()];
    let mut site = Site::with(Fixture::new(), |options| options.proxy_protocol_from = balancers).await;
    site.class("windlass.dev/defaults: ingress-nginx");
    site.fixture.cache.settings.all_nginx_defaults = true;
    site.ingress("web", "/ Prefix a", "force-ssl-redirect: true, app-root: /x");

    site.preamble = "PROXY TCP4 192.0.2.1 192.0.2.2 7 80\r\n";
    site.expect(&[("/x", "308 https://a.test/x")]).await;

    site.preamble = "PROXY TCP4 192.0.2.1 192.0.2.2 7 443\r\n";
    site.expect(&[("/", "302 https://a.test/x")]).await;
    let reply = site.get("/x", &["x-forwarded-for: 10.0.0.1", "x-original-forwarded-host: b.test"]).await;
    for (name, expected) in [
        ("x-forwarded-port", "443"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-for", "192.0.2.1"),
        ("x-original-forwarded-for", "10.0.0.1"),
        ("x-original-forwarded-host", ""),
        ("forwarded", ""),
    ] {
        assert_eq!(reply.header(&format!("got-{name}")), expected, "{name}");
    }
}

#[tokio::test]
async fn a_read_timeout_ends_a_silent_grpc_call() {
    let mut site = site(true).await;
    site.ingress("web", "/ Prefix a", "backend-protocol: GRPC, proxy-read-timeout: 1");
    let stream = TokioIo::new(TcpStream::connect(site.address()).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);

    let call =
        Request::post("http://a.test/").header("content-type", "application/grpc").header("a-status", "hang");
    let response = sender.send_request(call.body(Full::<Bytes>::default()).unwrap()).await.unwrap();
    assert_eq!(response.headers()["grpc-message"], "backend timeout");
}
