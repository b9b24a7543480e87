//! Distinguished names in the form in which they are compared (RFC 5280, section 7.1).

use x509_parser::asn1_rs::{Any, FromDer, Tag};
use x509_parser::prelude::{AttributeTypeAndValue, RelativeDistinguishedName, X509Name};

/// A name without its string types, repeated spaces and ASCII case, which is all that OpenSSL ignores.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(Vec<Vec<Attribute>>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attribute {
    oid: Vec<u8>,
    value: Value,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Text(String),
    Other { tag: u32, content: Vec<u8> },
}

impl Name {
    pub(super) fn of(name: &X509Name<'_>) -> Self {
        let sorted = |relative: &RelativeDistinguishedName<'_>| {
            let mut attributes = Vec::from_iter(relative.iter().map(Attribute::of));
            attributes.sort();
            attributes
        };
        Self(name.iter().map(sorted).collect())
    }

    pub(super) fn is_within(&self, base: &Self) -> bool {
        self.0.starts_with(&base.0)
    }
}

impl Attribute {
    fn of(attribute: &AttributeTypeAndValue<'_>) -> Self {
        let value = attribute.attr_value();
        let value = match decode(value) {
            Some(text) => {
                Value::Text(Vec::from_iter(text.split_ascii_whitespace()).join(" ").to_ascii_lowercase())
            }
            None => Value::Other { tag: value.tag().0, content: value.data.to_vec() },
        };
        Self { oid: attribute.attr_type().as_bytes().to_vec(), value }
    }
}

/// Whether x509-parser has read all of a name. It stops at a malformed attribute, without an error.
pub(super) fn is_whole(name: &X509Name<'_>) -> bool {
    let written = members(name.as_raw()).and_then(|relatives| {
        relatives.into_iter().map(|relative| Some(members(relative)?.len())).collect::<Option<Vec<_>>>()
    });
    written == Some(name.iter().map(|relative| relative.iter().count()).collect())
}

/// Splits the DER of a sequence or a set into that of its members.
pub(super) fn members(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = Any::from_der(der).ok()?.1.data;
    let mut all = Vec::new();
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).ok()?;
        all.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Some(all)
}

/// The text of a value, if it is a well-formed string.
pub(super) fn decode(value: &Any<'_>) -> Option<String> {
    let width = match value.tag() {
        Tag::Utf8String => return String::from_utf8(value.data.to_vec()).ok(),
        Tag::PrintableString | Tag::Ia5String | Tag::T61String | Tag::NumericString | Tag::VisibleString => 1,
        Tag::BmpString => 2,
        Tag::UniversalString => 4,
        _ => return None,
    };

    let character = |bytes: &[u8]| {
        let code = bytes.iter().fold(0, |code, byte| code << 8 | u32::from(*byte));
        char::from_u32(code).filter(|_| bytes.len() == width)
    };
    value.data.chunks(width).map(character).collect()
}
