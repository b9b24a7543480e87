//! The CEL URL library, with the parsing rules and error messages of Go's `net/url`.

use super::{EvalResult, Function, Opaque, no_overload};
use crate::cel::containers::Map;
use crate::cel::value::{Entries, Key, Value};
use crate::formats::quoted;

/// An absolute URL, or an absolute path.
#[derive(Debug, PartialEq, Eq)]
pub struct Url {
    scheme: String,
    host: String,
    path: String,
    query: String,
}

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("url", |args| match args {
        // The fragment is validated as a part of the path or query, but belongs to neither.
        [Value::String(text)] => {
            match Url::parse(text).and(Url::parse(text.split('#').next().unwrap_or_default())) {
                Ok(url) => Ok(Value::opaque(Opaque::Url(url))),
                Err(msg) => Err(format!("URL parse error during conversion from string: {msg}")),
            }
        }
        _ => no_overload(),
    }),
    ("isURL", |args| match args {
        [Value::String(text)] => Ok(Value::Bool(Url::parse(text).is_ok())),
        _ => no_overload(),
    }),
    ("getScheme", |args| with_url(args, |url| Value::text(url.scheme.clone()))),
    ("getHost", |args| with_url(args, |url| Value::text(url.host.clone()))),
    ("getHostname", |args| with_url(args, |url| Value::text(url.name_and_port().0.to_owned()))),
    ("getPort", |args| with_url(args, |url| Value::text(url.name_and_port().1.to_owned()))),
    ("getEscapedPath", |args| with_url(args, |url| Value::text(escape(&url.path)))),
    ("getQuery", |args| with_url(args, Url::query)),
];

fn with_url<'a>(args: &[Value<'a>], part: fn(&Url) -> Value<'a>) -> EvalResult<'a> {
    match super::receiver(args) {
        Some(Opaque::Url(url)) => Ok(part(url)),
        _ => no_overload(),
    }
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let error = |msg: &str| Err(format!("parse {}: {msg}", quoted(text)));
        if text.is_empty() {
            return error("empty url");
        }
        if text.chars().any(char::is_control) {
            return error("net/url: invalid control character in URL");
        }
        let is_scheme = |scheme: &str| {
            scheme.starts_with(|first: char| first.is_ascii_alphabetic())
                && scheme.chars().all(|ch| ch.is_ascii_alphanumeric() || "+-.".contains(ch))
        };
        let (scheme, rest) = match text.split_once(':') {
            Some((scheme, rest)) if is_scheme(scheme) => (scheme.to_ascii_lowercase(), rest),
            Some(("", _)) => return error("missing protocol scheme"),
            _ => (String::new(), text),
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if !rest.starts_with('/') {
            return if scheme.is_empty() {
                error("invalid URI for request")
            } else {
                Ok(Self { scheme, host: String::new(), path: String::new(), query: query.to_owned() })
            };
        }
        let authority = rest.strip_prefix("//").filter(|_| !scheme.is_empty() || !rest.starts_with("///"));
        let (authority, path) = match authority {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", rest),
        };
        let host = match parse_host(authority) {
            Ok(host) => host,
            Err(msg) => return error(&msg),
        };
        let path = match unescape(path) {
            Ok(path) => path,
            Err(part) => return error(&format!("invalid URL escape {}", quoted(&part))),
        };
        Ok(Self { scheme, host: host.to_owned(), path, query: query.to_owned() })
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.scheme.len() + self.host.len() + self.path.len() + self.query.len()
    }

    fn name_and_port(&self) -> (&str, &str) {
        let (name, port) = match self.host.rsplit_once(':') {
            Some((name, port)) if !port.ends_with(']') => (name, port),
            _ => (self.host.as_str(), ""),
        };
        (name.trim_start_matches('[').trim_end_matches(']'), port)
    }

    /// The query parameters, as a map from name to values.
    fn query<'a>(&self) -> Value<'a> {
        let mut values: std::collections::BTreeMap<String, Vec<Value<'a>>> = Default::default();
        for pair in self.query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let plain = |text: &str| unescape(&text.replace('+', " ")).ok();
            if let (Some(name), Some(value)) = (plain(name), plain(value)) {
                values.entry(name).or_default().push(Value::text(value));
            }
        }
        let entries: Entries<'a> = values
            .into_iter()
            .map(|(name, values)| (Key::String(name.into()), Value::list(values)))
            .collect();
        Value::Map(Map::owned(entries))
    }
}

/// Validates an authority and returns its host and port, without the user info.
fn parse_host(authority: &str) -> Result<&str, String> {
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_user = |ch: char| ch.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(ch);
    if !user.chars().all(is_user) {
        return Err("net/url: invalid userinfo".to_owned());
    }
    let (name, port) = if host.starts_with('[') {
        let end = host.rfind(']').ok_or("missing ']' in host")?;
        let (name, port) = host.split_at(end + 1);
        // `%25` starts an IPv6 zone, which may contain anything.
        (name.split_once("%25").map_or(name, |(address, _)| address), port)
    } else {
        host.split_at(host.find(':').unwrap_or(host.len()))
    };
    let digits = if port.is_empty() { Some("") } else { port.strip_prefix(':') };
    if !digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit())) {
        return Err(format!("invalid port {} after host", quoted(port)));
    }
    let is_name =
        |ch: char| !ch.is_ascii() || ch.is_ascii_alphanumeric() || "-_.~!$&'()*+,;=:[]<>\"%".contains(ch);
    if let Some(stray) = name.chars().find(|ch| !is_name(*ch)) {
        return Err(format!("invalid character {} in host name", quoted(&stray.to_string())));
    }
    // Only non-ASCII bytes and the percent sign may be escaped in a host.
    for (at, _) in name.match_indices('%') {
        let escape: String = name[at..].chars().take(3).collect();
        let byte = escape.get(1..).filter(|digits| digits.len() == 2);
        let byte = byte.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        if escape != "%25" && byte.is_none_or(|byte| byte.is_ascii()) {
            return Err(format!("invalid URL escape {}", quoted(&escape)));
        }
    }
    Ok(host)
}

/// Decodes percent escapes. The error is the malformed part.
fn unescape(text: &str) -> Result<String, String> {
    if let Some(rest) = crate::malformed_escape(text) {
        return Err(String::from_utf8_lossy(&rest.as_bytes()[..rest.len().min(3)]).into_owned());
    }
    percent_encoding::percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| text.to_owned())
}

fn escape(path: &str) -> String {
    const ESCAPED: &percent_encoding::AsciiSet = &crate::URL_COMPONENT
        .remove(b'$')
        .remove(b'&')
        .remove(b'+')
        .remove(b',')
        .remove(b'/')
        .remove(b':')
        .remove(b';')
        .remove(b'=')
        .remove(b'@')
        .remove(b'!')
        .remove(b'\'')
        .remove(b'(')
        .remove(b')')
        .remove(b'*');
    percent_encoding::utf8_percent_encode(path, ESCAPED).to_string()
}
