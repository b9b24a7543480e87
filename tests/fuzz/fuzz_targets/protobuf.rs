//! Protobuf bodies: whatever decodes must survive a round trip.
#![cfg_attr(feature = "libfuzzer", no_main)]

use api::{Schema, decode, protobuf};
use serde_json::Value;

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let Ok(envelope) = protobuf::open(input) else { return };
    let (group, version) = envelope.api_version.split_once('/').unwrap_or(("", &envelope.api_version));
    let Some(schema) = api::schema::builtin(group, version, &envelope.kind) else { return };
    let Some(object) = read(envelope.raw, &schema) else { return };
    let written = protobuf::encode(&object, &schema);
    let opened = protobuf::open(&written).expect("our own envelope opens");
    assert_eq!(read(opened.raw, &schema), Some(object), "nothing is lost on the way");
});

/// Decodes a protobuf body as the API server does.
fn read(raw: &[u8], schema: &Schema) -> Option<Value> {
    let mut object = protobuf::decode(raw, schema).ok()?;
    decode::prune(&mut object, schema).ok()?;
    Some(object)
}
