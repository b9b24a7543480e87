//! Streams a list over HTTP object by object, so that a large one is never in memory as a whole.

use std::convert::Infallible;
use std::sync::Arc;

use api::json::JsonExt;
use api::protobuf::ListFraming;
use api::{Resource, printing};
use axum::body::Body;
use axum::response::Response;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::StatusCode;
use serde_json::{Value, json};

use super::encode::{
    CHUNK_BYTES, Rows, go_type, is_served_as_stored, partial, respond, stored_version, value_response,
};
use super::negotiation::{Format, Negotiated, View};
use super::protobuf::Encoder;
use crate::audit::AuditContext;
use crate::error::Error;
use crate::handlers::List;
use crate::offload;
use crate::request::Query;
use crate::scheme::{Scheme, versions};
use crate::storage::{Object, is_custom, total_size};

/// Finding the metadata in an object's text is at least this many times cheaper than decoding the object.
const SCAN_SPEEDUP: usize = 16;

/// The representation of each item.
enum ItemView {
    Whole,
    Metadata { version: String, resource: Arc<Resource>, stored: Arc<Resource> },
    Row(Box<Rows>),
}

/// A list without its items.
struct Head {
    kind: String,
    api_version: String,
    metadata: Value,
    columns: Option<Value>,
}

/// Responds with a list in the form that the client wants.
pub(super) async fn encode(
    scheme: &Scheme,
    resource: &Arc<Resource>,
    list: List,
    negotiated: &Negotiated,
    query: &Query,
    audit: &AuditContext,
) -> Result<Response, Error> {
    let custom = is_custom(resource);
    let mut head = Head {
        kind: scheme.list_kind(resource),
        api_version: negotiated.version.clone(),
        metadata: metadata(&list, custom && negotiated.view == View::Whole),
        columns: None,
    };
    let shown = match &negotiated.view {
        View::Whole => {
            head.api_version = resource.api_version();
            ItemView::Whole
        }
        View::Metadata(kind) if kind == "PartialObjectMetadata" => {
            let list = go_type(resource, "List");
            let text = format!("you requested {kind}, but the requested object is a list (*{list})");
            return Err(Error::NotAcceptable(text));
        }
        View::Metadata(_) => {
            head.kind = "PartialObjectMetadataList".to_owned();
            let stored = stored_version(scheme, resource);
            ItemView::Metadata { version: negotiated.version.clone(), resource: resource.clone(), stored }
        }
        View::Table => {
            head.kind = "Table".to_owned();
            let rows = Rows::new(scheme, resource, negotiated, query)?;
            let rows = rows.of_list(&list.objects).await;
            head.columns = Some(rows.columns(false));
            // Upstream returns null rows here.
            if list.objects.is_empty() && resource.columns.is_empty() {
                return Ok(value_response(StatusCode::OK, &head.whole(Value::Null), negotiated));
            }
            ItemView::Row(Box::new(rows))
        }
    };
    let whole = || head.whole(list.objects.iter().map(|object| shown.value(object, custom)).collect());
    audit.record_list(&list.objects, whole).await;

    if let Some(encoder) = Encoder::new(scheme, resource, negotiated) {
        let framing = ListFraming::new(&head.api_version, &head.kind, &head.metadata);
        return Ok(encoder.list(framing, list.objects).await);
    }
    let layout = match negotiated.format {
        Format::Json if !negotiated.pretty => Layout::compact(&head),
        _ if list.objects.is_empty() => {
            return Ok(value_response(StatusCode::OK, &head.whole(json!([])), negotiated));
        }
        Format::Yaml => Layout::indented(&head, api::yaml::print),
        _ if negotiated.pretty => Layout::indented(&head, |value| format!("{value:#}")),
        _ => Layout::compact(&head),
    };
    let media = if negotiated.format == Format::Yaml { "application/yaml" } else { "application/json" };
    Ok(respond(StatusCode::OK, media, Chunks::new(layout, shown, custom, list.objects).into_body().await))
}

/// The list's metadata. Lists of custom resources have `continue` even if it is empty.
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

impl ItemView {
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

    /// The cost of [`ItemView::write`].
    fn cost(&self, object: &Object) -> usize {
        match self {
            Self::Whole => 0,
            Self::Metadata { stored, .. } if is_served_as_stored(object, stored) => {
                object.size() / SCAN_SPEEDUP
            }
            Self::Row(rows) if rows.is_brief() && object.has_row() => object.size() / SCAN_SPEEDUP,
            _ => object.size(),
        }
    }

    fn write(&self, object: &Object, custom: bool, text: &mut BytesMut) {
        match self {
            Self::Whole if custom => text.extend_from_slice(&object.json()),
            Self::Whole => {
                text.extend_from_slice(b"{");
                text.extend_from_slice(&object.untyped());
            }
            Self::Metadata { version, stored, .. } if is_served_as_stored(object, stored) => {
                write_metadata(text, version, &object.metadata());
            }
            Self::Row(rows) if rows.is_brief() && is_served_as_stored(object, &rows.stored) => {
                let cells = |now| {
                    let mut row = printing::row(&rows.stored, &object.value(), now);
                    let fields =
                        json!({"cells": row["cells"].take(), "conditions": row["conditions"].take()});
                    let mut text = BytesMut::new();
                    write_fields(&mut text, fields);
                    text
                };
                // Rows are not memoized for custom resources, whose columns change, or if a value looks like an age
                // placeholder.
                let memoizable = || {
                    let is_plain =
                        std::str::from_utf8(&object.json()).is_ok_and(|json| !printing::has_marks(json));
                    (is_plain && !custom).then(|| cells(None).freeze())
                };
                match object.row(memoizable) {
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

fn write(text: &mut BytesMut, value: &Value) {
    serde_json::to_writer(text.writer(), value).expect("memory takes every value");
}

/// Opens a JSON object with the non-null fields; one more field must follow.
fn write_fields(text: &mut BytesMut, fields: Value) {
    text.extend_from_slice(b"{");
    for (name, value) in fields.members().filter(|(_, value)| !value.is_null()) {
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

/// The text around and between the objects of a list.
struct Layout {
    begin: String,
    separator: String,
    end: String,
    /// `None` for compact JSON.
    indented: Option<Indented>,
}

/// Prints an object as it stands in a list: as the only item of one, less the text around it.
struct Indented {
    print: fn(&Value) -> String,
    before: usize,
    after: usize,
}

impl Layout {
    fn compact(head: &Head) -> Self {
        Self { begin: head.text(), separator: ",".to_owned(), end: "]}".to_owned(), indented: None }
    }

    /// Derives the layout by printing lists of markers.
    fn indented(head: &Head, print: fn(&Value) -> String) -> Self {
        let marker = json!(format!("x{}", uuid::Uuid::new_v4().simple()));
        let printed = print(&marker);
        let split =
            |list: Value| print(&list).split(printed.trim_end()).map(str::to_owned).collect::<Vec<_>>();
        let [begin, separator, end] =
            split(head.whole(json!([marker, marker]))).try_into().expect("a marker is unique");
        let around = split(json!({"items": [marker]}));
        let indented = Some(Indented { print, before: around[0].len(), after: around[1].len() });
        Self { begin, separator, end, indented }
    }
}

/// The chunks of a list, produced only as fast as the client reads.
struct Chunks {
    layout: Layout,
    shown: ItemView,
    custom: bool,
    objects: std::vec::IntoIter<Arc<Object>>,
    text: BytesMut,
    is_done: bool,
}

impl Chunks {
    fn new(layout: Layout, shown: ItemView, custom: bool, objects: Vec<Arc<Object>>) -> Self {
        let mut text = BytesMut::from(layout.begin.as_bytes());
        text.reserve(total_size(objects.iter().take(CHUNK_BYTES >> 10)).min(CHUNK_BYTES));
        Self { layout, shown, custom, objects: objects.into_iter(), text, is_done: false }
    }

    async fn into_body(mut self) -> Body {
        let first = self.next().await;
        if self.is_done {
            return first.into();
        }
        let rest = stream::unfold(self, |mut chunks| async move {
            if chunks.is_done { None } else { Some((chunks.next().await, chunks)) }
        });
        Body::from_stream(stream::iter([first]).chain(rest).map(Ok::<_, Infallible>))
    }

    async fn next(&mut self) -> Bytes {
        while self.text.len() < CHUNK_BYTES {
            let Some(object) = self.objects.next() else {
                self.text.extend_from_slice(self.layout.end.as_bytes());
                self.is_done = true;
                break;
            };
            let cost = if self.layout.indented.is_some() { object.size() } else { self.shown.cost(&object) };
            if cost > 0 {
                offload::charge(cost).await;
            }
            self.write(&object);
            if self.objects.len() > 0 {
                self.text.extend_from_slice(self.layout.separator.as_bytes());
            }
        }
        self.text.split().freeze()
    }

    fn write(&mut self, object: &Object) {
        let Some(Indented { print, before, after }) = self.layout.indented else {
            return self.shown.write(object, self.custom, &mut self.text);
        };
        let mut list = json!({"items": [null]});
        list["items"][0] = self.shown.value(object, self.custom);
        let text = print(&list);
        self.text.extend_from_slice(&text.as_bytes()[before..text.len() - after]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_indented_list_in_pieces_reads_as_one_printed_whole() {
        let head = Head {
            kind: "WidgetList".to_owned(),
            api_version: "a/v1".to_owned(),
            metadata: json!({"resourceVersion": "1"}),
            columns: None,
        };
        let widget = |at: usize| {
            let data = json!(["a b ".repeat(500), "lines\n\n", {"empty": []}, "end\n"]);
            let widget = json!({"kind": "Widget", "apiVersion": "a/v1", "metadata": {"name": at.to_string()}, "z": data});
            Arc::new(Object::from_value(&widget, 1).unwrap())
        };
        let printers: [fn(&Value) -> String; 2] = [api::yaml::print, |value| format!("{value:#}")];
        for (print, count) in printers.into_iter().flat_map(|print| [(print, 1), (print, 100)]) {
            let objects: Vec<_> = (0..count).map(widget).collect();
            let whole = print(&head.whole(objects.iter().map(|object| object.value()).collect()));
            let body =
                Chunks::new(Layout::indented(&head, print), ItemView::Whole, true, objects).into_body().await;
            assert_eq!(axum::body::to_bytes(body, usize::MAX).await.unwrap(), whole);
        }
    }
}
