//! Streams watch events over HTTP.

use std::convert::Infallible;
use std::sync::Arc;
use std::vec;

use api::Resource;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use serde_json::Value;

use super::encode::{Rows, partial, respond, view};
use super::negotiation::{Format, Negotiated, View};
use super::protobuf::{self, Encoder};
use crate::error::Error;
use crate::handlers::{Stream, StreamEvent};
use crate::offload;
use crate::request::Query;
use crate::scheme::Scheme;
use crate::storage::{Object, Retention, WatchEvent};

/// Events are written out together up to this many bytes: a watcher that does not read holds no more.
pub(super) const CHUNK: usize = 32 << 10;

/// Responds with a stream of events.
pub(super) fn watch(
    scheme: &Arc<Scheme>,
    stream: Stream,
    negotiated: &Negotiated,
    query: &Query,
) -> Result<Response, Error> {
    if negotiated.view == View::Table {
        Rows::new(scheme, &stream.resource, negotiated, query)?;
    }
    let writer = Writer {
        scheme: scheme.clone(),
        negotiated: negotiated.clone(),
        query: query.clone(),
        protobuf: Encoder::new(scheme, &stream.resource, negotiated),
        is_first: true,
    };
    // Boxed, because it is moved with every event.
    let sender = Box::new(Sender { stream, writer, waiting: Vec::new().into_iter() });
    let events = stream::unfold(sender, |mut sender| async move {
        let text = sender.next().await?;
        Some((Ok::<_, Infallible>(text), sender))
    });
    let media = match negotiated.format {
        Format::Protobuf => protobuf::WATCH_MEDIA_TYPE,
        _ => "application/json",
    };
    Ok(respond(StatusCode::OK, media, Body::from_stream(events)))
}

struct Sender {
    stream: Stream,
    writer: Writer,
    waiting: vec::IntoIter<StreamEvent>,
}

impl Sender {
    /// The next chunk: the pending events, up to [`CHUNK`].
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            let Some(event) = self.waiting.next() else {
                // An idle watch keeps no allocation of its last batch.
                self.waiting = vec::IntoIter::default();
                self.waiting = self.stream.next().await?.into_iter();
                continue;
            };
            let mut text = self.writer.write(&self.stream.resource, &event).await;
            if self.waiting.len() > 0 {
                let mut several = Vec::with_capacity(text.len() + CHUNK.min(text.len() * self.waiting.len()));
                several.extend_from_slice(&text);
                while several.len() < CHUNK
                    && let Some(event) = self.waiting.next()
                {
                    several.extend_from_slice(&self.writer.write(&self.stream.resource, &event).await);
                }
                text = several.into();
            }
            return Some(text);
        }
    }
}

struct Writer {
    scheme: Arc<Scheme>,
    negotiated: Negotiated,
    query: Query,
    protobuf: Option<Encoder>,
    /// Only the first table names its columns.
    is_first: bool,
}

impl Writer {
    async fn write(&mut self, resource: &Arc<Resource>, event: &StreamEvent) -> Bytes {
        let (kind, object): (&str, &Arc<Object>) = match event {
            StreamEvent::Object(WatchEvent::Added(object)) => ("ADDED", object),
            StreamEvent::Object(WatchEvent::Modified(object)) => ("MODIFIED", object),
            StreamEvent::Object(WatchEvent::Deleted(object)) => ("DELETED", object),
            StreamEvent::Bookmark(json) => return self.bookmark(resource, json),
            StreamEvent::Error(json) => return self.frame("ERROR", json),
        };
        if let Some(encoder) = &self.protobuf {
            // Initial events take the place of a list, which the next informer repeats.
            let retention = if kind == "ADDED" { Retention::WhileUsed } else { Retention::Brief };
            return encoder.encode(object, retention).await.into_event(kind);
        }
        match &self.negotiated.view {
            View::Whole if kind == "MODIFIED" => object.line(),
            View::Whole => self.frame(kind, &object.json()),
            _ => {
                offload::charge(object.size()).await;
                let shown = view(&self.scheme, resource, object.value(), &self.negotiated, &self.query);
                let mut shown = shown.expect("the view was checked when the watch began");
                if self.negotiated.view == View::Table && !std::mem::replace(&mut self.is_first, false) {
                    shown["columnDefinitions"] = Value::Null;
                }
                self.frame(kind, shown.to_string().as_bytes())
            }
        }
    }

    fn bookmark(&self, resource: &Arc<Resource>, json: &Bytes) -> Bytes {
        let object = || serde_json::from_slice::<Value>(json).unwrap_or_default();
        match &self.negotiated.view {
            View::Whole => self.frame("BOOKMARK", json),
            View::Metadata(_) => {
                self.frame("BOOKMARK", partial(object(), &self.negotiated.version).to_string().as_bytes())
            }
            View::Table => {
                let shown = view(&self.scheme, resource, object(), &self.negotiated, &self.query);
                let mut shown = shown.unwrap_or_default();
                shown["columnDefinitions"] = Value::Null;
                self.frame("BOOKMARK", shown.to_string().as_bytes())
            }
        }
    }

    /// Frames one event: a line of JSON, or a length-prefixed protobuf message.
    fn frame(&self, kind: &str, json: &[u8]) -> Bytes {
        if self.negotiated.format == Format::Protobuf {
            return protobuf::from_json(json).expect("a watched kind has a protobuf form").into_event(kind);
        }
        line(kind, json)
    }
}

/// A watch event as a line of JSON.
pub(super) fn line(kind: &str, json: &[u8]) -> Bytes {
    [br#"{"type":""#, kind.as_bytes(), br#"","object":"#, json, b"}\n"].concat().into()
}
