//! Lists as HTTP: made one object after the other, so that a large one is never in memory as a whole.

use std::convert::Infallible;
use std::sync::Arc;

use api::{Resource, printing};
use axum::body::Body;
use axum::response::Response;
use bytes::{BufMut, BytesMut};
use futures_util::stream;
use http::StatusCode;
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::encode::{Rows, go_type, json_response, partial, respond, stored_version, value_response};
use super::negotiation::{Format, View, Wanted};
use crate::error::Error;
use crate::handlers::List;
use crate::request::Query;
use crate::scheme::{Scheme, protobuf_schema, versions};
use crate::storage::{Object, is_custom};

/// They go out in pieces of about this size.
const PIECE: usize = 128 << 10;

/// What is shown of each object.
enum Shown {
    Whole,
    Metadata { version: String, resource: Arc<Resource>, stored: Arc<Resource> },
    Row(Box<Rows>),
}

/// All of a list but its objects.
struct Head {
    kind: String,
    api_version: String,
    metadata: Value,
    columns: Option<Value>,
}

/// Responds with a list in the form that the client wants.
pub(super) fn encode(
    scheme: &Scheme,
    resource: &Arc<Resource>,
    list: List,
    wanted: &Wanted,
    query: &Query,
) -> Result<Response, Error> {
    let custom = is_custom(resource);
    let mut head = Head {
        kind: scheme.list_kind(resource),
        api_version: wanted.version.clone(),
        metadata: metadata(&list, custom && wanted.view == View::Whole),
        columns: None,
    };
    let shown = match &wanted.view {
        View::Whole => {
            head.api_version = resource.api_version();
            Shown::Whole
        }
        View::Metadata(kind) if kind == "PartialObjectMetadata" => {
            let list = go_type(resource, "List");
            let text = format!("you requested {kind}, but the requested object is a list (*{list})");
            return Err(Error::NotAcceptable(text));
        }
        View::Metadata(_) => {
            head.kind = "PartialObjectMetadataList".to_owned();
            let stored = stored_version(scheme, resource);
            Shown::Metadata { version: wanted.version.clone(), resource: resource.clone(), stored }
        }
        View::Table => {
            head.kind = "Table".to_owned();
            let rows = Rows::new(scheme, resource, wanted, query)?;
            head.columns = Some(rows.columns(false));
            // As upstream, which has no list of them yet.
            if list.objects.is_empty() && resource.columns.is_empty() {
                return Ok(value_response(StatusCode::OK, &head.whole(Value::Null), wanted));
            }
            Shown::Row(Box::new(rows))
        }
    };
    let items = list.objects.iter().map(|object| shown.value(object, custom));
    match (wanted.format, head.item_kind()) {
        (Format::Json, _) if !wanted.pretty => Ok(stream(&head, shown, custom, list.objects)),
        // These are made as a whole, which may take a while.
        (Format::Protobuf, Some(item)) if let Some(schema) = protobuf_schema(&head.api_version, item) => {
            let binary = block_in_place(|| {
                api::protobuf::encode_list(&head.api_version, &head.kind, &head.metadata, items, &schema)
            });
            Ok(respond(StatusCode::OK, "application/vnd.kubernetes.protobuf", binary.into()))
        }
        _ => Ok(block_in_place(|| value_response(StatusCode::OK, &head.whole(items.collect()), wanted))),
    }
}

/// Lists of custom kinds name the next page even if there is none.
fn metadata(list: &List, names_next: bool) -> Value {
    let mut metadata = json!({});
    if list.revision > 0 {
        metadata["resourceVersion"] = list.revision.to_string().into();
    }
    if !list.continue_token.is_empty() || names_next {
        metadata["continue"] = list.continue_token.as_str().into();
    }
    if let Some(remaining) = list.remaining {
        metadata["remainingItemCount"] = remaining.into();
    }
    metadata
}

impl Head {
    /// The kind of the objects in it; rows have none.
    fn item_kind(&self) -> Option<&str> {
        self.kind.strip_suffix("List")
    }

    /// The name of the field with the objects.
    fn field(&self) -> &'static str {
        if self.columns.is_some() { "rows" } else { "items" }
    }

    fn whole(&self, items: Value) -> Value {
        let mut list = json!({"kind": self.kind, "apiVersion": self.api_version, "metadata": self.metadata});
        if let Some(columns) = &self.columns {
            list["columnDefinitions"] = columns.clone();
        }
        list[self.field()] = items;
        list
    }

    /// The text before the first object.
    fn text(&self) -> String {
        let Self { kind, api_version, metadata, columns } = self;
        let columns =
            columns.as_ref().map(|columns| format!("\"columnDefinitions\":{columns},")).unwrap_or_default();
        let field = self.field();
        format!(
            "{{\"kind\":\"{kind}\",\"apiVersion\":\"{api_version}\",\"metadata\":{metadata},{columns}\"{field}\":["
        )
    }
}

impl Shown {
    fn value(&self, object: &Object, custom: bool) -> Value {
        let mut value = object.value();
        match self {
            Self::Whole => {
                if let (false, Some(map)) = (custom, value.as_object_mut()) {
                    map.remove("kind");
                    map.remove("apiVersion");
                }
                value
            }
            Self::Metadata { version, resource, stored } => {
                partial(versions::to_stored(resource, stored, value), version)
            }
            Self::Row(rows) => rows.row(value),
        }
    }

    fn write(&self, object: &Object, custom: bool, text: &mut BytesMut) {
        match self {
            Self::Whole if custom => text.extend_from_slice(&object.json()),
            Self::Whole => {
                text.extend_from_slice(b"{");
                text.extend_from_slice(&object.untyped());
            }
            Self::Metadata { version, stored, .. } if is_as_shown(object, stored) => {
                write_metadata(text, version, &object.metadata());
            }
            Self::Row(rows) if rows.is_brief() && is_as_shown(object, &rows.stored) => {
                let cells = |now| {
                    let mut row = printing::row(&rows.stored, &object.value(), now);
                    let fields =
                        json!({"cells": row["cells"].take(), "conditions": row["conditions"].take()});
                    let mut text = BytesMut::new();
                    write_fields(&mut text, fields);
                    text
                };
                // Columns of custom kinds change, and what looks like an open age must not become one.
                let lasting = || {
                    let is_plain =
                        std::str::from_utf8(&object.json()).is_ok_and(|json| !printing::has_marks(json));
                    (is_plain && !custom).then(|| cells(None).freeze())
                };
                match object.row(lasting) {
                    Some(row) => printing::write_aged(text, row, rows.now),
                    None => text.extend_from_slice(&cells(Some(rows.now))),
                }
                text.extend_from_slice(b"\"object\":");
                write_metadata(text, &rows.version, &object.metadata());
                text.extend_from_slice(b"}");
            }
            _ => write(text, &self.value(object, custom)),
        }
    }
}

/// Whether clients see the very metadata that the object has: see [`partial`].
fn is_as_shown(object: &Object, stored: &Resource) -> bool {
    stored.kind != "DaemonSet" && object.has_version(&stored.group, &stored.version)
}

fn write(text: &mut BytesMut, value: &Value) {
    serde_json::to_writer(text.writer(), value).expect("memory takes every value");
}

/// Begins an object with the fields that are no null; one more must follow.
fn write_fields(text: &mut BytesMut, fields: Value) {
    text.extend_from_slice(b"{");
    for (name, value) in fields.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        text.extend_from_slice(format!("\"{name}\":").as_bytes());
        write(text, value);
        text.extend_from_slice(b",");
    }
}

/// `PartialObjectMetadata` with metadata that is text already.
fn write_metadata(text: &mut BytesMut, version: &str, metadata: &[u8]) {
    write_fields(text, json!({"kind": "PartialObjectMetadata", "apiVersion": version}));
    text.extend_from_slice(b"\"metadata\":");
    text.extend_from_slice(metadata);
    text.extend_from_slice(b"}");
}

/// The objects as JSON, only as fast as the client reads.
fn stream(head: &Head, shown: Shown, custom: bool, objects: Vec<Arc<Object>>) -> Response {
    let mut text = BytesMut::from(head.text().as_bytes());
    text.reserve(objects.iter().take(PIECE >> 10).map(|object| object.size()).sum::<usize>().min(PIECE));
    let mut objects = objects.into_iter().enumerate();
    let mut next = move || {
        while text.len() < PIECE {
            let Some((at, object)) = objects.next() else {
                text.extend_from_slice(b"]}");
                return (text.split().freeze(), true);
            };
            if at > 0 {
                text.extend_from_slice(b",");
            }
            shown.write(&object, custom, &mut text);
        }
        (text.split().freeze(), false)
    };
    let (first, done) = next();
    if done {
        return json_response(StatusCode::OK, first);
    }
    let pieces = stream::unfold((Some(first), next, false), |(first, mut next, done)| async move {
        if let Some(first) = first {
            return Some((Ok::<_, Infallible>(first), (None, next, false)));
        }
        if done {
            return None;
        }
        let (piece, done) = next();
        Some((Ok(piece), (None, next, done)))
    });
    respond(StatusCode::OK, "application/json", Body::from_stream(pieces))
}
