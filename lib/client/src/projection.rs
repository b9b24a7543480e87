//! Tools for projections: compact types that hold the few fields of an object that a reader needs. They play the part
//! of an informer's transform function in client-go, but are decoded directly from the JSON.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::Key;

/// An optional field, borrowed from the object's JSON and not parsed.
pub type RawField<'a> = Option<&'a RawValue>;

/// The identifying metadata of any object, as upstream's `PartialObjectMetadata`. Absent fields are empty or zero.
#[derive(Clone, Debug)]
pub struct PartialMetadata {
    /// Namespace and name.
    pub key: Key,
    /// `metadata.uid`.
    pub uid: String,
    /// `metadata.resourceVersion`.
    pub resource_version: String,
    /// `metadata.generation`.
    pub generation: i64,
    /// `metadata.creationTimestamp`: RFC 3339 in UTC, which sorts as text.
    pub creation_timestamp: String,
    /// The UID of the controlling owner.
    pub controller_uid: Option<String>,
}

impl PartialMetadata {
    /// Reads an object's metadata and skips the rest, so it works on objects that cannot be decoded in full.
    pub fn parse(json: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata {
            namespace: Option<String>,
            name: Option<String>,
            uid: Option<String>,
            resource_version: Option<String>,
            generation: Option<i64>,
            creation_timestamp: Option<String>,
            owner_references: Option<Vec<Option<Owner>>>,
        }
        #[derive(Deserialize)]
        struct Owner {
            uid: Option<String>,
            controller: Option<bool>,
        }
        let metadata: Metadata = parse_metadata(json)?;
        let mut owners = metadata.owner_references.into_iter().flatten().flatten();
        Some(Self {
            key: Key::new(metadata.namespace.unwrap_or_default(), metadata.name.unwrap_or_default()),
            uid: metadata.uid.unwrap_or_default(),
            resource_version: metadata.resource_version.unwrap_or_default(),
            generation: metadata.generation.unwrap_or(0),
            creation_timestamp: metadata.creation_timestamp.unwrap_or_default(),
            controller_uid: owners.find(|owner| owner.controller == Some(true)).and_then(|owner| owner.uid),
        })
    }

    /// The resourceVersion as a number; 0 if it is none.
    pub fn revision(&self) -> u64 {
        self.resource_version.parse().unwrap_or(0)
    }
}

/// Decodes an object's `metadata` as `M` and skips the other fields.
pub(crate) fn parse_metadata<'a, M: Deserialize<'a>>(json: &'a [u8]) -> Option<M> {
    #[derive(Deserialize)]
    struct Object<M> {
        metadata: M,
    }
    serde_json::from_slice(json).ok().map(|object: Object<M>| object.metadata)
}

/// Copies `json` with `null` in place of `field`, which must be borrowed from `json`.
pub fn replace_with_null(json: &[u8], field: &RawValue) -> Vec<u8> {
    let start = field.get().as_ptr().addr() - json.as_ptr().addr();
    [&json[..start], b"null", &json[start + field.get().len()..]].concat()
}
