//! TCPRoute, TLSRoute and `ssl-passthrough`.

use tokio::io::AsyncReadExt;
use tokio_rustls::TlsConnector;

use super::*;
use crate::routes::tests::gateway::{route, with_listeners};

fn stream_route(kind: &str, listener: &str, backend: &str) -> String {
    let spec = format!(
        "parentRefs: [{{name: gw, sectionName: {listener}}}], rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}]"
    );
    route("r", &spec).replace("HTTPRoute", kind)
}

/// The response to a request over TLS. With `ca`, the server's certificate is verified.
async fn get_over_tls(site: &Site, name: &str, ca: Option<&str>) -> std::io::Result<String> {
    let config = ca.map_or_else(
        || process::tls::unverified_client_config(None),
        |ca| process::tls::client_config(ca.as_bytes(), None),
    );
    let mut config = config.unwrap();
    // The ClientHello then spans several records.
    (config.max_fragment_size, config.alpn_protocols) = (Some(64), Vec::new());
    let stream = TcpStream::connect(site.address()).await?;
    let mut stream =
        TlsConnector::from(Arc::new(config)).connect(name.to_owned().try_into().unwrap(), stream).await?;
    stream.write_all(format!("GET / HTTP/1.0\r\nhost: {name}\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.map(|_| response)
}

#[tokio::test]
async fn a_tcp_listener_copies_bytes_or_closes() {
    let mut site = Site::with(with_listeners("{name: l, port: 8000, protocol: TCP}"), |_| {}).await;
    site.port = 8000;
    site.serve();
    assert_eq!(TcpStream::connect(site.address()).await.unwrap().read(&mut [0]).await.unwrap(), 0);
    site.fixture.add(&stream_route("TCPRoute", "l", "a"));
    site.serve();
    let reply = site.get("/", &["x-real-ip: untouched"]).await;
    assert_eq!([reply.outcome(), reply.header("got-x-real-ip")], ["a /", "untouched"]);
}

#[tokio::test]
async fn a_port_passes_some_names_through_and_terminates_others() {
    let listeners = "{name: through, port: 443, protocol: TLS, hostname: '*.test', tls: {mode: Passthrough}},
        {name: ends, port: 443, protocol: HTTPS, hostname: a.test, tls: {certificateRefs: [{name: own}]}}";
    let mut site = Site::with(with_listeners(listeners), |_| {}).await;
    let ca = site.tls_backend().await;
    site.fixture.secret("app", "own", true);
    site.fixture.add(&stream_route("TLSRoute", "through", "secure"));
    site.fixture.add(&stream_route("HTTPRoute", "ends", "a"));
    site.port = 443;
    site.serve();
    assert!(get_over_tls(&site, "secure.test", Some(&ca)).await.unwrap().contains("seen: secure /"));
    assert!(get_over_tls(&site, "a.test", None).await.unwrap().contains("seen: a /"));
    assert!(get_over_tls(&site, "other.example", None).await.is_err());
}

#[tokio::test]
async fn ssl_passthrough_needs_its_flag_and_bypasses_no_access_rule() {
    let mut site = Site::new().await;
    let ca = site.tls_backend().await;
    site.fixture.secret("app", "own", true);
    site.port = 443;
    for (is_enabled, more, event, is_passed) in [
        (false, "", "InvalidAnnotation", false),
        (true, "", "", true),
        (true, "denylist-source-range: 127.0.0.1", "InvalidAnnotation", false),
    ] {
        site.fixture.cache.settings.ssl_passthrough = is_enabled;
        let mut object = annotated(
            "web",
            "/ Prefix secure",
            &format!("ssl-passthrough: true, backend-protocol: HTTPS, {more}"),
        );
        object["spec"]["rules"][0]["host"] = "secure.test".into();
        object["spec"]["tls"] = json!([{"secretName": "own"}]);
        assert_eq!(site.apply(&object), event);
        assert_eq!(get_over_tls(&site, "secure.test", Some(&ca)).await.is_ok(), is_passed);
        assert_eq!(
            get_over_tls(&site, "secure.test", None).await.unwrap().contains("seen: secure /"),
            more.is_empty()
        );
    }
}
