//! Chooses a connection's proxy, as Go's `http.ProxyFromEnvironment`.

use std::net::IpAddr;

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// Which proxy a client uses.
#[derive(Clone, Debug, Default)]
pub enum Proxy {
    /// None, whatever the environment says.
    #[default]
    Direct,
    /// That of `HTTPS_PROXY` or `HTTP_PROXY`, unless the server is on loopback or in `NO_PROXY`.
    Environment,
    /// A kubeconfig's `proxy-url`, for every server.
    Url(String),
}

/// A proxy setting is malformed. The message omits its value, which may hold a password.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not a valid http, https or socks5 URL")]
pub struct InvalidProxy(&'static str);

impl Proxy {
    /// The proxy for connections to `server`, if any.
    pub fn for_server(&self, server: &Uri) -> Result<Option<Intercept>, InvalidProxy> {
        let configured = match self {
            Self::Direct => return Ok(None),
            Self::Environment => None,
            Self::Url(url) => Some(url.as_str()),
        };
        choose(server, configured, &|name| std::env::var(name).ok())
    }
}

fn choose(
    server: &Uri,
    configured: Option<&str>,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<Intercept>, InvalidProxy> {
    let variable = |name: &str| {
        let set = |name: &str| environment(name).filter(|value| !value.is_empty());
        set(name).or_else(|| set(&name.to_lowercase()))
    };
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    let name = if server.scheme_str() == Some("https") { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let (source, url) = match (configured, variable(name)) {
        (Some(url), _) => ("proxy-url", url.to_owned()),
        (None, Some(url)) if !is_local => (name, url),
        _ => return Ok(None),
    };
    let Some(found) =
        Matcher::builder().all(url.clone()).build_lossy().intercept(server).filter(|found| {
            matches!(found.uri().scheme_str(), Some("http" | "https" | "socks5" | "socks5h"))
        })
    else {
        return Err(InvalidProxy(source));
    };
    let excluded = variable("NO_PROXY").filter(|_| configured.is_none()).unwrap_or_default();
    let port = format!(":{}", port(server));
    let excluded: Vec<_> =
        excluded.split(',').map(str::trim).map(|item| item.strip_suffix(&port).unwrap_or(item)).collect();
    // In Go, `.example.com` matches subdomains alone; the matcher would also take it for `example.com`.
    let is_for_subdomains =
        |item: &&str| item.strip_prefix('.').is_some_and(|domain| domain.eq_ignore_ascii_case(host));
    let list =
        excluded.iter().map(|item| item.trim_start_matches('*')).filter(|item| !is_for_subdomains(item));
    let list = list.collect::<Vec<_>>().join(",");
    let is_excluded = excluded.contains(&"*")
        || Matcher::builder().all(url).no(list).build_lossy().intercept(server).is_none();
    Ok((!is_excluded).then_some(found))
}

pub(super) fn is_socks(proxy: &Intercept) -> bool {
    proxy.uri().scheme_str().is_some_and(|scheme| scheme.starts_with("socks"))
}

pub(super) fn port(uri: &Uri) -> u16 {
    uri.port_u16().unwrap_or(match uri.scheme_str() {
        Some("https") => 443,
        Some("socks5" | "socks5h") => 1080,
        _ => 80,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_are_chosen_as_go_chooses_them() {
        for (server, configured, no_proxy, expected) in [
            ("https://api.test", None, "", Some("secure.test")),
            ("http://api.test", None, "", Some("plain.test")),
            ("https://127.0.0.1:6443", None, "", None),
            ("https://localhost", None, "", None),
            ("https://api.test", None, "other, .test", None),
            ("https://api.test", None, "*.test", None),
            ("https://api.test", None, ".api.test,*.api.test", Some("secure.test")),
            ("https://api.test:6443", None, "api.test:6443", None),
            ("https://api.test:6443", None, "api.test:80,", Some("secure.test")),
            ("https://10.1.2.3", None, "10.0.0.0/8", None),
            ("https://10.1.2.3", None, "*", None),
            ("https://127.0.0.1", Some("socks5://own.test"), "*", Some("own.test")),
        ] {
            let environment = |name: &str| match name {
                "HTTPS_PROXY" => Some("secure.test:3128".to_owned()),
                "http_proxy" => Some("http://plain.test".to_owned()),
                "no_proxy" => Some(no_proxy.to_owned()),
                _ => None,
            };
            let found = choose(&server.parse().unwrap(), configured, &environment).unwrap();
            assert_eq!(found.as_ref().and_then(|found| found.uri().host()), expected, "{server} {no_proxy}");
        }
        assert!(choose(&Uri::from_static("https://api.test"), Some("ftp://a.test"), &|_| None).is_err());
    }
}
