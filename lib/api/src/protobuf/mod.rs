//! `application/vnd.kubernetes.protobuf`: upstream's protobuf serializer for built-in kinds, driven by the field
//! numbers in `types.txt`.

mod framing;
mod read;
mod scanner;
#[cfg(test)]
mod tests;
pub(crate) mod wire;
mod write;

use std::borrow::Borrow;

use serde_json::Value;
use thiserror::Error;

use crate::Schema;
use crate::json::JsonExt;
use crate::limits::MAX_PARSED_DEPTH;
use crate::schema::{Shape, StructRef};
pub use framing::{Encoded, ListFraming};

/// Every message begins with this.
const MAGIC: &[u8] = b"k8s\0";

/// Why a body is not a valid Kubernetes protobuf message.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ProtobufError {
    /// The body is empty.
    #[error("empty data")]
    Empty,
    /// The magic prefix is missing.
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    Prefix,
    /// A length or varint runs past the end.
    #[error("unexpected EOF")]
    Truncated,
    /// A field has the wrong wire type.
    #[error("illegal wireType {0}")]
    WireType(u8),
    /// A string or embedded JSON document is malformed, or a limit is exceeded.
    #[error("{0}")]
    Content(String),
}

/// The envelope around an object: `runtime.Unknown`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The object's `apiVersion`, as `apps/v1`.
    pub api_version: String,
    /// The object's kind, as `Deployment`.
    pub kind: String,
    /// The encoded object.
    pub raw: &'a [u8],
}

/// Decodes the envelope.
pub fn open(body: &[u8]) -> Result<Envelope<'_>, ProtobufError> {
    if body.is_empty() {
        return Err(ProtobufError::Empty);
    }
    let mut envelope = Envelope::default();
    for part in wire::wire_fields(body.strip_prefix(MAGIC).ok_or(ProtobufError::Prefix)?) {
        match part? {
            (1, part) => {
                for part in wire::wire_fields(part.bytes()?) {
                    match part? {
                        (1, text) => envelope.api_version = text.text()?.to_owned(),
                        (2, text) => envelope.kind = text.text()?.to_owned(),
                        _ => {}
                    }
                }
            }
            (2, raw) => envelope.raw = raw.bytes()?,
            _ => {}
        }
    }
    Ok(envelope)
}

/// Reads an object; zero values that JSON leaves out are left out.
pub fn decode(raw: &[u8], schema: &Schema) -> Result<Value, ProtobufError> {
    match &schema.root.shape {
        Shape::Struct(fields @ StructRef::BuiltIn(_)) => read::read_object(raw, fields.layout()),
        _ => Err(ProtobufError::Content("only built-in objects have a protobuf form".to_owned())),
    }
}

/// Encodes an object straight from its JSON text, without a value tree. The envelope names `api_version` and `kind`.
///
/// For text that a JSON encoder wrote, such as a stored object: broken structure and excessive nesting are errors, but
/// UTF-8 and embedded JSON (`fieldsV1`) are copied unchecked, and the entries of a map keep their order.
pub fn transcode(
    json: &[u8],
    api_version: &str,
    kind: &str,
    schema: &Schema,
) -> Result<Encoded, ProtobufError> {
    Ok(Encoded::new(api_version, kind, &write::transcode(json, &schema.root, MAX_PARSED_DEPTH)?))
}

/// Writes an object with its envelope.
pub fn encode(object: &Value, schema: &Schema) -> Vec<u8> {
    let text = |name: &str| object[name].str();
    Encoded::new(text("apiVersion"), text("kind"), &message(object, schema)).into_object().into()
}

/// Writes a list with its envelope. `kind` is that of the list, as `PodList`.
pub fn encode_list(
    api_version: &str,
    kind: &str,
    metadata: &Value,
    items: impl IntoIterator<Item = impl Borrow<Value>>,
    schema: &Schema,
) -> Vec<u8> {
    let mut framing = ListFraming::new(api_version, kind, metadata);
    let mut rest = Vec::new();
    for item in items {
        let item = message(item.borrow(), schema);
        framing.count_item(item.len());
        framing.write_item(&mut rest, &item);
    }
    framing.write_tail(&mut rest);
    [framing.head(), rest].concat()
}

/// Encodes a length-prefixed watch event of a type such as `ADDED`. `object` includes its envelope.
pub fn event(kind: &str, object: &[u8]) -> Vec<u8> {
    framing::event(kind, &[object])
}

fn message(object: &Value, schema: &Schema) -> Vec<u8> {
    let json = serde_json::to_vec(object).expect("a tree has string keys only");
    // A tree that is in memory already needs no limit on its depth.
    write::transcode(&json, &schema.root, usize::MAX).expect("serde_json writes JSON")
}
