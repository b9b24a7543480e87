//! Renders nginx's variables for a request.

use std::io::Write;
use std::net::IpAddr;

use annotations::template::{Part, Template};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::{AUTHORIZATION, COOKIE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};

/// A request's extension with its target before a snippet rewrote it.
#[derive(Clone)]
pub(crate) struct OriginalUri(pub Uri);

/// A request's extension with the headers that the authentication service responded with.
#[derive(Clone)]
pub(crate) struct AuthResponse(pub HeaderMap);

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
    /// `$0` to `$9`.
    pub groups: Vec<Vec<u8>>,
}

impl Variables<'_> {
    pub(crate) fn render(&self, template: &Template) -> Vec<u8> {
        let Parts { uri, headers, method, extensions, .. } = self.request;
        let original = extensions.get().map_or(uri, |OriginalUri(original)| original);
        let target = original.path_and_query().map_or("/", |target| target.as_str());
        let (query, mut text) = (uri.query().unwrap_or_default(), Vec::new());
        for part in template.parts() {
            match part {
                Part::Text(literal) => text.extend(literal.bytes()),
                Part::Group(index) => text.extend(self.groups.get(*index).into_iter().flatten()),
                Part::AuthHeader(name) => {
                    let value = extensions.get().and_then(|AuthResponse(granted)| granted.get(name));
                    text.extend(value.map(HeaderValue::as_bytes).unwrap_or_default());
                }
                Part::Time => {
                    let now = jiff::Timestamp::now();
                    _ = write!(text, "{}.{:03}", now.as_second(), now.subsec_millisecond());
                }
                Part::User => text.extend(credentials(headers).unwrap_or_default().0),
                Part::Header(name) if name == COOKIE => {
                    let lines = Vec::from_iter(headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes));
                    text.extend(lines.join(&b"; "[..]));
                }
                Part::Header(name) => {
                    text.extend(headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default())
                }
                Part::Cookie(name) => {
                    let mut lines = headers.get_all(COOKIE).iter();
                    text.extend(
                        lines.find_map(|line| cookie_variable(line.as_bytes(), name)).unwrap_or_default(),
                    );
                }
                Part::Parameter(name) => {
                    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
                    let pair = pairs.find(|(key, _)| key.eq_ignore_ascii_case(name));
                    text.extend(pair.unwrap_or_default().1.bytes());
                }
                Part::Client => _ = write!(text, "{}", self.client),
                Part::Namespace => text.extend(self.source.namespace.bytes()),
                Part::IngressName => text.extend(self.source.name.bytes()),
                Part::ServiceName => {
                    text.extend(self.backend.rsplit(['/', ':']).nth(1).unwrap_or_default().bytes())
                }
                Part::ServicePort => text.extend(self.backend.rsplit(':').next().unwrap_or_default().bytes()),
                Part::Method => text.extend(method.as_str().bytes()),
                Part::Scheme => text.extend(if self.is_https { "https" } else { "http" }.bytes()),
                Part::Host => text.extend(self.host.bytes()),
                Part::Path => text.extend(self.path.bytes()),
                Part::Target => text.extend(target.bytes()),
                Part::EscapedTarget => text.extend(api::percent_encode(target).bytes()),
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

/// Headers from constant names and templates.
pub(crate) fn header_templates(all: &[(&'static str, &'static str)]) -> Vec<(HeaderName, Template)> {
    let parse = |text| Template::parse(text).expect("the template is a valid constant");
    all.iter().map(|(name, text)| (HeaderName::from_static(name), parse(text))).collect()
}

/// The user and password of Basic authentication, unverified.
pub(crate) fn credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded =
        BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((decoded[..colon].to_vec(), decoded[colon + 1..].to_vec()))
}

/// The values of a request's cookies with this name.
pub(crate) fn cookies<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    let pairs =
        headers.get_all(COOKIE).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(move |pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

/// The value of `$cookie_NAME` in one header. nginx takes the name in any case, also after a comma, and allows spaces
/// around the `=`.
fn cookie_variable<'a>(mut rest: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let skip_spaces = |text: &'a [u8]| &text[text.iter().take_while(|byte| **byte == b' ').count()..];
    loop {
        if let Some((start, after_name)) = rest.split_at_checked(name.len())
            && start.eq_ignore_ascii_case(name.as_bytes())
        {
            match skip_spaces(after_name).split_first()? {
                (b'=', value) => return skip_spaces(value).split(|byte| *byte == b';').next(),
                (_, tail) => rest = tail,
            }
        }

        let separator = rest.iter().position(|byte| matches!(byte, b';' | b','))?;
        rest = skip_spaces(&rest[separator + 1..]);
    }
}
