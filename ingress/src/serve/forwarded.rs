//! Sets `Forwarded` and `X-Forwarded-*`. Only trusted proxies can influence them, or send `ssl-client-*`.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use http::header::{FORWARDED, VIA};
use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;

use super::headers::tokens;

static FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
static PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
static ORIGINAL_FOR: HeaderName = HeaderName::from_static("x-original-forwarded-for");
static ORIGINAL_HOST: HeaderName = HeaderName::from_static("x-original-forwarded-host");

/// This proxy's entry in `Via`.
const VIA_ENTRY: &str = "1.1 windlass-ingress";

/// The other end of a connection, with header values that are formatted once for all its requests.
#[derive(Debug)]
pub(super) struct Origin {
    pub(super) address: IpAddr,
    /// The local port to which the client connected.
    pub(super) port: u16,
    pub(super) scheme: &'static str,
    /// The port of the load balancer, if that sent the PROXY protocol.
    pub(super) balancer_port: Option<u16>,
    address_value: HeaderValue,
    port_value: HeaderValue,
    scheme_value: HeaderValue,
    /// This hop's element of `Forwarded`, without the host.
    element: String,
}

/// The `X-Forwarded-For` and `X-Forwarded-Host` that a request arrived with, from anybody.
pub(super) struct Claims([Vec<HeaderValue>; 2]);

impl Claims {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        Self([&FOR, &HOST].map(|name| headers.get_all(name).iter().cloned().collect()))
    }
}

impl Origin {
    pub(super) fn new(address: IpAddr, port: u16, is_tls: bool) -> Self {
        let (address, scheme) = (address.to_canonical(), if is_tls { "https" } else { "http" });
        let element = match address {
            IpAddr::V4(_) => format!("for={address};proto={scheme}"),
            IpAddr::V6(_) => format!("for=\"[{address}]\";proto={scheme}"),
        };
        let (port_value, scheme_value) = (port.into(), HeaderValue::from_static(scheme));
        Self {
            address,
            port,
            scheme,
            balancer_port: None,
            address_value: value(address),
            port_value,
            scheme_value,
            element,
        }
    }

    /// Sets the forwarding headers and returns the client's address. `host` must have been validated.
    pub(super) fn set_forwarding_headers(
        &self,
        headers: &mut HeaderMap,
        host: Option<&HeaderValue>,
        trusted: &[IpNet],
    ) -> IpAddr {
        let is_trusted = |address: &IpAddr| trusted.iter().any(|network| network.contains(address));
        let mut client = self.address;
        if is_trusted(&client) {
            // Everything to the left of the first untrusted hop is that hop's own claim.
            for hop in tokens(headers, &FOR).rev().map_while(parse_hop) {
                client = hop;
                if !is_trusted(&client) {
                    break;
                }
            }
            remove(headers, |name| is_forwarding(name) && !normalized(name).eq(name.as_str().bytes()));
        } else {
            remove(headers, is_forwarding);
        }
        let element = match host {
            Some(host) => [self.element.as_bytes(), b";host=\"", host.as_bytes(), b"\""].concat(),
            None => self.element.clone().into(),
        };
        if let Ok(element) = HeaderValue::from_maybe_shared(Bytes::from(element)) {
            extend(headers, &FORWARDED, element);
        }
        extend(headers, &FOR, self.address_value.clone());
        headers.insert(
            &REAL_IP,
            if client == self.address { self.address_value.clone() } else { value(client) },
        );
        for (name, value) in
            [(&PROTO, Some(&self.scheme_value)), (&PORT, Some(&self.port_value)), (&HOST, host)]
        {
            if let Some(value) = value {
                headers.entry(name).or_insert_with(|| value.clone());
            }
        }
        client
    }

    /// Changes the forwarding headers, which must have been set, to those that ingress-nginx's backends get.
    pub(super) fn set_nginx_headers(&self, headers: &mut HeaderMap, Claims(claims): Claims) {
        for (name, values) in [&ORIGINAL_FOR, &ORIGINAL_HOST].into_iter().zip(claims) {
            remove(headers, |other| normalized(other).eq(name.as_str().bytes()));
            for value in values {
                headers.append(name, value);
            }
        }

        if let Some(port) = self.balancer_port {
            // Another port is from a trusted proxy.
            if headers.get(&PORT) == Some(&self.port_value) {
                headers.insert(&PORT, port.into());
            }
            // A load balancer that ends TLS has no other way to say so.
            if port == 443 {
                headers.insert(&PROTO, HeaderValue::from_static("https"));
            }
        }

        // A backend that prefers `Forwarded` would take this hop's plain HTTP for the client's.
        let is_first = |value: &HeaderValue| value.as_bytes().starts_with(self.element.as_bytes());
        if self.scheme == "http" && is_https(headers) && headers.get(FORWARDED).is_some_and(is_first) {
            headers.remove(FORWARDED);
        }
    }
}

/// Removes forwarding headers from a request's trailers, which some backends merge into its headers.
pub(super) fn clean_trailers(trailers: &mut HeaderMap) {
    remove(trailers, is_forwarding);
}

/// Whether the client used HTTPS, if only as far as a trusted proxy. The forwarding headers must have been set.
pub(super) fn is_https(headers: &HeaderMap) -> bool {
    tokens(headers, &PROTO).next_back().is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"https"))
}

/// How often a Windlass ingress has sent the request to an external name.
pub(super) fn hops(headers: &HeaderMap) -> usize {
    tokens(headers, &VIA).filter(|entry| *entry == VIA_ENTRY.as_bytes()).count()
}

/// Records one more hop than the request arrived with, whatever filters did to `Via`.
pub(super) fn add_hop(headers: &mut HeaderMap, earlier: usize) {
    for _ in hops(headers)..=earlier {
        headers.append(VIA, HeaderValue::from_static(VIA_ENTRY));
    }
}

fn is_forwarding(name: &HeaderName) -> bool {
    name == FORWARDED
        || normalized(name).take(12).eq(*b"x-forwarded-")
        || normalized(name).eq(*b"x-real-ip")
        || names_tls_client(name)
}

/// No host passes these on from a client, since its backend may also serve a host that verifies certificates.
pub(super) fn names_tls_client(name: &HeaderName) -> bool {
    normalized(name).take(11).eq(*b"ssl-client-")
}

/// A header name with all punctuation as hyphens, since CGI-style backends cannot distinguish them.
pub(super) fn normalized(name: &HeaderName) -> impl Iterator<Item = u8> {
    name.as_str().bytes().map(|byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' })
}

pub(super) fn remove(headers: &mut HeaderMap, should_remove: impl Fn(&HeaderName) -> bool) {
    let names: Vec<_> = headers.keys().filter(|name| should_remove(name)).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Appends to a list and leaves it on one line, as many backends read only the first.
fn extend(headers: &mut HeaderMap, name: &HeaderName, last: HeaderValue) {
    if headers.append(name, last) {
        let items: Vec<_> = headers.get_all(name).into_iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&items.join(&b", "[..])) {
            headers.insert(name, joined);
        }
    }
}

fn parse_hop(hop: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(hop).ok()?;
    let address = text.parse().or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
    address.ok().map(|address: IpAddr| address.to_canonical())
}

fn value(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an address is printable")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_nearest_untrusted_hop() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (peer, claimed, client, chain) in [
            ("192.0.2.1", "198.51.100.1", "192.0.2.1", "192.0.2.1"),
            ("::ffff:10.0.0.1", "192.0.2.1:5", "192.0.2.1", "192.0.2.1:5, 10.0.0.1"),
            (
                "10.0.0.1",
                "10.9.9.9, 192.0.2.1, 10.0.0.2",
                "192.0.2.1",
                "10.9.9.9, 192.0.2.1, 10.0.0.2, 10.0.0.1",
            ),
            ("10.0.0.1", "192.0.2.1, unknown", "10.0.0.1", "192.0.2.1, unknown, 10.0.0.1"),
        ] {
            let mut headers = HeaderMap::from_iter([(FOR.clone(), HeaderValue::from_static(claimed))]);
            let found = Origin::new(peer.parse().unwrap(), 80, false).set_forwarding_headers(
                &mut headers,
                None,
                &trusted,
            );
            assert_eq!(found.to_string(), client);
            assert_eq!(headers[&REAL_IP], client);
            assert_eq!(headers[&FOR], chain);
        }
    }

    #[test]
    fn an_ipv6_client_is_quoted() {
        let (mut headers, host) = (HeaderMap::new(), HeaderValue::from_static("a.example:8443"));
        Origin::new("2001:db8::1".parse().unwrap(), 8443, true).set_forwarding_headers(
            &mut headers,
            Some(&host),
            &[],
        );
        assert_eq!(headers[FORWARDED], r#"for="[2001:db8::1]";proto=https;host="a.example:8443""#);
    }
}
