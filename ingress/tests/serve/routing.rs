//! What a backend sees of a request: its path, its forwarding headers and the effect of filters.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;
use windlass_ingress::table::{
    Backend, Filter, HeaderModifier, Host, Match, PathModifier, Protocol, Redirect, Rewrite, Rule, Target,
    Value,
};

use crate::peers::{Wire, body, call, echo, get, header, status};
use crate::proxy::{Proxy, routes, rule, rule_to, upstream};

const FORGED: &str = "GET / HTTP/1.1\r\nhost: a.test:8080\r\nx-forwarded-for: 198.51.100.1\r\n\
    x-forwarded-for: 192.0.2.1\r\nx_forwarded_for: 10.0.0.1\r\nx-real-ip: 10.0.0.1\r\nforwarded: for=192.0.2.1\r\n\
    x-forwarded-proto: https\r\nx-forwarded-host: b.test\r\nx-forwarded-port: 443\r\nx-forwarded-user: root\r\n\
    x.real.ip: 10.0.0.1\r\n\r\n";

#[tokio::test]
async fn no_spelling_of_a_path_crosses_a_rule() {
    let (proxy, public, admin) = (Proxy::start(), echo("public").await, echo("admin").await);
    let to = |endpoint| rule(Protocol::Http1, &[endpoint]);
    let rules = [("/pub", to(public)), ("/pub/admin", to(admin)), ("/a;b", to(admin))];
    let address = proxy.listen(routes(rules), None);
    for (path, expected) in [
        ("/pub/x?a=/../%2f", "public /pub/x?a=/../%2f"),
        ("/pub/x/../admin?q", "admin /pub/admin?q"),
        ("/pub//%61dmin", "admin /pub/admin"),
        ("/pub/admin/%2e%2e/x", "public /pub/x"),
        ("/pub/group%2fproject;v=1", "public /pub/group%2fproject;v=1"),
        ("/pub//key/https://b.test/%7e", "public /pub//key/https://b.test/%7e"),
        ("/pub/x/./../y", "public /pub/x/./../y"),
        ("/pub/%61dmin/../x", "public /pub/x"),
        ("/pub/x//../admin/../y", "public /pub/y"),
        ("//pub/x", "public /pub/x"),
        ("/a;b/c", "admin /a;b/c"),
        ("http://b.test/pub", "public /pub"),
        ("/pub/../secret", "404"),
        ("/pub%2Fx", "404"),
        ("/pub/..%2Fsecret", "400"),
        ("/pub/..%5csecret", "400"),
        ("/pub/..;/secret", "400"),
        ("/pub/admin%2Fx", "400"),
        ("/pub/admin;x", "400"),
    ] {
        let response = call(address, &get(path)).await;
        let seen = |name| format!("{name} {}", &body(&response).lines().next().unwrap()["GET ".len()..]);
        assert_eq!(
            header(&response, "x-backend").map_or(status(&response).to_string(), seen),
            expected,
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_client_cannot_forge_forwarding_headers_not_even_for_a_match() {
    let proxy = Proxy::with(|options| options.trusted_proxies = vec!["10.0.0.0/8".parse().unwrap()]);
    let mut routes = routes([("/", rule(Protocol::Http1, &[echo("web").await]))]);
    let headers = vec![("x-real-ip".parse().unwrap(), Value::Exact("10.0.0.1".into()))];
    routes.add(&Host::Any, Match { headers, ..Match::default() }, Arc::default());
    let address = proxy.listen(routes, None);
    let response = call(address, FORGED).await;
    for (name, expected) in [
        ("x-forwarded-for", Some("127.0.0.1")),
        ("x-real-ip", Some("127.0.0.1")),
        ("x-forwarded-proto", Some("http")),
        ("x-forwarded-host", Some("a.test:8080")),
        ("x-forwarded-port", Some(&address.port().to_string())),
        ("forwarded", Some("for=127.0.0.1;proto=http;host=\"a.test:8080\"")),
        ("x_forwarded_for", None),
        ("x.real.ip", None),
        ("x-forwarded-user", None),
    ] {
        assert_eq!(header(body(&response), name).as_deref(), expected, "{name}");
    }
}

#[tokio::test]
async fn the_forwarding_headers_of_a_trusted_proxy_are_kept() {
    let proxy = Proxy::with(|options| options.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()]);
    let response = call(proxy.forward(&[echo("web").await]), FORGED).await;
    for (name, expected) in [
        ("x-forwarded-for", Some("198.51.100.1, 192.0.2.1, 127.0.0.1")),
        ("x-real-ip", Some("192.0.2.1")),
        ("x-forwarded-proto", Some("https")),
        ("x-forwarded-host", Some("b.test")),
        ("x-forwarded-port", Some("443")),
        ("forwarded", Some("for=192.0.2.1, for=127.0.0.1;proto=http;host=\"a.test:8080\"")),
        ("x_forwarded_for", None),
        ("x.real.ip", None),
    ] {
        assert_eq!(header(body(&response), name).as_deref(), expected, "{name}");
    }
}

#[tokio::test]
async fn the_host_is_matched_without_case_or_port_and_the_rest_goes_to_the_default() {
    let (proxy, mut routes) = (Proxy::start(), routes([]));
    routes.add(
        &Host::ingress("*.b.test"),
        Match::default(),
        Arc::new(rule(Protocol::Http1, &[echo("b").await])),
    );
    routes.set_default(Arc::new(rule(Protocol::Http1, &[echo("default").await])));
    let address = proxy.listen(routes, None);
    for (host, expected) in [("X.B.test.:80", "b"), ("x.y.b.test", "default")] {
        let response = call(address, &get("/").replace("a.test", host)).await;
        assert_eq!(header(&response, "x-backend").unwrap(), expected);
        assert_eq!(header(body(&response), "host").unwrap(), host);
    }
}

#[tokio::test]
async fn filters_change_requests_and_responses() {
    let pair = |name: &str, value: &str| (name.parse().unwrap(), value.parse().unwrap());
    let modifier = HeaderModifier {
        set: vec![pair("x-set", "new"), pair("content-length", "1")],
        add: vec![pair("x-add", "new")],
        remove: vec!["x-gone".parse().unwrap(), "x-backend".parse().unwrap()],
    };
    let path = Some(PathModifier::Prefix("/v2".into()));
    let mut rewriting = rule(Protocol::Http1, &[echo("web").await]);
    let rewrite = Rewrite { hostname: Some("inner.test".parse().unwrap()), path: path.clone() };
    rewriting.filters = vec![Filter::RequestHeaders(modifier.clone()), Filter::Rewrite(rewrite)];
    rewriting.backends[0].filters = vec![Filter::ResponseHeaders(modifier.clone())];
    let (scheme, moved) = (Some("https".parse().unwrap()), StatusCode::PERMANENT_REDIRECT);
    let redirect = Redirect { scheme, hostname: None, port: None, path, status: moved };
    let filters = vec![Filter::Redirect(redirect), Filter::ResponseHeaders(modifier)];
    let proxy = Proxy::start();
    let address =
        proxy.listen(routes([("/api/", rewriting), ("/old", Rule { filters, ..Rule::default() })]), None);

    let request = "GET /api/x?q HTTP/1.1\r\nhost: a.test\r\nx-set: old\r\nx-add: old\r\nx-gone: 1\r\n\r\n";
    let response = call(address, request).await;
    let seen = body(&response);
    assert!(seen.starts_with("GET /v2/x?q\r\n"), "{seen}");
    let names = ["host", "x-forwarded-host", "x-set", "x-add", "x-gone", "content-length"];
    assert_eq!(
        names.map(|name| header(seen, name).unwrap_or_default()),
        ["inner.test", "a.test", "new", "old|new", "", ""]
    );
    assert_eq!((header(&response, "x-set").as_deref(), header(&response, "x-backend")), (Some("new"), None));

    let response = call(address, &get("/old/x?q")).await;
    assert_eq!((status(&response), header(&response, "x-set").as_deref()), (308, Some("new")));
    assert_eq!(header(&response, "location").unwrap(), "https://a.test/v2/x?q");
}

#[tokio::test]
async fn an_invalid_backend_fails_only_its_share() {
    let valid = Target::Upstream(upstream(Protocol::Http1, &[echo("web").await]));
    let mut split = rule_to(Target::Status(StatusCode::INTERNAL_SERVER_ERROR));
    split.backends.extend([Backend { weight: 0, ..Target::Status(StatusCode::GONE).into() }, valid.into()]);
    let proxy = Proxy::start();
    let rules = [("/split", split), ("/empty", rule(Protocol::Http1, &[])), ("/none", Rule::default())];
    let address = proxy.listen(routes(rules), None);
    let (mut client, mut seen) = (Wire::connect(address).await, BTreeSet::new());
    for _ in 0..64 {
        client.send(&get("/split")).await;
        seen.insert(status(&client.message().await));
    }
    assert_eq!(seen, [200, 500].into());
    assert_eq!(status(&call(address, &get("/empty")).await), 503);
    assert_eq!(status(&call(address, &get("/none")).await), 500);
}

#[tokio::test]
async fn https_as_far_as_a_trusted_proxy_is_not_redirected() {
    for (trusted, request, expected) in
        [("127.0.0.1/32", FORGED, 200), ("127.0.0.1/32", &*get("/"), 308), ("10.0.0.0/8", FORGED, 308)]
    {
        let proxy = Proxy::with(|options| options.trusted_proxies = vec![trusted.parse().unwrap()]);
        let (scheme, moved) = (Some("https".parse().unwrap()), StatusCode::PERMANENT_REDIRECT);
        let redirect = Redirect { scheme, hostname: None, port: None, path: None, status: moved };
        let mut secure = rule(Protocol::Http1, &[echo("web").await]);
        secure.filters.push(Filter::RedirectUnlessHttps(redirect));
        let response = call(proxy.listen(routes([("/", secure)]), None), request).await;
        assert_eq!(status(&response), expected, "{trusted}: {request}");
    }
}
