//! Wire forms that follow from upstream's field numbers, limits, and seeded round trips of every built-in kind.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::*;
use crate::schema::Type;
use crate::time::Time;

/// The bytes follow from the field numbers of `runtime.Unknown`, `Secret` and `ObjectMeta`.
#[test]
fn a_secret_is_decoded_from_its_wire_form() {
    let message =
        b"k8s\0\x0a\x0c\x0a\x02v1\x12\x06Secret\x12\x10\x0a\x03\x0a\x01s\x12\x07\x0a\x01k\x12\x02hi\x28\x01";
    let envelope = open(message).unwrap();
    assert_eq!(envelope.kind, "Secret");
    let schema = crate::schema::builtin("", "v1", "Secret").unwrap();
    let expected = json!({"metadata": {"name": "s"}, "data": {"k": "aGk="}, "immutable": true});
    assert_eq!(decode(envelope.raw, &schema).unwrap(), expected);
}

#[test]
fn malformed_messages_are_rejected() {
    let schema = crate::schema::builtin("", "v1", "Pod").unwrap();
    assert_eq!(open(b"{}"), Err(ProtobufError::Prefix));
    assert_eq!(open(b"k8s\0\x0a\xff"), Err(ProtobufError::Truncated));
    assert!(decode(&[0x0a, 0x05, 0x00], &schema).is_err());
    assert!(decode(&[0x08, 0x05], &schema).is_err());
}

#[test]
fn a_custom_resource_is_rejected_rather_than_read_as_empty() {
    let schema = Schema::custom(&json!({"type": "object", "properties": {"spec": {"type": "string"}}}));
    let error = decode(b"\x0a\x03\x0a\x01a", &schema).unwrap_err();
    assert_eq!(error.to_string(), "only built-in objects have a protobuf form");
}

/// `PodSecurityContext.supplementalGroups` is field 4.
#[test]
fn repeated_numbers_may_be_packed() {
    let schema = crate::schema::named("core.v1", "PodSecurityContext").unwrap();
    let decoded = decode(b"\x20\x01\x22\x03\x00\xac\x02\x22\x00", &schema);
    assert_eq!(decoded, Ok(json!({"supplementalGroups": [1, 0, 300]})));
    assert_eq!(decode(b"\x22\x01\xac", &schema), Err(ProtobufError::Truncated));
}

/// `JSONSchemaProps.not` is field 28.
#[test]
fn nested_messages_are_limited() {
    let schema = crate::schema::named("apiextensions.v1", "JSONSchemaProps").unwrap();
    let nested = |depth: usize| {
        (0..depth).fold(Vec::new(), |inner, _| {
            let mut outer = Vec::new();
            wire::put_bytes(&mut outer, 28, &inner);
            outer
        })
    };
    assert_eq!(crate::depth(&decode(&nested(119), &schema).unwrap()), 120);
    assert_eq!(decode(&nested(10_000), &schema).unwrap_err().to_string(), "not: exceeded max depth of 120");
}

/// `PodSpec.containers` is field 2, `Container.name` field 1.
#[test]
fn messages_are_limited_in_number() {
    let schema = crate::schema::named("core.v1", "PodSpec").unwrap();
    let error = decode(&b"\x12\x03\x0a\x01a".repeat(200_002), &schema).unwrap_err().to_string();
    assert_eq!(error, "containers: the object must have at most 200000 non-empty maps and lists");
}

#[test]
fn times_keep_their_whole_range() {
    let schema = crate::schema::builtin("coordination.k8s.io", "v1", "Lease").unwrap();
    for time in ["9999-12-31T23:59:59.999999Z", "1969-12-31T23:59:59.000001Z", "0000-01-01T00:00:00.000000Z"]
    {
        let encoded = encode(&json!({"spec": {"renewTime": time}}), &schema);
        assert_eq!(decode(open(&encoded).unwrap().raw, &schema).unwrap()["spec"]["renewTime"], time);
    }
}

fn message_of(package: &str, name: &str, json: &str) -> Result<Vec<u8>, String> {
    let encoded = transcode(json.as_bytes(), "", "", &crate::schema::named(package, name).unwrap());
    encoded.map(|encoded| encoded.message().to_vec()).map_err(|error| error.to_string())
}

#[test]
fn json_of_any_order_and_spelling_has_one_wire_form() {
    let cases: [(&str, &str, &[u8]); 7] = [
        ("EnvVar", r#" { "value" : "b" , "x" : [{"]": "\\"}] , "n\u0061me" : "a" } "#, b"\x0a\x01a\x12\x01b"),
        ("EnvVar", r#"{"name":"b","name":"a","valueFrom":null}"#, b"\x0a\x01a"),
        ("EnvVar", r#"{"name":"\u003c\/\ud83d\ude00\ud83d\u0061"}"#, "\x0a\x0a</😀\u{fffd}a".as_bytes()),
        // Structs that are embedded or not pointers are always written.
        ("Volume", r#"{"name":"a"}"#, b"\x0a\x01a\x12\x00"),
        ("Volume", r#"{"emptyDir":{},"name":"a"}"#, b"\x0a\x01a\x12\x02\x12\x00"),
        ("Pod", r#"{"kind":"Pod"}"#, b"\x0a\x00\x12\x00\x1a\x00"),
        ("Taint", r#"{"timeAdded":"1970-01-01T00:01:02Z"}"#, b"\x22\x04\x08\x3e\x10\x00"),
    ];
    for (name, json, expected) in cases {
        assert_eq!(message_of("core.v1", name, json).unwrap(), expected, "{json}");
    }
}

#[test]
fn broken_and_deep_json_is_rejected() {
    let json = r#"{"name":"a\n\u00e9","generation":1,"managedFields":[{"fieldsV1":{"k:{\"a\":1}":{}}}]}"#;
    assert!(message_of("meta.v1", "ObjectMeta", json).is_ok());
    let truncated = (0..json.len()).map(|length| &json[..length]);
    for broken in truncated.chain(["{}{}", r#"{"name":}"#, r#"{"name":"\x"}"#, r#"{"name":"\u12"}"#, "]"]) {
        let error = message_of("meta.v1", "ObjectMeta", broken).unwrap_err();
        assert!(error.starts_with("malformed JSON at byte "), "{broken}: {error}");
    }
    let nested = |depth: usize| {
        let json = format!("{}{{}}{}", r#"{"not":"#.repeat(depth - 1), "}".repeat(depth - 1));
        message_of("apiextensions.v1", "JSONSchemaProps", &json)
    };
    assert!(nested(MAX_PARSED_DEPTH).is_ok());
    assert_eq!(nested(100_000).unwrap_err(), "exceeded max depth of 120");
}

/// `repeated ValidationRule xKubernetesValidations = 44`, but `optional Verbs verbs = 4`.
#[test]
fn only_named_lists_of_strings_are_wrapped() {
    let rules = json!({"x-kubernetes-validations": [{"rule": "a"}, {"rule": "b"}]});
    let cases: [(&str, &str, Value, &[u8]); 2] = [
        ("apiextensions.v1", "JSONSchemaProps", rules, b"\xe2\x02\x03\x0a\x01a\xe2\x02\x03\x0a\x01b"),
        ("meta.v1", "APIResource", json!({"verbs": ["a", "b"]}), b"\x22\x06\x0a\x01a\x0a\x01b"),
    ];
    for (package, name, object, expected) in cases {
        let schema = crate::schema::named(package, name).unwrap();
        assert_eq!(message(&object, &schema), expected);
        assert_eq!(decode(expected, &schema).unwrap(), object);
    }
}

#[test]
fn one_encoding_serves_lists_gets_and_events() {
    let encoded = Encoded::new("v1", "A", b"xy");
    let object = b"k8s\0\x0a\x07\x0a\x02v1\x12\x01A\x12\x02xy\x1a\x00\x22\x00";
    assert_eq!(encoded.message(), b"xy");
    assert_eq!(encoded.clone().into_object(), object[..]);
    for (kind, head) in [("ADDED", b"\0\0\0\x20\x0a\x05"), ("MODIFIED", b"\0\0\0\x23\x0a\x08")] {
        let expected = [head, kind.as_bytes(), b"\x12\x17\x0a\x15", object].concat();
        assert_eq!(encoded.clone().into_event(kind), expected);
    }
}

#[test]
fn the_beta_metadata_list_has_its_items_first() {
    let schema = crate::schema::named("meta.v1", "PartialObjectMetadata").unwrap();
    for (version, expected) in [
        ("meta.k8s.io/v1", b"\x0a\x03\x12\x017\x12\x02\x0a\x00"),
        ("meta.k8s.io/v1beta1", b"\x0a\x02\x0a\x00\x12\x03\x12\x017"),
    ] {
        let metadata = json!({"resourceVersion": "7"});
        let list = encode_list(version, "PartialObjectMetadataList", &metadata, [json!({})], &schema);
        assert_eq!(open(&list).unwrap().raw, expected);
    }
}

#[test]
fn a_length_can_be_filled_in_afterwards() {
    for length in [0, 127, 128, 16_383, 16_384, 1 << 21] {
        let bytes = &b"abc".repeat(length)[..length];
        let (mut known, mut filled) = (Vec::new(), Vec::new());
        wire::put_bytes(&mut known, 1, bytes);
        let start = wire::begin_bytes(&mut filled, 1);
        filled.extend_from_slice(bytes);
        wire::end_bytes(&mut filled, start);
        assert!(filled == known && known.len() == wire::size_of_bytes(length), "{length}");
    }
}

#[test]
fn random_objects_of_every_kind_survive_a_round_trip() {
    for (resource, seed) in crate::builtin().iter().flat_map(|it| (0..10).map(move |seed| (it, seed))) {
        let object = random(&resource.schema.root, 0, &mut StdRng::seed_from_u64(seed));
        let decoded = decode(&message(&object, &resource.schema), &resource.schema);
        assert_eq!(decoded.unwrap(), object, "{}, seed {seed}", resource.kind);
    }
}

/// A value without the zero values and absent structs that a round trip normalizes.
fn random(kind: &Type, depth: u32, rng: &mut StdRng) -> Value {
    let (count, choice) = (rng.random_range(1..=2), rng.random::<bool>());
    match &kind.shape {
        Shape::IntOrString if choice => random_text(rng).into(),
        Shape::String | Shape::Quantity => random_text(rng).into(),
        Shape::Bool => true.into(),
        Shape::Int32 | Shape::IntOrString => ((rng.random::<i32>() >> rng.random_range(0..32)) | 1).into(),
        Shape::Int64 => (rng.random::<i64>() | 1).into(),
        Shape::Float => (rng.random::<f64>() * 10_f64.powi(rng.random_range(-30..30))).into(),
        Shape::Bytes => STANDARD.encode(random_text(rng)).into(),
        Shape::Time | Shape::MicroTime => {
            let seconds = rng.random_range(-62_167_219_200..253_402_300_800);
            let time = Time { seconds, nanos: rng.random_range(0..1_000_000_000) };
            time.text(matches!(kind.shape, Shape::MicroTime)).into()
        }
        Shape::Raw | Shape::Json => json!({random_text(rng): [{}, null, -1.5, random_text(rng)]}),
        Shape::SchemaOr(schema) if choice => random(schema, depth, rng),
        Shape::SchemaOr(_) if kind.spelling.ends_with("OrBool") => rng.random::<bool>().into(),
        Shape::SchemaOr(_) if kind.spelling.ends_with("OrStringArray") => json!([random_text(rng)]),
        Shape::SchemaOr(schema) => json!([random(schema, depth, rng)]),
        Shape::List(list) => (0..count).map(|_| random(&list.item, depth, rng)).collect(),
        Shape::Map(entry) => (0..count).map(|_| (random_text(rng), random(entry, depth, rng))).collect(),
        Shape::Struct(fields) => {
            let numbered = fields.get().fields.iter().filter(|field| field.embedded != "TypeMeta");
            let entries = numbered.filter_map(|field| {
                let is_required = matches!(field.kind.shape, Shape::Struct(_)) && !field.optional;
                (is_required || rng.random_range(0..8) > depth)
                    .then(|| (field.name.to_string(), random(&field.kind, depth + 1, rng)))
            });
            entries.collect()
        }
    }
}

fn random_text(rng: &mut StdRng) -> String {
    let pieces = ["a", "plain text", "\"", "\\", "\n\r\t", "\x08\x0c\0", "#]}", "[{", "¢ܢ", "😀"];
    (0..rng.random_range(1..6)).map(|_| *pieces.choose(rng).unwrap()).collect()
}
