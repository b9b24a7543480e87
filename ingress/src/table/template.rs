//! Text with nginx's variables, such as `https://$host/start?rd=$escaped_request_uri`.
//!
//! A template is parsed once, so a variable's value is never expanded again.

use std::io::Write;
use std::net::IpAddr;
use std::sync::Arc;

use http::header::{COOKIE, HOST};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use regex::bytes::Captures;

const MAX_LENGTH: usize = 4096;
/// Bounds the expansion: each variable is at most three times the size of the request's headers.
const MAX_VARIABLES: usize = 16;

/// A parsed template. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Template(Arc<[Part]>);

#[derive(Debug)]
enum Part {
    Text(Box<str>),
    Group(usize),
    Header(HeaderName),
    Cookie(Box<str>),
    Parameter(Box<str>),
    Client,
    Method,
    Scheme,
    Host,
    Path,
    Target,
    EscapedTarget,
    Query,
    QueryMark,
    RequestId,
    Namespace,
    IngressName,
    ServiceName,
    ServicePort,
}

/// The values of the variables for one request.
pub(crate) struct Variables<'a> {
    pub request: &'a Parts,
    pub client: IpAddr,
    pub is_https: bool,
    pub source: &'a super::Source,
    /// The upstream's name, as `namespace/service:port`.
    pub backend: &'a str,
    /// Without a port.
    pub host: &'a str,
    /// The normalised path.
    pub path: &'a str,
    pub groups: Option<Captures<'a>>,
}

impl Template {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LENGTH || text.matches('$').count() > MAX_VARIABLES {
            return Err(format!("may have at most {MAX_LENGTH} bytes and {MAX_VARIABLES} variables"));
        }
        if text.contains(char::is_control) {
            return Err("must not contain control characters".to_owned());
        }
        let mut pieces = text.split('$');
        let mut parts = Vec::from_iter(pieces.next().map(|text| Part::Text(text.into())));
        for piece in pieces {
            let (name, rest) = match piece.as_bytes() {
                [b'{', ..] => piece[1..].split_once('}').ok_or("has an unclosed ${")?,
                [b'0'..=b'9', ..] => piece.split_at(1),
                bytes => piece.split_at(
                    bytes.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count(),
                ),
            };
            let variable =
                variable(name).ok_or_else(|| format!("has the unsupported variable ${name:.64}"))?;
            parts.extend([variable, Part::Text(rest.into())]);
        }
        Ok(Self(parts.into()))
    }

    pub(crate) fn render(&self, variables: &Variables<'_>) -> Vec<u8> {
        let Parts { uri, headers, method, .. } = variables.request;
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        let (query, mut text) = (uri.query().unwrap_or_default(), Vec::new());
        for part in &*self.0 {
            match part {
                Part::Text(literal) => text.extend(literal.bytes()),
                Part::Group(index) => {
                    let group = variables.groups.as_ref().and_then(|groups| groups.get(*index));
                    text.extend(group.map(|group| group.as_bytes()).unwrap_or_default());
                }
                Part::Header(name) => {
                    text.extend(headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default())
                }
                Part::Cookie(name) => text.extend(cookies(headers, name).next().unwrap_or_default()),
                Part::Parameter(name) => {
                    let value =
                        query.split('&').find_map(|pair| pair.strip_prefix(&**name)?.strip_prefix('='));
                    text.extend(value.unwrap_or_default().bytes());
                }
                Part::Client => _ = write!(text, "{}", variables.client),
                Part::Namespace => text.extend(variables.source.namespace.bytes()),
                Part::IngressName => text.extend(variables.source.name.bytes()),
                Part::ServiceName => {
                    text.extend(variables.backend.rsplit(['/', ':']).nth(1).unwrap_or_default().bytes())
                }
                Part::ServicePort => {
                    text.extend(variables.backend.rsplit(':').next().unwrap_or_default().bytes())
                }
                Part::Method => text.extend(method.as_str().bytes()),
                Part::Scheme => text.extend(if variables.is_https { "https" } else { "http" }.bytes()),
                Part::Host => text.extend(variables.host.bytes()),
                Part::Path => text.extend(variables.path.bytes()),
                Part::Target => text.extend(target.bytes()),
                Part::EscapedTarget => {
                    target.bytes().for_each(|byte| match super::path::is_unreserved(byte) {
                        true => text.push(byte),
                        false => _ = write!(text, "%{byte:02X}"),
                    })
                }
                Part::Query => text.extend(query.bytes()),
                Part::QueryMark => text.extend((!query.is_empty()).then_some(b'?')),
                Part::RequestId => match headers.get("x-request-id") {
                    Some(id) => text.extend(id.as_bytes()),
                    None => _ = write!(text, "{:032x}", rand::random::<u128>()),
                },
            }
        }
        text
    }
}

/// The values of a request's cookies with this name.
pub(crate) fn cookies<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    let pairs =
        headers.get_all(COOKIE).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(move |pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

fn variable(name: &str) -> Option<Part> {
    Some(match name {
        "remote_addr" | "binary_remote_addr" => Part::Client,
        "request_method" => Part::Method,
        "scheme" | "pass_access_scheme" => Part::Scheme,
        "namespace" => Part::Namespace,
        "ingress_name" => Part::IngressName,
        "service_name" => Part::ServiceName,
        "service_port" => Part::ServicePort,
        "host" | "server_name" => Part::Host,
        "best_http_host" => Part::Header(HOST),
        "uri" => Part::Path,
        "request_uri" => Part::Target,
        "escaped_request_uri" => Part::EscapedTarget,
        "args" | "query_string" => Part::Query,
        "is_args" => Part::QueryMark,
        "req_id" | "request_id" => Part::RequestId,
        _ => match name.split_once('_') {
            Some(("http", header)) => Part::Header(header.replace('_', "-").parse().ok()?),
            Some(("cookie", cookie)) => Part::Cookie(cookie.into()),
            Some(("arg", parameter)) => Part::Parameter(parameter.into()),
            _ => Part::Group(name.parse().ok().filter(|index| (1..=9).contains(index))?),
        },
    })
}
