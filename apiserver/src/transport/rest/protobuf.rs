//! Protobuf responses, transcoded from JSON. Gets, lists and watches share the encoding of an unchanged object.

use std::convert::Infallible;
use std::sync::Arc;
use std::vec;

use api::json::JsonExt;
use api::protobuf::{Encoded, ListFraming, transcode};
use api::{Resource, Schema};
use axum::body::Body;
use axum::response::Response;
use futures_util::stream;
use http::{StatusCode, header};
use serde_json::Value;

use super::encode::{CHUNK_BYTES, is_served_as_stored, partial, respond, stored_version};
use super::negotiation::{Format, Negotiated, View};
use crate::offload;
use crate::scheme::{Scheme, protobuf_schema, versions};
use crate::storage::{EncodingSlot, Object, Retention};

pub(super) const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
pub(super) const WATCH_MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf;stream=watch";
/// Transcoding an object is at least this many times cheaper than decoding it.
pub(super) const TRANSCODE_SPEEDUP: usize = 4;

const METADATA_KIND: &str = "PartialObjectMetadata";

/// Encodes the objects of one resource, whole or as `PartialObjectMetadata`.
pub(super) struct Encoder {
    resource: Arc<Resource>,
    metadata: Option<MetadataView>,
}

struct MetadataView {
    api_version: String,
    schema: Arc<Schema>,
    stored: Arc<Resource>,
}

impl Encoder {
    /// `None` unless protobuf was negotiated.
    pub(super) fn new(scheme: &Scheme, resource: &Arc<Resource>, negotiated: &Negotiated) -> Option<Self> {
        (negotiated.format == Format::Protobuf).then(|| Self {
            resource: resource.clone(),
            metadata: matches!(negotiated.view, View::Metadata(_)).then(|| MetadataView {
                api_version: negotiated.version.clone(),
                schema: protobuf_schema(&negotiated.version, METADATA_KIND).expect("the kind is built in"),
                stored: stored_version(scheme, resource),
            }),
        })
    }

    /// The object's encoding, from its cache if possible.
    pub(super) async fn encode(&self, object: &Object, retention: Retention) -> Encoded {
        let slot = self.slot(object);
        if let Some(encoded) = slot.and_then(EncodingSlot::get) {
            return encoded;
        }
        let is_as_stored = match &self.metadata {
            None => object.has_version(&self.resource.group, &self.resource.version),
            Some(view) => is_served_as_stored(object, &view.stored),
        };
        offload::charge(object.size() / if is_as_stored { TRANSCODE_SPEEDUP } else { 1 }).await;
        let encode = || self.transcode(object, is_as_stored);
        slot.filter(|_| is_as_stored).map_or_else(encode, |slot| slot.fill(retention, encode))
    }

    /// Responds with a list that is produced as the client reads it. An item that leaves the cache between counting and
    /// sending is encoded again, so that a large list is never in memory as a whole.
    pub(super) async fn list(self, mut framing: ListFraming, objects: Vec<Arc<Object>>) -> Response {
        for object in &objects {
            framing.count_item(match self.slot(object).and_then(EncodingSlot::message_length) {
                Some(length) => length,
                None => self.encode(object, Retention::WhileUsed).await.message().len(),
            });
        }
        let (size, head) = (framing.size(), framing.head());
        let mut chunks = Chunks { encoder: self, framing, head, objects: objects.into_iter(), unsent: size };
        let body = if size <= CHUNK_BYTES {
            chunks.next().await.into()
        } else {
            Body::from_stream(stream::unfold(chunks, |mut chunks| async move {
                let is_done = chunks.head.is_empty() && chunks.objects.len() == 0;
                if is_done { None } else { Some((Ok::<_, Infallible>(chunks.next().await), chunks)) }
            }))
        };
        let mut response = respond(StatusCode::OK, MEDIA_TYPE, body);
        response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
        response
    }

    /// `None` for `meta.k8s.io/v1beta1`: an encoding includes its apiVersion.
    fn slot<'a>(&self, object: &'a Object) -> Option<&'a EncodingSlot> {
        match &self.metadata {
            None => Some(&object.protobuf),
            Some(view) => (view.api_version == "meta.k8s.io/v1").then_some(&object.metadata_protobuf),
        }
    }

    fn transcode(&self, object: &Object, is_as_stored: bool) -> Encoded {
        let resource = &self.resource;
        let encoded = match &self.metadata {
            None => transcode(&object.json(), &resource.api_version(), &resource.kind, &resource.schema),
            Some(MetadataView { api_version, schema, stored }) => {
                let json = if is_as_stored {
                    [br#"{"metadata":"#, &object.metadata()[..], b"}"].concat()
                } else {
                    partial(versions::to_stored(resource, stored, object.value()), api_version)
                        .to_string()
                        .into()
                };
                transcode(&json, api_version, METADATA_KIND, schema)
            }
        };
        encoded.expect("stored objects are JSON")
    }
}

/// Encodes JSON by the kind that it names; `None` if that has no protobuf form.
pub(super) fn from_json(json: &[u8]) -> Option<Encoded> {
    let (api_version, kind) = api::decode::type_of(json);
    let schema = protobuf_schema(&api_version, &kind)?;
    Some(transcode(json, &api_version, &kind, &schema).expect("replies are JSON"))
}

/// Encodes a built-in object, list or document with its envelope; `None` if it has no protobuf form.
pub(super) fn from_value(value: &Value) -> Option<Vec<u8>> {
    let text = |name: &str| value[name].str();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    match (kind.strip_suffix("List"), value["items"].as_array()) {
        (Some(item), Some(items)) => {
            let schema = protobuf_schema(api_version, item)?;
            Some(api::protobuf::encode_list(api_version, kind, &value["metadata"], items, &schema))
        }
        _ => Some(api::protobuf::encode(value, &*protobuf_schema(api_version, kind)?)),
    }
}

/// The rest of a list.
struct Chunks {
    encoder: Encoder,
    framing: ListFraming,
    /// Empty after the first chunk.
    head: Vec<u8>,
    objects: vec::IntoIter<Arc<Object>>,
    unsent: usize,
}

impl Chunks {
    async fn next(&mut self) -> Vec<u8> {
        let mut chunk = std::mem::take(&mut self.head);
        // With spare capacity for the item that crosses the limit.
        chunk.reserve(self.unsent.min(CHUNK_BYTES + CHUNK_BYTES / 8));
        while chunk.len() < CHUNK_BYTES
            && let Some(object) = self.objects.next()
        {
            let encoded = self.encoder.encode(&object, Retention::WhileUsed).await;
            self.framing.write_item(&mut chunk, encoded.message());
        }
        if self.objects.len() == 0 {
            self.framing.write_tail(&mut chunk);
            assert_eq!(chunk.len(), self.unsent, "an object has the same encoding each time");
        }
        self.unsent -= chunk.len();
        chunk
    }
}

#[cfg(test)]
mod tests {
    use api::protobuf::{decode, encode_list, open};
    use serde_json::json;

    use super::*;

    fn encoder(plural: &str, metadata_version: Option<&str>) -> Encoder {
        let resource = api::resource::find("apps", "v1", plural).unwrap().clone();
        let metadata = metadata_version.map(|version| MetadataView {
            api_version: version.to_owned(),
            schema: protobuf_schema(version, METADATA_KIND).unwrap(),
            stored: resource.clone(),
        });
        Encoder { resource, metadata }
    }

    fn object(kind: &str, annotations: Value) -> Arc<Object> {
        let metadata = json!({"name": "a", "annotations": annotations});
        let spec = json!({"minReadySeconds": 1});
        let value = json!({"kind": kind, "apiVersion": "apps/v1", "metadata": metadata, "spec": spec});
        Arc::new(Object::from_value(&value, 7).unwrap())
    }

    #[tokio::test]
    async fn a_list_in_chunks_equals_one_encoded_whole() {
        let objects: Vec<_> =
            (0..80).map(|at| object("Deployment", json!({"a": "b".repeat(at * 100)}))).collect();
        let metadata = json!({"resourceVersion": "7", "continue": "next"});
        for version in [None, Some("meta.k8s.io/v1"), Some("meta.k8s.io/v1beta1")] {
            let (api_version, item) = version.map_or(("apps/v1", "Deployment"), |it| (it, METADATA_KIND));
            let (kind, schema) = (format!("{item}List"), protobuf_schema(api_version, item).unwrap());
            for count in [0, 1, 80, 80] {
                let items = objects[..count].iter().map(|object| object.value());
                let whole = encode_list(api_version, &kind, &metadata, items, &schema);
                let framing = ListFraming::new(api_version, &kind, &metadata);
                let response = encoder("deployments", version).list(framing, objects[..count].to_vec()).await;
                assert_eq!(response.headers()[header::CONTENT_LENGTH], whole.len().to_string());
                let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
                assert!(body == whole, "{count} items of {api_version}");
            }
        }
    }

    #[tokio::test]
    async fn requests_for_the_same_view_share_one_buffer() {
        let object = object("Deployment", json!({}));
        for (version, is_shared) in
            [(None, true), (Some("meta.k8s.io/v1"), true), (Some("meta.k8s.io/v1beta1"), false)]
        {
            let event = encoder("deployments", version).encode(&object, Retention::Brief).await;
            let read = encoder("deployments", version).encode(&object, Retention::WhileUsed).await;
            assert_eq!(std::ptr::eq(event.message(), read.message()), is_shared, "{version:?}");
            assert_eq!(open(&read.into_object()).unwrap().api_version, version.unwrap_or("apps/v1"));
        }
    }

    #[tokio::test]
    async fn the_metadata_of_a_daemon_set_lacks_its_template_generation() {
        let object = object("DaemonSet", json!({"deprecated.daemonset.template.generation": "1"}));
        let encoder = encoder("daemonsets", Some("meta.k8s.io/v1"));
        let encoded = encoder.encode(&object, Retention::Brief).await;
        let decoded = decode(encoded.message(), &encoder.resource.schema).unwrap();
        assert_eq!(decoded, json!({"metadata": {"name": "a", "resourceVersion": "7"}}));
    }
}
