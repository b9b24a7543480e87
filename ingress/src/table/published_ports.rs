//! The ports that a forwarder in front of the ingress publishes, such as a lab's `--port 8443:443`.
//!
//! A forwarder changes no byte, so only the port in `Host` shows that a request has passed one. Other clients, such as
//! pods, keep the listeners' own ports.

use std::num::NonZeroU16;
use std::sync::Arc;

use annotations::Annotated;
use http::header::LOCATION;
use http::{HeaderMap, HeaderValue};

/// On an IngressClass, as `8080:80,8443:443`. A semicolon separates the ports that lead to different addresses.
const ANNOTATION: &str = defaults::key::PUBLISHED_PORTS;
/// A request may be compared with each.
const MAX_PORTS: usize = 256;

/// The published ports, grouped by the address that they lead to.
#[derive(Clone, Debug, Default)]
pub(crate) struct PublishedPorts(Vec<Arc<[Mapping]>>);

#[derive(Clone, Copy, Debug, PartialEq)]
struct Mapping {
    published: u16,
    listener: u16,
}

/// The published port that a request has passed, and the others that its client can reach.
pub(crate) struct Forwarder {
    used: Mapping,
    all: Arc<[Mapping]>,
}

impl PublishedPorts {
    /// Reads the annotation of each IngressClass, and logs those that are invalid.
    pub(crate) fn of_classes<'a>(classes: impl Iterator<Item = &'a Annotated>) -> Self {
        let mut groups = Vec::new();
        for text in classes.filter_map(|class| class.get(ANNOTATION)) {
            match parse(text) {
                Some(parsed) => groups.extend(parsed),
                None => tracing::warn!(
                    "ignoring an IngressClass's {ANNOTATION}: expected up to {MAX_PORTS} pairs, as 8080:80,8443:443"
                ),
            }
        }
        Self(groups)
    }

    /// The forwarder of a request that has arrived at the port `listener`, if it has passed one.
    pub(crate) fn find(
        &self,
        authority: Option<&HeaderValue>,
        scheme: &str,
        listener: u16,
    ) -> Option<Forwarder> {
        if self.0.is_empty() {
            return None;
        }

        let (_, published) = split_port(authority?.to_str().ok()?, default_port(scheme)?);
        let used = Mapping { published, listener };
        self.0.iter().find(|group| group.contains(&used)).map(|all| Forwarder { used, all: all.clone() })
    }
}

impl Forwarder {
    /// Replaces the listener's port in `X-Forwarded-Port`. Another port is from a trusted proxy, and stays.
    pub(crate) fn set_forwarded_port(&self, request: &mut HeaderMap) {
        let own = HeaderValue::from(self.used.listener);
        if let Some(port) = request.get_mut("x-forwarded-port").filter(|port| **port == own) {
            *port = self.used.published.into();
        }
    }

    /// Gives a redirect the published port, if it leads to a host that `is_served` here.
    pub(crate) fn set_redirect_port(&self, response: &mut HeaderMap, is_served: impl Fn(&str) -> bool) {
        if let Some(location) = response.get_mut(LOCATION)
            && let Some(published) = self.published_url(location, is_served)
        {
            *location = published;
        }
    }

    fn published_url(&self, url: &HeaderValue, is_served: impl Fn(&str) -> bool) -> Option<HeaderValue> {
        let (scheme, rest) = std::str::from_utf8(url.as_bytes()).ok()?.split_once("://")?;
        let (authority, target) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let default = default_port(scheme)?;
        let (host, port) = split_port(authority, default);
        // A URL that was made from `Host` has the published port already.
        if port == self.used.published || !is_served(&host.to_ascii_lowercase()) {
            return None;
        }

        let mapping =
            std::iter::once(&self.used).chain(self.all.iter()).find(|mapping| mapping.listener == port)?;
        let port =
            if mapping.published == default { String::new() } else { format!(":{}", mapping.published) };
        format!("{scheme}://{host}{port}{target}").try_into().ok()
    }
}

fn parse(text: &str) -> Option<Vec<Arc<[Mapping]>>> {
    if text.matches(':').count() > MAX_PORTS {
        return None;
    }

    let port = |text: &str| text.trim().parse().ok().map(NonZeroU16::get);
    let mapping = |pair: &str| {
        let (published, listener) = pair.split_once(':')?;
        Some(Mapping { published: port(published)?, listener: port(listener)? })
    };
    text.split(';').map(|group| group.split(',').map(mapping).collect()).collect()
}

fn default_port(scheme: &str) -> Option<u16> {
    match scheme {
        "http" => Some(80),
        "https" => Some(443),
        _ => None,
    }
}

fn split_port(authority: &str, default: u16) -> (&str, u16) {
    let parts = authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.unwrap_or((authority, default))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_stays_with_the_forwarder_that_the_client_used() {
        let ports = PublishedPorts(parse("8080:80, 8081:80,8443:443,9000:8080;7080:80,443:8443").unwrap());
        for (authority, url, expected) in [
            ("a:8080", "https://a?rd=http://a/", Some("https://a:8443?rd=http://a/")),
            ("[::1]:8080", "https://[::1]/", Some("https://[::1]:8443/")),
            ("a:8081", "http://a/", Some("http://a:8081/")),
            ("a:7080", "https://a:8443/", Some("https://a/")),
            ("a:7080", "https://a/", None),
            ("a:8080", "http://a:8080/", None),
            ("a:8080", "/x?to=http://a/", None),
            ("a:8443", "https://a/", None),
            ("a", "https://a/", None),
        ] {
            let forwarder = ports.find(Some(&HeaderValue::from_static(authority)), "http", 80);
            let found = forwarder
                .and_then(|forwarder| forwarder.published_url(&HeaderValue::from_static(url), |_| true));
            assert_eq!(found, expected.map(HeaderValue::from_static), "{authority} {url}");
        }
        for text in ["", "80", "0:80", "1:2:3", "1:2;", &["1:2"; MAX_PORTS + 1].join(",")] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
