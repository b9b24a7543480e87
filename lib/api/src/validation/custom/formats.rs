//! The OpenAPI string formats of custom resources (kube-openapi's `strfmt`).

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

use super::super::formats::{dns_label, dns_subdomain};
use crate::cel::{is_timestamp, is_uri, matches};
use crate::json::JsonExt;

const HOSTNAME: &str = r"^([a-zA-Z0-9\p{S}\p{L}](-?[a-zA-Z0-9\p{S}\p{L}]*)?|([a-zA-Z0-9\p{S}\p{L}]([a-zA-Z0-9\-\p{S}\p{L}]*[a-zA-Z0-9\p{S}\p{L}])?\.)+[a-zA-Z\p{L}]{2,})$";
/// A duration with units in words, as `3 days`.
const UNITS: &str = r"^\s*(\d+\s*(ns|nano\w*|us|µs|micro\w*|ms|milli\w*|s|sec\w*|m|min\w*|h|hr|hour\w*|d|day\w*|w|wk|week\w*)[\s,]*)+$";

/// Formats that a pattern describes.
const PATTERNS: &[(&str, &str)] = &[
    ("bsonobjectid", r"^[0-9a-fA-F]{24}$"),
    (
        "creditcard",
        r"^(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}|3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35\d{3})\d{11})$",
    ),
    ("hexcolor", r"^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$"),
    (
        "mac",
        r"^([0-9a-fA-F]{2}([:-][0-9a-fA-F]{2}){5}(([:-][0-9a-fA-F]{2}){2}|([:-][0-9a-fA-F]{2}){14})?|[0-9a-fA-F]{4}(\.[0-9a-fA-F]{4}){2,3})$",
    ),
    (
        "rgbcolor",
        r"^rgb\(\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*,\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*,\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*\)$",
    ),
    ("ssn", r"^\d{3}[- ]?\d{2}[- ]?\d{4}$"),
    ("uuid", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
    ("uuid3", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
    ("uuid4", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
    ("uuid5", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
    ("byte", r"^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=|[A-Za-z0-9+/]{4})$"),
];

/// Whether a string has a format. An unknown format allows everything.
pub(super) fn has_format(format: &str, text: &str) -> bool {
    check(format, text).unwrap_or(true)
}

/// Whether a schema's `format` is absent, or known for its type.
pub(super) fn is_known(schema: &Value) -> bool {
    let format = schema["format"].str();
    match schema["type"].as_str() {
        _ if format.is_empty() => true,
        None | Some("" | "string") => check(format, "").is_some(),
        Some("integer") => matches!(format, "int32" | "int64"),
        Some("number") => matches!(format, "float" | "double"),
        Some(_) => false,
    }
}

/// Whether a string has a format; `None` if the format is unknown.
fn check(format: &str, text: &str) -> Option<bool> {
    // Dashes in format names are ignored.
    let name = format.replace('-', "");
    if let Some((_, pattern)) = PATTERNS.iter().find(|(known, _)| *known == name) {
        return Some(matches(pattern, text));
    }
    Some(match name.as_str() {
        "uri" => is_uri(text),
        "hostname" => {
            let is_short = text.len() <= 255 && text.split('.').all(|label| label.len() <= 63);
            is_short && matches(HOSTNAME, text)
        }
        "email" => is_email(text),
        "ipv4" => text.parse().is_ok_and(|address: IpAddr| address.is_ipv4()),
        "ipv6" => text.parse().is_ok_and(|address: IpAddr| address.is_ipv6()),
        "cidr" => text.parse::<IpNet>().is_ok(),
        "isbn" => is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10(text),
        "isbn13" => is_isbn13(text),
        "date" => text.len() == 10 && is_timestamp(&format!("{text}T00:00:00Z")),
        "datetime" => text.len() > 10 && is_timestamp(text),
        "duration" => crate::duration::parse(text).is_some() || matches(UNITS, &text.to_lowercase()),
        "k8sshortname" => dns_label(text).is_empty(),
        "k8slongname" => dns_subdomain(text).is_empty(),
        "password" => true,
        _ => return None,
    })
}

/// Whether a string is an address as `a@example.com` or `Name <a@example.com>`.
fn is_email(text: &str) -> bool {
    let address =
        text.trim().strip_suffix('>').and_then(|text| text.split_once('<')).map_or(text, |(_, inner)| inner);
    let is_plain = |part: &str| {
        !part.is_empty()
            && !part.starts_with('.')
            && !part.ends_with('.')
            && !part.contains([' ', '<', '>', ',', '@'])
    };
    address.trim().rsplit_once('@').is_some_and(|(name, domain)| is_plain(name) && is_plain(domain))
}

fn digits(text: &str) -> Vec<u32> {
    text.chars()
        .filter(|ch| !matches!(ch, '-' | ' '))
        .map(|ch| ch.to_digit(10).unwrap_or(10))
        // One more digit than the longest ISBN has.
        .take(14)
        .collect()
}

fn is_isbn10(text: &str) -> bool {
    let digits = digits(text);
    let sum: u32 = digits.iter().zip(1..).map(|(digit, index)| digit * index).sum();
    digits.len() == 10 && digits[..9].iter().all(|digit| *digit < 10) && sum.is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let digits = digits(text);
    let sum: u32 = digits.iter().zip([1, 3].into_iter().cycle()).map(|(digit, weight)| digit * weight).sum();
    digits.len() == 13 && digits.iter().all(|digit| *digit < 10) && sum.is_multiple_of(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_match_upstream() {
        for (format, good, bad) in [
            ("bsonobjectid", "507f1f77bcf86cd799439011", "507f"),
            ("byte", "AAAA", "*"),
            ("cidr", "1.2.3.0/24", "1.2.3.0"),
            ("date", "2020-01-02", "2020-13-02"),
            ("date-time", "2020-01-02T03:04:05Z", "2020-01-02"),
            ("duration", "5m", "x"),
            ("duration", "3 days", "days"),
            ("email", "A <a@example.com>", "a@"),
            ("hexcolor", "#fFf", "#ffff"),
            ("hostname", "h", "-x"),
            ("hostname", "a-b.example.com", "a..b"),
            ("ipv4", "1.2.3.4", "::1"),
            ("ipv6", "::1", "1.2.3.4"),
            ("isbn", "978-0-306-40615-7", "978-0-306-40615-8"),
            ("isbn10", "0-306-40615-2", "0-306-40615-3"),
            ("mac", "00:00:5e:00:53:01", "00:00:5e"),
            ("rgbcolor", "rgb(1, 2, 255)", "rgb(1, 2, 256)"),
            ("ssn", "111-22-3333", "1-2-3"),
            ("uri", "https://x/", "x"),
            ("uuid", "6ba7b810-9dad-11d1-80b4-00c04fd430c8", "6ba7b810"),
        ] {
            assert!(has_format(format, good), "{good:?} is no {format}");
            assert!(!has_format(format, bad), "{bad:?} is a {format}");
        }
        assert!(has_format("anything", "else"));
    }
}
