//! The bytes around a message: its envelope (`runtime.Unknown`), a watch event (`metav1.WatchEvent`) or a list.

use bytes::Bytes;
use serde_json::Value;

use super::wire::{put_bytes, put_length, size_of_bytes};
use super::{MAGIC, message};

/// An envelope's last fields: no content encoding, and no content type.
const ENVELOPE_TAIL: &[u8] = b"\x1a\x00\x22\x00";
/// The most frequent event type.
const MODIFIED: &str = "MODIFIED";

/// An encoded object. One shared buffer holds its `MODIFIED` event, and so its envelope and its message.
#[derive(Clone, Debug)]
pub struct Encoded {
    event: Bytes,
    envelope_start: usize,
    message_start: usize,
}

impl Encoded {
    pub(super) fn new(api_version: &str, kind: &str, message: &[u8]) -> Self {
        let head = envelope_head(api_version, kind, message.len());
        let event = event(MODIFIED, &[&head, message, ENVELOPE_TAIL]);
        let message_start = event.len() - ENVELOPE_TAIL.len() - message.len();
        Self { event: event.into(), envelope_start: message_start - head.len(), message_start }
    }

    /// The bare message, as an item of a list.
    pub fn message(&self) -> &[u8] {
        &self.event[self.message_start..self.event.len() - ENVELOPE_TAIL.len()]
    }

    /// The object in its envelope, as a response body.
    pub fn into_object(mut self) -> Bytes {
        bytes::Buf::advance(&mut self.event, self.envelope_start);
        self.event
    }

    /// The length-prefixed watch event of a type such as `ADDED`. Only `MODIFIED` needs no copy.
    pub fn into_event(self, kind: &str) -> Bytes {
        if kind == MODIFIED { self.event } else { event(kind, &[&self.into_object()]).into() }
    }
}

/// The parts of a list around its items, for sending it in pieces. A list begins with its length, so every item is
/// [counted](Self::count_item) before the first is [written](Self::write_item).
#[derive(Clone, Debug)]
pub struct ListFraming {
    api_version: String,
    kind: String,
    item_number: u8,
    /// The field with the list's metadata.
    metadata: Vec<u8>,
    /// The length of the list's message.
    length: usize,
}

impl ListFraming {
    /// `kind` is that of the list, as `PodList`.
    pub fn new(api_version: &str, kind: &str, metadata: &Value) -> Self {
        let is_swapped = (api_version, kind) == ("meta.k8s.io/v1beta1", "PartialObjectMetadataList");
        let (metadata_number, item_number) = if is_swapped { (2, 1) } else { (1, 2) };
        let schema = crate::schema::named("meta.v1", "ListMeta").expect("ListMeta is built in");
        let mut field = Vec::new();
        put_bytes(&mut field, metadata_number, &message(metadata, &schema));
        let (api_version, kind) = (api_version.to_owned(), kind.to_owned());
        Self { api_version, kind, item_number, length: field.len(), metadata: field }
    }

    /// Counts an item whose message has that length.
    pub fn count_item(&mut self, length: usize) {
        self.length += size_of_bytes(length);
    }

    /// The bytes of the whole list, with its envelope.
    pub fn size(&self) -> usize {
        envelope_head(&self.api_version, &self.kind, self.length).len() + self.length + ENVELOPE_TAIL.len()
    }

    /// The bytes before the first item.
    pub fn head(&self) -> Vec<u8> {
        let mut head = envelope_head(&self.api_version, &self.kind, self.length);
        if self.item_number == 2 {
            head.extend_from_slice(&self.metadata);
        }
        head
    }

    /// Appends an item that was counted.
    pub fn write_item(&self, out: &mut Vec<u8>, message: &[u8]) {
        put_bytes(out, self.item_number, message);
    }

    /// Appends the bytes after the last item.
    pub fn write_tail(&self, out: &mut Vec<u8>) {
        if self.item_number == 1 {
            out.extend_from_slice(&self.metadata);
        }
        out.extend_from_slice(ENVELOPE_TAIL);
    }
}

/// A length-prefixed watch event, without spare capacity. `object` holds the pieces of an envelope.
pub(super) fn event(kind: &str, object: &[&[u8]]) -> Vec<u8> {
    let object_length = object.iter().map(|piece| piece.len()).sum();
    let length = size_of_bytes(kind.len()) + size_of_bytes(size_of_bytes(object_length));
    let mut event = Vec::with_capacity(4 + length);
    event.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    put_bytes(&mut event, 1, kind.as_bytes());
    put_length(&mut event, 2, size_of_bytes(object_length));
    put_length(&mut event, 1, object_length);
    object.iter().for_each(|piece| event.extend_from_slice(piece));
    event
}

/// An envelope up to its message, which has that length.
fn envelope_head(api_version: &str, kind: &str, length: usize) -> Vec<u8> {
    let type_meta = size_of_bytes(api_version.len()) + size_of_bytes(kind.len());
    let mut head =
        Vec::with_capacity(MAGIC.len() + size_of_bytes(type_meta) + size_of_bytes(length) - length);
    head.extend_from_slice(MAGIC);
    put_length(&mut head, 1, type_meta);
    put_bytes(&mut head, 1, api_version.as_bytes());
    put_bytes(&mut head, 2, kind.as_bytes());
    put_length(&mut head, 2, length);
    head
}
