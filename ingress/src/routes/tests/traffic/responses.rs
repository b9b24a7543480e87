//! Error pages, and headers from ConfigMaps. The expectations are from ingress-nginx's nginx.tmpl.

use super::*;

#[tokio::test]
async fn the_default_backend_renders_the_listed_errors() {
    const PAGES: &str = "default-backend: b, custom-http-errors: '404,403'";
    let mut site = Site::new().await;
    site.fixture.add("{kind: Service, metadata: {namespace: app, name: idle}, spec: {ports: [{port: 80}]}}");
    for (service, more, status, expected) in [
        ("a", "", 404, "418 b / 404 /x?q a"),
        ("a", "rewrite-target: /y", 404, "418 b / 404 /x?q a"),
        ("a", "", 500, "500 a /x?q"),
        ("a", "disable-proxy-intercept-errors: true", 404, "404 a /x?q"),
        ("a", "denylist-source-range: 127.0.0.1", 200, "418 b / 403 /x?q a"),
        ("idle", "", 200, "418 b /x?q 503 /x?q idle"),
    ] {
        assert_eq!(site.ingress("web", &format!("/ Prefix {service}"), &format!("{PAGES}, {more}")), "");
        let reply =
            site.send("POST", "/x?q", &[&format!("a-status: {status}"), "b-status: 418"], "text").await;
        let seen =
            ["seen", "got-x-code", "got-x-original-uri", "got-x-service-name"].map(|name| reply.header(name));
        assert_eq!(format!("{} {}", reply.status, seen.join(" ")).trim(), expected, "{more}");
    }
    assert_eq!(site.ingress("web", "/ Prefix missing", PAGES), "InvalidBackend");
    assert_eq!(site.get("/", &[]).await.header("got-x-service-name"), "missing");
    site.ingress("web", "/ Prefix a", "default-backend: idle, custom-http-errors: 404");
    site.expect(&[("/ a-status: 404", "404")]).await;
}

#[tokio::test]
async fn config_maps_of_the_same_namespace_give_headers() {
    let mut site = Site::new().await;
    site.config_map("headers", "X-Site", "$host");
    let auth = "auth-url: 'http://auth.app.svc', auth-response-headers: got-x-site, auth-proxy-set-headers";
    assert_eq!(
        site.ingress("web", "/ Prefix a", &format!("custom-headers: app/headers, {auth}: headers")),
        ""
    );
    let reply = site.get("/", &["send-x-site: replaced"]).await;
    assert_eq!([reply.header("x-site"), reply.header("got-got-x-site")], ["$host", "a.test"]);
    assert_eq!(site.ingress("web", "/ Prefix a", &format!("{auth}: other/headers")), "InvalidAnnotation");
    site.expect(&[("/", "503")]).await;
}
