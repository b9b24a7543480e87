//! Validators for names, keys, labels, ports and addresses (upstream's `util/validation`). Each returns every
//! violation, and nothing for a valid string.

use std::net::IpAddr;
use std::str::FromStr;
use std::sync::LazyLock;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use regex_syntax::hir::{Class, ClassUnicode, Hir, HirKind};

/// A validator: returns the violations of a string.
pub(crate) type Format = fn(&str) -> Vec<String>;

/// The maximum length of a DNS subdomain.
pub(crate) const MAX_SUBDOMAIN_LENGTH: usize = 253;
const MAX_LABEL_LENGTH: usize = 63;

const LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const SUBDOMAIN: &str = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const KEY: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";

/// Formats a message with a regular expression and examples, in the punctuation of upstream's `RegexError`.
pub(crate) fn regex_error(what: &str, regex: &str, examples: &[&str]) -> String {
    let examples: Vec<_> = examples.iter().map(|example| format!("'{example}', ")).collect();
    if examples.is_empty() {
        return format!("{what} (regex used for validation is '{regex}')");
    }
    format!("{what} (e.g. {}regex used for validation is '{regex}')", examples.join(" or "))
}

fn too_long(text: &str, max: usize) -> Option<String> {
    (text.len() > max).then(|| format!("must be no more than {max} characters"))
}

/// Whether a string is non-empty, starts and ends with `edge` bytes, and has only `edge` or `inner` bytes between.
fn is_delimited(text: &str, edge: fn(u8) -> bool, inner: fn(u8) -> bool) -> bool {
    let bytes = text.as_bytes();
    let edges = [bytes.first(), bytes.last()];
    edges.into_iter().all(|byte| byte.copied().is_some_and(edge))
        && bytes.iter().all(|&byte| edge(byte) || inner(byte))
}

fn is_lower(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

fn is_alphanumeric(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
}

fn is_label(text: &str) -> bool {
    is_delimited(text, is_lower, |byte| byte == b'-')
}

fn is_subdomain(text: &str) -> bool {
    text.split('.').all(is_label)
}

fn is_key(text: &str) -> bool {
    is_delimited(text, is_alphanumeric, |byte| matches!(byte, b'-' | b'_' | b'.'))
}

/// Validates an RFC 1123 DNS label, as `my-name` (`IsDNS1123Label`).
pub fn dns_label(text: &str) -> Vec<String> {
    let format = (!is_label(text)).then(|| {
        if is_subdomain(text) {
            return "must not contain dots".to_owned();
        }
        let what = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character";
        regex_error(what, LABEL, &["my-name", "123-abc"])
    });
    too_long(text, MAX_LABEL_LENGTH).into_iter().chain(format).collect()
}

/// Validates an RFC 1035 DNS label, which begins with a letter (`IsDNS1035Label`).
pub(crate) fn dns_1035_label(text: &str) -> Vec<String> {
    let format = (!is_label(text) || !text.starts_with(|first: char| first.is_ascii_lowercase())).then(|| {
        let what = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character";
        regex_error(what, "[a-z]([-a-z0-9]*[a-z0-9])?", &["my-name", "abc-123"])
    });
    too_long(text, MAX_LABEL_LENGTH).into_iter().chain(format).collect()
}

/// Validates an RFC 1123 DNS subdomain, as `example.com` (`IsDNS1123Subdomain`).
pub fn dns_subdomain(text: &str) -> Vec<String> {
    let format = (!is_subdomain(text)).then(|| {
        let what = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character";
        regex_error(what, SUBDOMAIN, &["example.com"])
    });
    too_long(text, MAX_SUBDOMAIN_LENGTH).into_iter().chain(format).collect()
}

/// Like [`dns_subdomain`], with the wording of declarative validation's `k8s-long-name`.
pub(crate) fn long_name(text: &str) -> Vec<String> {
    let in_bytes = |msg: String| match msg.strip_suffix(" characters") {
        Some(start) => format!("{start} bytes"),
        None => msg,
    };
    dns_subdomain(text).into_iter().map(in_bytes).collect()
}

/// Validates a DNS subdomain that may contain underscores, as search domains may.
pub(crate) fn dns_subdomain_with_underscore(text: &str) -> Vec<String> {
    let is_part = |part: &str| {
        is_delimited(part.strip_prefix('_').unwrap_or(part), is_lower, |byte| matches!(byte, b'-' | b'_'))
    };
    let format = (!text.split('.').all(is_part)).then(|| {
        let part = "_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?";
        let what = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character";
        regex_error(what, &format!(r"{part}(\.{part})*"), &["example.com"])
    });
    too_long(text, MAX_SUBDOMAIN_LENGTH).into_iter().chain(format).collect()
}

/// Validates a wildcard DNS subdomain, as `*.example.com`.
pub(crate) fn wildcard_subdomain(text: &str) -> Vec<String> {
    let format = (!text.strip_prefix("*.").is_some_and(is_subdomain)).then(|| {
        let what = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character";
        regex_error(what, &format!(r"\*\.{SUBDOMAIN}"), &["*.example.com"])
    });
    too_long(text, MAX_SUBDOMAIN_LENGTH).into_iter().chain(format).collect()
}

/// Validates a label key, annotation key or finalizer, as `example.com/MyName` (`IsQualifiedName`).
pub fn qualified_name(text: &str) -> Vec<String> {
    const WHAT: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";
    const EXAMPLES: [&str; 3] = ["MyName", "my.name", "123-abc"];
    let mut errors = Vec::new();
    let name = match text.split_once('/') {
        None => text,
        Some((prefix, name)) if !name.contains('/') => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".to_owned());
            } else {
                errors.extend(long_name(prefix).into_iter().map(|error| format!("prefix part {error}")));
            }
            name
        }
        _ => {
            let what = regex_error(&format!("a valid label key {WHAT}"), KEY, &EXAMPLES);
            return vec![format!(
                "{what} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
            )];
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".to_owned());
    } else if name.len() > MAX_LABEL_LENGTH {
        errors.push(format!("name part must be no more than {MAX_LABEL_LENGTH} bytes"));
    }
    if !is_key(name) {
        errors.push(regex_error(&format!("name part {WHAT}"), KEY, &EXAMPLES));
    }
    errors
}

/// Validates a label value (`IsValidLabelValue`).
pub fn label_value(text: &str) -> Vec<String> {
    let long =
        (text.len() > MAX_LABEL_LENGTH).then(|| format!("must be no more than {MAX_LABEL_LENGTH} bytes"));
    let format = (!text.is_empty() && !is_key(text)).then(|| {
        let what = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";
        regex_error(what, &format!("({KEY})?"), &["MyValue", "my_value", "12345"])
    });
    long.into_iter().chain(format).collect()
}

/// Validates a key of a ConfigMap or Secret (`IsConfigMapKey`).
pub fn config_key(text: &str) -> Vec<String> {
    let is_allowed =
        !text.is_empty() && text.bytes().all(|b| is_alphanumeric(b) || matches!(b, b'-' | b'_' | b'.'));
    let format = (!is_allowed).then(|| {
        let what = "a valid config key must consist of alphanumeric characters, '-', '_' or '.'";
        regex_error(what, "[-._a-zA-Z0-9]+", &["key.name", "KEY_NAME", "key-name"])
    });
    let path = match text {
        "." => Some("must not be '.'"),
        ".." => Some("must not be '..'"),
        _ if text.starts_with("..") => Some("must not start with '..'"),
        _ => None,
    };
    too_long(text, MAX_SUBDOMAIN_LENGTH).into_iter().chain(format).chain(path.map(str::to_owned)).collect()
}

/// Validates the name of an environment variable (`IsRelaxedEnvVarName`).
pub fn env_name(text: &str) -> Vec<String> {
    if text.is_empty() {
        return vec!["environment variable name must be non-empty".to_owned()];
    }
    let allowed = text.bytes().all(|byte| (b' '..=b'~').contains(&byte) && byte != b'=');
    let what =
        "a valid environment variable name must consist only of printable ASCII characters other than '='";
    if allowed { Vec::new() } else { vec![what.to_owned()] }
}

/// Validates a C identifier.
pub(crate) fn c_identifier(text: &str) -> Vec<String> {
    let is_allowed = is_delimited(text, |byte| is_alphanumeric(byte) || byte == b'_', |_| false)
        && !text.as_bytes()[0].is_ascii_digit();
    let what = "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_'";
    let msg = || regex_error(what, "[A-Za-z_][A-Za-z0-9_]*", &["my_name", "MY_NAME", "MyName"]);
    (!is_allowed).then(msg).into_iter().collect()
}

/// Validates a port name (RFC 6335).
pub(crate) fn port_name(text: &str) -> Vec<String> {
    let is_allowed = !text.is_empty() && text.bytes().all(|byte| is_lower(byte) || byte == b'-');
    let rules = [
        (!is_allowed, "must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)"),
        (!text.bytes().any(|byte| byte.is_ascii_lowercase()), "must contain at least one letter (a-z)"),
        (text.contains("--"), "must not contain consecutive hyphens"),
        (text.starts_with('-') || text.ends_with('-'), "must not begin or end with a hyphen"),
    ];
    let violated = rules.into_iter().filter(|(violated, _)| *violated).map(|(_, msg)| msg.to_owned());
    too_long(text, 15).into_iter().chain(violated).collect()
}

/// Validates a name that must be usable as a URL path segment, as a Role's (`IsValidPathSegmentName`).
pub fn path_segment(text: &str) -> Vec<String> {
    match text {
        "." | ".." => return vec![format!("may not be '{text}'")],
        _ => {}
    }
    ["/", "%"]
        .iter()
        .filter(|part| text.contains(**part))
        .map(|part| format!("may not contain '{part}'"))
        .collect()
}

/// Validates a percentage, as `10%`.
pub(crate) fn percent(text: &str) -> Vec<String> {
    let number = text.strip_suffix('%').unwrap_or_default();
    if !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()) {
        return Vec::new();
    }
    let what = "a valid percent string must be a numeric string followed by an ending '%'";
    vec![regex_error(what, "[0-9]+%", &["1%", "93%"])]
}

/// Validates the name of an HTTP header.
pub(crate) fn http_header(text: &str) -> Vec<String> {
    if !text.is_empty() && text.bytes().all(|byte| is_alphanumeric(byte) || byte == b'-') {
        return Vec::new();
    }
    let what = "a valid HTTP header must consist of alphanumeric characters or '-'";
    vec![regex_error(what, "[-A-Za-z0-9]+", &["X-Header-Name"])]
}

/// Masks the trailing dash of a `generateName` prefix, which is valid there since a suffix follows.
pub(crate) fn mask_trailing_dash(text: &str) -> String {
    match text.strip_suffix('-') {
        Some(rest) if !rest.is_empty() => {
            format!("{}a", &rest[..rest.len() - rest.chars().next_back().map_or(0, char::len_utf8)])
        }
        _ => text.to_owned(),
    }
}

/// Parses an IP address, tolerating leading zeros in IPv4 (`ParseIPSloppy`).
pub(crate) fn parse_ip(text: &str) -> Option<IpAddr> {
    IpAddr::from_str(text).ok().or_else(|| {
        let octets: Vec<u8> = text.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        <[u8; 4]>::try_from(octets).ok().map(IpAddr::from)
    })
}

/// Validates an IP address.
pub(crate) fn ip(text: &str) -> Vec<String> {
    match parse_ip(text) {
        None => vec!["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)".to_owned()],
        Some(_) if IpAddr::from_str(text).is_err() => vec!["must not have leading 0s".to_owned()],
        Some(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            vec!["must not be an IPv4-mapped IPv6 address".to_owned()]
        }
        Some(_) => Vec::new(),
    }
}

/// Validates an IP address that must be in canonical form.
pub(crate) fn canonical_ip(text: &str) -> Vec<String> {
    let errors = ip(text);
    let canonical = parse_ip(text).map(|address| address.to_string()).unwrap_or_default();
    if !errors.is_empty() || canonical == text {
        return errors;
    }
    vec![format!("must be in canonical form ({canonical:?})")]
}

/// Validates a CIDR, as `10.9.8.0/24`.
pub(crate) fn cidr(text: &str) -> Vec<String> {
    let sloppy = || {
        let (address, length) = text.split_once('/')?;
        let address = parse_ip(address)?;
        let length = length.parse::<u8>().ok()?;
        ipnet::IpNet::new(address, length).ok()
    };
    let msg = match sloppy() {
        None => "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        Some(_) if ipnet::IpNet::from_str(text).is_err() => "must not have leading 0s in IP or prefix length",
        Some(ipnet::IpNet::V6(net)) if net.addr().to_ipv4_mapped().is_some() => {
            "must not have an IPv4-mapped IPv6 address"
        }
        Some(net) if net.trunc() != net => "must not have bits set beyond the prefix length",
        Some(_) => return Vec::new(),
    };
    vec![msg.to_owned()]
}

/// Validates an address with its prefix length, as `10.9.8.7/24`.
pub(crate) fn interface_address(text: &str) -> Vec<String> {
    let parsed = text
        .split_once('/')
        .and_then(|(address, length)| ipnet::IpNet::new(parse_ip(address)?, length.parse::<u8>().ok()?).ok());
    let Some(net) = parsed else {
        return vec!["must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)".to_owned()];
    };
    let canonical = match net {
        ipnet::IpNet::V6(net) if net.prefix_len() >= 96 && net.addr().to_ipv4_mapped().is_some() => {
            let address = net.addr().to_ipv4_mapped().unwrap_or(std::net::Ipv4Addr::UNSPECIFIED);
            format!("{address}/{}", net.prefix_len() - 96)
        }
        net => net.to_string(),
    };
    if canonical == text { Vec::new() } else { vec![format!("must be in canonical form ({canonical:?})")] }
}

/// Validates a domain name of at least two labels, with an optional trailing dot.
pub(crate) fn domain_name(text: &str) -> Vec<String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let errors = dns_subdomain(name);
    if !errors.is_empty() {
        return vec![errors.join(",")];
    }
    if !name.contains('.') {
        return vec!["should be a domain with at least two segments separated by dots".to_owned()];
    }
    name.split('.')
        .map(dns_label)
        .find(|errors| !errors.is_empty())
        .map(|errors| vec![errors.join(",")])
        .unwrap_or_default()
}

/// Quotes a string as Go's `%q` does.
pub fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for character in text.chars() {
        let code = u32::from(character);
        match character {
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{b}' => out.push_str("\\v"),
            '\u{c}' => out.push_str("\\f"),
            '"' | '\\' | '\n' | '\r' | '\t' => out.extend(character.escape_default()),
            ' '..='~' => out.push(character),
            _ if code < 0x20 || code == 0x7f => out.push_str(&format!("\\x{code:02x}")),
            _ if is_printable(character) => out.push(character),
            _ if code > 0xffff => out.push_str(&format!("\\U{code:08x}")),
            _ => out.push_str(&format!("\\u{code:04x}")),
        }
    }
    out + "\""
}

/// Go's `unicode.IsPrint` beyond ASCII: letters, marks, numbers, punctuation and symbols.
fn is_printable(character: char) -> bool {
    static PRINTABLE: LazyLock<ClassUnicode> =
        LazyLock::new(|| match regex_syntax::parse(r"[\pL\pM\pN\pP\pS]").map(Hir::into_kind) {
            Ok(HirKind::Class(Class::Unicode(class))) => class,
            _ => unreachable!("the pattern is a class"),
        });

    let ranges = PRINTABLE.ranges();
    let next = ranges.partition_point(|range| range.end() < character);
    ranges.get(next).is_some_and(|range| range.start() <= character)
}

/// The bytes that are escaped in a component of a URL: all but RFC 3986's unreserved characters.
pub const URL_COMPONENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Percent-encodes a component of a URL.
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, URL_COMPONENT).to_string()
}

/// The text from the first percent sign that two hexadecimal digits do not follow. Go rejects such a URL, whereas
/// `percent_encoding` decodes the rest of it.
pub fn malformed_escape(text: &str) -> Option<&str> {
    let is_escape = |rest: &&str| {
        rest.get(1..3).is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    text.match_indices('%').map(|(at, _)| &text[at..]).find(|rest| !is_escape(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escape_needs_two_hexadecimal_digits() {
        assert_eq!(percent_encode("a-_.~ /%é"), "a-_.~%20%2F%25%C3%A9");
        for (text, expected) in
            [("a%2fb%C3", None), ("a%2", Some("%2")), ("%20%+1b", Some("%+1b")), ("%aé", Some("%aé"))]
        {
            assert_eq!(malformed_escape(text), expected, "{text}");
        }
    }

    #[test]
    fn formats_accept_what_upstream_accepts() {
        let cases: [(Format, &[&str], &[&str]); 9] = [
            (dns_label, &["a", "a-b", "0a"], &["", "-a", "a-", "A", "a.b", "a_b"]),
            (dns_subdomain, &["a", "a.b-c.d"], &["", "a..b", ".a", "a.", "a.-b"]),
            (qualified_name, &["a", "A_b.c", "x.y/Z"], &["", "/a", "a/", "a/b/c", "X/a", "a b"]),
            (label_value, &["", "a", "A.b_c-d"], &["-", "a b", "é"]),
            (config_key, &["a", ".a", "a..b"], &["", ".", "..", "..a", "a/b"]),
            (port_name, &["http", "a1", "1a"], &["", "1", "a--b", "-a", "A", "aaaaaaaaaaaaaaaa"]),
            (percent, &["0%", "100%"], &["", "%", "1", "-1%", "1.5%"]),
            (ip, &["10.0.0.1", "::1"], &["", "1.2.3", "010.0.0.1", "::ffff:1.2.3.4", "1.2.3.256"]),
            (cidr, &["10.0.0.0/8", "::/0"], &["10.0.0.0", "10.0.0.1/8", "10.0.0.0/33", "010.0.0.0/8"]),
        ];
        for (format, good, bad) in cases {
            good.iter().for_each(|text| assert_eq!(format(text), [""; 0], "{text}"));
            bad.iter().for_each(|text| assert_ne!(format(text), [""; 0], "{text}"));
        }
    }

    #[test]
    fn strings_are_quoted_as_go_does() {
        for (text, out) in [
            ("a\"b\\c'd", r#""a\"b\\c'd""#),
            ("\n\t\u{1}\u{7f}", r#""\n\t\x01\x7f""#),
            ("é e\u{301} 世界 😀", "\"é e\u{301} 世界 😀\""),
            ("\u{200b}\u{a0}\u{e0001}", r#""\u200b\u00a0\U000e0001""#),
            ("<a & b>", "\"<a & b>\""),
        ] {
            assert_eq!(quoted(text), out);
        }
    }
}
