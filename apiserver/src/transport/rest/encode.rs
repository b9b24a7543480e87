//! Encodes replies for HTTP: JSON straight from the cache, or YAML, protobuf, tables and metadata.

use std::sync::Arc;

use api::json::JsonExt;
use api::{Release, Resource, printing};
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{StatusCode, header};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::negotiation::{Format, Negotiated, View};
use super::protobuf::{self, Encoder, TRANSCODE_SPEEDUP};
use super::{lists, watch};
use crate::admission::default_storage_class;
use crate::audit::AuditContext;
use crate::error::Error;
use crate::handlers::Reply;
use crate::offload;
use crate::request::Query;
use crate::scheme::{Scheme, versions};
use crate::storage::{Object, Retention, is_custom, total_size};

/// The approximate size of a chunk of a list's body.
pub(super) const CHUNK_BYTES: usize = 128 << 10;

/// Turns a reply into a response.
pub(super) async fn encode(
    scheme: &Arc<Scheme>,
    resource: &Arc<Resource>,
    reply: Reply,
    negotiated: &Negotiated,
    query: &Query,
    audit: &AuditContext,
) -> Result<Response, Error> {
    let code = reply.code();
    let (json, source) = match reply {
        Reply::Watch(stream) => return watch::watch(scheme, *stream, negotiated, query),
        Reply::List(list) => return lists::encode(scheme, resource, list, negotiated, query, audit).await,
        Reply::Object { json, source, .. } => (json, source),
        Reply::Accepted(json) => (json, None),
    };
    if negotiated.view == View::Whole && negotiated.format == Format::Json && !negotiated.pretty {
        return Ok(json_response(code, json));
    }

    let encoded = match (Encoder::new(scheme, resource, negotiated), source) {
        (Some(encoder), Some(object)) if !negotiated.view.is_list() => {
            Some(encoder.encode(&object, Retention::WhileUsed).await)
        }
        (Some(_), None) if negotiated.view == View::Whole => {
            offload::charge(json.len() / TRANSCODE_SPEEDUP).await;
            protobuf::from_json(&json)
        }
        _ => None,
    };
    if let Some(encoded) = encoded {
        return Ok(respond(code, protobuf::MEDIA_TYPE, encoded.into_object().into()));
    }

    offload::charge(json.len()).await;
    let object: Value = serde_json::from_slice(&json).map_err(Error::internal)?;
    Ok(value_response(code, &view(scheme, resource, object, negotiated, query)?, negotiated))
}

/// The response to a request that ran out of time. Upstream labels its `Status` as text, on which client-go tells the
/// user that the request may still take effect.
pub(super) fn timeout(error: &Error) -> Response {
    respond(StatusCode::GATEWAY_TIMEOUT, "text/plain; charset=utf-8", error.status().to_string().into())
}

/// An error response in the negotiated format.
pub(super) fn rejection(error: &Error, negotiated: &Negotiated) -> Response {
    let code = StatusCode::from_u16(error.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = value_response(code, &error.status(), negotiated);
    if let Some(seconds) = error.retry_after() {
        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
    }
    response
}

/// Encodes a JSON value in the negotiated format.
pub(super) fn value_response(code: StatusCode, value: &Value, negotiated: &Negotiated) -> Response {
    if negotiated.format == Format::Yaml {
        return respond(code, "application/yaml", api::yaml::print(value).into());
    }
    if negotiated.format == Format::Protobuf
        && let Some(binary) = protobuf::from_value(value)
    {
        return respond(code, protobuf::MEDIA_TYPE, binary.into());
    }
    let text = if negotiated.pretty { serde_json::to_vec_pretty(value) } else { serde_json::to_vec(value) };
    json_response(code, text.expect("a tree has string keys only").into())
}

pub(super) fn json_response(code: StatusCode, json: Bytes) -> Response {
    respond(code, "application/json", json.into())
}

pub(super) fn respond(code: StatusCode, media: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(media));
    response
}

/// The Go type in upstream's messages, such as `core.Pod`.
pub(super) fn go_type(resource: &Resource, suffix: &str) -> String {
    if is_custom(resource) {
        return format!("unstructured.Unstructured{suffix}");
    }
    let package = resource.group.split('.').next().filter(|name| !name.is_empty()).unwrap_or("core");
    format!("{package}.{}{suffix}", resource.kind)
}

/// One object in the form that was asked for. A `Status` stays what it is.
pub(super) fn view(
    scheme: &Scheme,
    resource: &Arc<Resource>,
    object: Value,
    negotiated: &Negotiated,
    query: &Query,
) -> Result<Value, Error> {
    if object["kind"] == "Status" {
        return Ok(object);
    }
    Ok(match &negotiated.view {
        View::Whole => object,
        View::Metadata(kind) if negotiated.view.is_list() => {
            if is_custom(resource) {
                return Err(Error::Opaque("content is not a list".to_owned()));
            }
            let object = go_type(resource, "");
            let text = format!("you requested {kind}, but the requested object is not a list (*{object})");
            return Err(Error::NotAcceptable(text));
        }
        View::Metadata(_) => {
            let stored = stored_version(scheme, resource);
            partial(versions::to_stored(resource, &stored, object), &negotiated.version)
        }
        View::Table => {
            let version = object["metadata"]["resourceVersion"].clone();
            let rows = Rows::new(scheme, resource, negotiated, query)?;
            json!({
                "kind": "Table", "apiVersion": negotiated.version,
                "metadata": if version.is_null() { json!({}) } else { json!({"resourceVersion": version}) },
                "columnDefinitions": rows.columns(object["kind"] == "Scale"),
                "rows": [rows.row(object)],
            })
        }
    })
}

/// The version that tables and metadata are made from: the storage version, except for custom resources, which have
/// columns per version.
pub(super) fn stored_version(scheme: &Scheme, resource: &Arc<Resource>) -> Arc<Resource> {
    if is_custom(resource) { resource.clone() } else { scheme.stored(resource) }
}

/// An object's `PartialObjectMetadata`. Upstream takes it from the internal DaemonSet, which lacks one annotation.
pub(super) fn partial(mut object: Value, version: &str) -> Value {
    let mut metadata = object["metadata"].take();
    if let Some(annotations) = metadata
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
        .filter(|_| object["kind"] == "DaemonSet")
    {
        annotations.remove("deprecated.daemonset.template.generation");
        if annotations.is_empty() {
            metadata.as_object_mut().and_then(|metadata| metadata.remove("annotations"));
        }
    }
    json!({"kind": "PartialObjectMetadata", "apiVersion": version, "metadata": metadata})
}

/// Whether the stored metadata can be sent unchanged; see [`partial`].
pub(super) fn is_served_as_stored(object: &Object, stored: &Resource) -> bool {
    stored.kind != "DaemonSet" && object.has_version(&stored.group, &stored.version)
}

/// Makes the rows of a table, whose cells and metadata are those of the version that the store holds.
pub(super) struct Rows {
    resource: Arc<Resource>,
    pub(super) stored: Arc<Resource>,
    pub(super) version: String,
    include: Include,
    pub(super) now: i64,
    /// Whether these are StorageClasses, of which only a list's `default_class` is marked as the default.
    marks_one_default: bool,
    default_class: Option<String>,
}

/// The `includeObject` option of a table.
#[derive(Clone, Copy)]
pub(super) enum Include {
    Nothing,
    Metadata,
    Object,
}

impl Include {
    pub(super) fn parse(query: &Query) -> Result<Self, Error> {
        Ok(match query.text("includeObject") {
            "" | "Metadata" => Self::Metadata,
            "Object" => Self::Object,
            "None" => Self::Nothing,
            other => {
                return Err(Error::BadRequest(format!(
                    "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: must be 'Metadata', 'Object', 'None', or empty"
                )));
            }
        })
    }
}

impl Rows {
    pub(super) fn new(
        scheme: &Scheme,
        resource: &Arc<Resource>,
        negotiated: &Negotiated,
        query: &Query,
    ) -> Result<Self, Error> {
        let include = Include::parse(query)?;
        Ok(Self {
            resource: resource.clone(),
            stored: stored_version(scheme, resource),
            version: negotiated.version.clone(),
            include,
            now: Timestamp::now().as_second(),
            marks_one_default: resource.builtin_kind() == "StorageClass" && Release::V1_37.is_reached(),
            default_class: None,
        })
    }

    /// Notes what a row needs to know about the other objects of its list.
    pub(super) async fn of_list(mut self, objects: &[Arc<Object>]) -> Self {
        if self.marks_one_default {
            offload::charge(total_size(objects)).await;
            self.default_class = default_storage_class(objects);
        }
        self
    }

    /// The definitions of the columns, for objects of the kind or for its `Scale`.
    pub(super) fn columns(&self, of_scale: bool) -> Value {
        printing::definitions(&self.stored, of_scale)
    }

    /// Whether rows come with the metadata of their objects, and no more, and depend on no other object.
    pub(super) fn is_brief(&self) -> bool {
        matches!(self.include, Include::Metadata) && !self.marks_one_default
    }

    pub(super) fn row(&self, object: Value) -> Value {
        let whole = matches!(self.include, Include::Object).then(|| object.clone());
        let shown = versions::to_stored(&self.resource, &self.stored, object);
        let mut row = printing::row(&self.stored, &shown, Some(self.now));
        if self.marks_one_default {
            let name = shown["metadata"]["name"].str();
            let mark = if self.default_class.as_deref() == Some(name) { " (default)" } else { "" };
            row["cells"][0] = format!("{name}{mark}").into();
        }
        row["object"] = match (self.include, whole) {
            (Include::Metadata, _) => partial(shown, &self.version),
            (_, Some(whole)) => versions::to_served(&self.resource, whole),
            _ => Value::Null,
        };
        row
    }
}
