//! The OpenAPI v2 document in the protobuf form that client-go asks for: `openapi.v2.Document` of
//! gnostic. Clients read types from it, so it has the definitions and leaves the paths out.

use serde_json::{Map, Value};

use crate::protobuf::wire::{put_bytes, put_float, put_number};

/// The media type of this form.
pub const MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Turns the JSON document into the binary one.
pub fn v2_binary(json: &[u8]) -> Vec<u8> {
    let document: Value = serde_json::from_slice(json).unwrap_or_default();
    let mut out = Vec::new();
    put_text(&mut out, 1, &document["swagger"]);
    let mut info = Vec::new();
    put_text(&mut info, 1, &document["info"]["title"]);
    put_text(&mut info, 2, &document["info"]["version"]);
    put_bytes(&mut out, 2, &info);
    put_bytes(&mut out, 8, b"");
    put_bytes(&mut out, 9, &encode_named_schemas(&document["definitions"]));
    out
}

fn put_text(out: &mut Vec<u8>, field: u8, value: &Value) {
    if let Some(text) = value.as_str() {
        put_bytes(out, field, text.as_bytes());
    }
}

/// Encodes `Definitions` or `Properties`, which both map names to schemas.
fn encode_named_schemas(schemas: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, value) in schemas.as_object().into_iter().flatten() {
        let mut named = Vec::new();
        put_bytes(&mut named, 1, name.as_bytes());
        put_bytes(&mut named, 2, &value.as_object().map(encode_schema).unwrap_or_default());
        put_bytes(&mut out, 1, &named);
    }
    out
}

fn encode_schema(fields: &Map<String, Value>) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, value) in fields {
        let number = match name.as_str() {
            "$ref" => 1,
            "format" => 2,
            "title" => 3,
            "description" => 4,
            "pattern" => 13,
            "maximum" => 7,
            "minimum" => 9,
            "maxLength" => 11,
            "minLength" => 12,
            "maxItems" => 14,
            "minItems" => 15,
            "required" => 19,
            "enum" => 20,
            "additionalProperties" => 21,
            "type" => 22,
            "items" => 23,
            "properties" => 25,
            extension if extension.starts_with("x-") => {
                let mut named = Vec::new();
                put_bytes(&mut named, 1, extension.as_bytes());
                put_bytes(&mut named, 2, &encode_any(value));
                put_bytes(&mut out, 31, &named);
                continue;
            }
            _ => continue,
        };
        match (number, value) {
            (7 | 9, _) => put_float(&mut out, number, value.as_f64().unwrap_or_default()),
            (11 | 12 | 14 | 15, _) => put_number(&mut out, number, value.as_u64().unwrap_or_default()),
            (19, Value::Array(names)) => names.iter().for_each(|name| put_text(&mut out, number, name)),
            (20, Value::Array(values)) => {
                values.iter().for_each(|value| put_bytes(&mut out, number, &encode_any(value)))
            }
            (21, Value::Bool(allowed)) => put_bytes(&mut out, number, &[0x10, u8::from(*allowed)]),
            // The schema is field 1 of a wrapper message.
            (21 | 23, Value::Object(fields)) => {
                let mut wrapper = Vec::new();
                put_bytes(&mut wrapper, 1, &encode_schema(fields));
                put_bytes(&mut out, number, &wrapper);
            }
            (22, Value::String(kind)) => {
                let mut wrapper = Vec::new();
                put_bytes(&mut wrapper, 1, kind.as_bytes());
                put_bytes(&mut out, number, &wrapper);
            }
            (25, _) => put_bytes(&mut out, number, &encode_named_schemas(value)),
            _ => put_text(&mut out, number, value),
        }
    }
    out
}

/// Encodes gnostic's `Any`, which holds YAML.
fn encode_any(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 2, crate::yaml::print(value).as_bytes());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected bytes follow from gnostic's field numbers.
    #[test]
    fn definitions_are_written_by_their_numbers() {
        let json = br#"{"swagger":"2.0","definitions":{"A":{"type":"string","x-b":[{"c":12}]}}}"#;
        let schema = b"\xb2\x01\x08\x0a\x06string\xfa\x01\x11\x0a\x03x-b\x12\x0a\x12\x08- c: 12\n";
        let mut expected = b"\x0a\x032.0\x12\x00\x42\x00\x4a".to_vec();
        let length = u8::try_from(schema.len()).unwrap();
        expected.extend([length + 7, 0x0a, length + 5, 0x0a, 1, b'A', 0x12, length]);
        expected.extend(schema);
        assert_eq!(v2_binary(json), expected);
    }
}
