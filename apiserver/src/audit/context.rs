//! Builds the audit events of one request (upstream's `AuditContext`).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::json::JsonExt;
use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, StatusCode, header};
use http_body_util::BodyExt;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Audit;
use super::policy::{AuditConfig, Level, Stage};
use crate::egress::tunnel::Proxied;
use crate::error::Error;
use crate::offload;
use crate::request::{Access, User};
use crate::scheme::protobuf_schema;
use crate::storage::{Object, total_size};

/// Annotations with a webhook's patch. They hold parts of the object, so the level `Metadata` omits them.
pub(crate) const PATCH_ANNOTATION_PREFIX: &str = "patch.webhook.admission.k8s.io/";

/// Larger responses are not recorded; any one object is smaller.
const MAX_OBJECT_BYTES: u64 = 4 << 20;
const MAX_USER_AGENT_BYTES: usize = 1_024;
/// A request that takes longer gets its latency as an annotation.
const SLOW_REQUEST: Duration = Duration::from_millis(500);

/// The request's attributes in its first audit event.
pub(crate) struct RequestAttributes<'a> {
    /// The audit ID.
    pub(crate) id: &'a str,
    /// Path and query.
    pub(crate) uri: String,
    pub(crate) access: &'a Access,
    pub(crate) headers: &'a HeaderMap,
    /// The connection's peer address.
    pub(crate) address: Option<IpAddr>,
    pub(crate) received: Instant,
}

/// The audit state of a request; empty if its level is `None`.
#[derive(Default)]
pub(crate) struct AuditContext(Mutex<Option<Record>>);

struct Record {
    audit: Arc<Audit>,
    config: AuditConfig,
    event: Value,
    received: Instant,
    /// A request that fails authentication has only the stage `ResponseStarted`.
    is_authenticated: bool,
}

impl AuditContext {
    /// Evaluates the policy and emits `RequestReceived`. `user` is the one before impersonation, and `None` if
    /// authentication has failed.
    pub(crate) async fn begin(
        &self,
        audit: &Arc<Audit>,
        user: Option<&User>,
        request: &RequestAttributes<'_>,
    ) {
        let is_authenticated = user.is_some();
        let nobody = User::default();
        let user = user.unwrap_or(&nobody);
        let config = audit.policy.evaluate(user, request.access);
        if config.level == Level::None {
            return;
        }

        let event = base_event(&config, user, request);
        let record =
            Record { audit: audit.clone(), config, event, received: request.received, is_authenticated };
        let event = record.event_at(Stage::RequestReceived);
        *self.0.lock() = Some(record);
        if let Some(event) = event {
            audit.record(event).await;
        }
    }

    fn with(&self, change: impl FnOnce(&mut Record)) {
        if let Some(record) = &mut *self.0.lock() {
            change(record);
        }
    }

    /// Records the impersonated user, and the verb of the constrained mode that allowed it.
    pub(crate) fn impersonate(&self, user: &User, constraint: Option<String>) {
        self.with(|record| {
            record.event["impersonatedUser"] = user.info_with_username();
            if let Some(constraint) = constraint {
                record.event["authenticationMetadata"] = json!({"impersonationConstraint": constraint});
            }
        });
    }

    /// Adds an audit annotation. The first value of a key stays, so that no webhook overwrites the authorizer's.
    pub(crate) fn annotate(&self, key: &str, value: impl Into<String>) {
        self.with(|record| {
            let is_wanted =
                record.config.level >= Level::Request || !key.starts_with(PATCH_ANNOTATION_PREFIX);
            if is_wanted && record.event["annotations"].get(key).is_none() {
                record.event["annotations"][key] = Value::String(value.into());
            }
        });
    }

    /// Records a list, if the level asks for it. Its response is streamed, so `build` makes it from the `objects`.
    pub(crate) async fn record_list(&self, objects: &[Arc<Object>], build: impl FnOnce() -> Value) {
        let level = self.0.lock().as_ref().map(|record| record.config.level);
        if level == Some(Level::RequestResponse) && total_size(objects) as u64 <= MAX_OBJECT_BYTES {
            offload::charge(total_size(objects)).await;
            self.with(|record| record.put("responseObject", build()));
        }
    }

    /// Records the request body, as far as the level asks for it.
    pub(crate) fn record_body(&self, body: &[u8], media: &str) {
        self.with(|record| {
            let is_object = matches!(record.event["verb"].str(), "create" | "update");
            let wants_object = record.config.level >= Level::Request;
            if body.is_empty() || !is_object && !wants_object {
                return;
            }

            let object = if wants_object { parse(body, media) } else { parse_reference(body, media) };
            if is_object {
                record.complete_reference(&object["metadata"]);
            }
            if wants_object {
                record.put("requestObject", object);
            }
        });
    }

    /// Records the response. For a watch or stream, `ResponseComplete` is emitted when its body is dropped.
    pub(crate) async fn finish(&self, response: Response, is_stream: bool) -> Response {
        let Some(mut record) = self.0.lock().take() else { return response };
        let code = response.status();
        record.event["responseStatus"] = json!({"metadata": {}, "code": code.as_u16()});
        let is_failure = code.as_u16() >= 400;
        // A backend decides how long its error page takes, and what it claims.
        let is_rejection = is_failure && response.extensions().get::<Proxied>().is_none();
        if is_stream && !is_rejection || code == StatusCode::SWITCHING_PROTOCOLS {
            record.emit(Stage::ResponseStarted).await;
            let end = CompleteOnDrop(record);
            return response.map(|body| {
                Body::new(body.map_frame(move |frame| {
                    let _ = &end;
                    frame
                }))
            });
        }
        let (parts, mut body) = response.into_parts();
        let is_small = body.size_hint().exact().is_some_and(|size| size <= MAX_OBJECT_BYTES);
        let lacks_object =
            record.config.level == Level::RequestResponse && record.event.get("responseObject").is_none();
        if is_small && (is_failure || lacks_object) {
            let text = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            let media = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
            record.record_response(&parse(&text, media.unwrap_or_default()));
            body = Body::from(text);
        }
        if is_stream && record.is_authenticated {
            record.emit(Stage::ResponseStarted).await;
        }
        record.emit_last().await;
        Response::from_parts(parts, body)
    }

    /// Records the result of a gRPC call, and emits its last event.
    pub(crate) async fn finish_call(&self, code: u16, result: Result<&[u8], &Error>) {
        let Some(mut record) = self.0.lock().take() else { return };
        record.event["responseStatus"] = json!({"metadata": {}, "code": code});
        match result {
            Ok(json) => record.record_response(&parse(json, "application/json")),
            Err(error) => record.record_response(&error.status()),
        }
        record.emit_last().await;
    }
}

impl Record {
    async fn emit(&self, stage: Stage) {
        if let Some(event) = self.event_at(stage) {
            self.audit.record(event).await;
        }
    }

    /// Emits the last event of a request that is not a stream.
    async fn emit_last(mut self) {
        if !self.is_authenticated {
            return self.emit(Stage::ResponseStarted).await;
        }

        let latency = self.received.elapsed();
        if latency > SLOW_REQUEST {
            self.event["annotations"]["apiserver.latency.k8s.io/total"] =
                api::duration::format(latency).into();
        }
        self.emit(Stage::ResponseComplete).await;
    }

    /// Adds to `objectRef` what only the request's object tells.
    fn complete_reference(&mut self, metadata: &Value) {
        for field in ["name", "uid", "resourceVersion"] {
            let value = metadata[field].str();
            if !value.is_empty() && self.event["objectRef"].get(field).is_none() {
                self.event["objectRef"][field] = value.into();
            }
        }
    }

    /// The event of a stage, unless the request lacks that stage or the policy omits it.
    fn event_at(&self, stage: Stage) -> Option<Bytes> {
        let has_stage = self.is_authenticated || stage == Stage::ResponseStarted;
        if !has_stage || self.config.omit_stages.contains(&stage) {
            return None;
        }
        let mut event = self.event.clone();
        event["stage"] = format!("{stage:?}").into();
        event["stageTimestamp"] = now().into();
        Some(event.to_string().into())
    }

    fn record_response(&mut self, object: &Value) {
        if object["kind"] == "Status" {
            for field in ["status", "message", "reason", "details", "code"] {
                if let Some(value) = object.get(field) {
                    self.event["responseStatus"][field] = value.clone();
                }
            }
        }
        if self.config.level == Level::RequestResponse {
            self.put("responseObject", object.clone());
        }
    }

    fn put(&mut self, field: &str, mut object: Value) {
        if object.is_null() {
            return;
        }
        if self.config.omit_managed_fields {
            drop_managed_fields(&mut object);
        }
        self.event[field] = object;
    }
}

/// Records the end of a stream when it is dropped with the stream.
struct CompleteOnDrop(Record);

impl Drop for CompleteOnDrop {
    fn drop(&mut self) {
        if let Some(event) = self.0.event_at(Stage::ResponseComplete) {
            self.0.audit.try_record(event);
        }
    }
}

/// Removes managedFields from an object, a list's items or a table's rows. Patches are left as they are.
fn drop_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(drop_managed_fields);
    let rows = object.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten();
    rows.filter_map(|row| row.get_mut("object")).for_each(drop_managed_fields);
}

fn base_event(config: &AuditConfig, user: &User, request: &RequestAttributes<'_>) -> Value {
    let text =
        |name: &str| request.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut agent = text("user-agent").to_owned();
    if agent.len() > MAX_USER_AGENT_BYTES {
        agent.truncate(MAX_USER_AGENT_BYTES);
        agent.push_str("...TRUNCATED");
    }
    let mut event = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": format!("{:?}", config.level), "auditID": request.id,
        "requestURI": request.uri, "verb": request.access.verb, "user": user.info_with_username(), "userAgent": agent,
        "sourceIPs": source_ips(text("x-forwarded-for"), text("x-real-ip"), request.address),
        "requestReceivedTimestamp": now(),
    });
    let access = request.access;
    if access.is_resource() {
        let fields = [
            ("resource", &access.resource),
            ("namespace", &access.namespace),
            ("name", &access.name),
            ("apiGroup", &access.group),
            ("apiVersion", &access.version),
            ("subresource", &access.subresource),
        ];
        let shown = fields.into_iter().filter(|(_, value)| !value.is_empty());
        event["objectRef"] = shown.map(|(name, value)| (name, value.as_str())).collect();
    }
    event
}

/// The client disconnected before the response; the request may still have taken effect.
impl Drop for AuditContext {
    fn drop(&mut self) {
        let Some(mut record) = self.0.get_mut().take() else { return };
        record.event["responseStatus"] =
            json!({"metadata": {}, "status": "Success", "message": "Connection closed early", "code": 200});
        drop(CompleteOnDrop(record));
    }
}

/// The event's `sourceIPs`, the peer address last.
fn source_ips(forwarded: &str, real: &str, address: Option<IpAddr>) -> Vec<String> {
    let named = forwarded.split(',').chain([real]).filter_map(|text| text.trim().parse::<IpAddr>().ok());
    let mut all: Vec<_> = named.chain(address.map(|address| address.to_canonical())).collect();
    all.dedup();
    all.iter().map(ToString::to_string).collect()
}

fn parse(body: &[u8], media: &str) -> Value {
    if media.contains("protobuf") {
        return from_protobuf(body).unwrap_or_default();
    }
    serde_json::from_slice(body)
        .ok()
        .or_else(|| api::yaml::from_str(std::str::from_utf8(body).ok()?).ok())
        .unwrap_or_default()
}

/// Parses only the metadata of `objectRef`. The tree of a whole JSON body can take many times its size.
fn parse_reference(body: &[u8], media: &str) -> Value {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Named {
        metadata: Metadata,
    }
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Metadata {
        name: String,
        uid: String,
        resource_version: String,
    }
    match serde_json::from_slice::<Named>(body) {
        Ok(Named { metadata }) => json!({"metadata":
            {"name": metadata.name, "uid": metadata.uid, "resourceVersion": metadata.resource_version}}),
        Err(_) => parse(body, media),
    }
}

fn from_protobuf(body: &[u8]) -> Option<Value> {
    let envelope = api::protobuf::open(body).ok()?;
    let schema = protobuf_schema(&envelope.api_version, &envelope.kind)?;
    let mut object = api::protobuf::decode(envelope.raw, &schema).ok().filter(Value::is_object)?;
    object["apiVersion"] = envelope.api_version.into();
    object["kind"] = envelope.kind.into();
    Some(object)
}

fn now() -> String {
    Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managed_fields_are_left_out_wherever_they_are() {
        let object = || json!({"metadata": {"name": "a", "managedFields": []}});
        for (mut given, expected) in [
            (object(), json!({"metadata": {"name": "a"}})),
            (json!({"items": [object()]}), json!({"items": [{"metadata": {"name": "a"}}]})),
            (
                json!({"rows": [{"object": object()}]}),
                json!({"rows": [{"object": {"metadata": {"name": "a"}}}]}),
            ),
            (json!([{"op": "remove", "path": "/a"}]), json!([{"op": "remove", "path": "/a"}])),
        ] {
            drop_managed_fields(&mut given);
            assert_eq!(given, expected);
        }
    }

    #[test]
    fn the_address_of_the_connection_comes_last() {
        let own = "::ffff:10.0.0.9".parse().ok();
        assert_eq!(source_ips("1.2.3.4, 5.6.7.8", "5.6.7.8", own), ["1.2.3.4", "5.6.7.8", "10.0.0.9"]);
        assert_eq!(source_ips("10.0.0.9, 1.2.3.4", "", own), ["10.0.0.9", "1.2.3.4", "10.0.0.9"]);
        assert_eq!(source_ips("", "", own), ["10.0.0.9"]);
    }

    #[test]
    fn the_name_of_an_extreme_body_is_read_without_the_rest() {
        let body = json!({"items": vec![json!({"a": 1}); 1_000], "metadata": {"name": "n"}}).to_string();
        let cost =
            extremes::measure(|| assert_eq!(parse_reference(body.as_bytes(), "")["metadata"]["name"], "n"));
        assert!(cost.allocations < 50, "{}", cost.allocations);
        assert_eq!(parse_reference(b"metadata: {name: a}", "application/yaml")["metadata"]["name"], "a");
    }
}
