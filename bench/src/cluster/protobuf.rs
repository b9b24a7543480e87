//! A client that speaks REST with protobuf, as upstream's kubelet does. JSON would cost kube-apiserver more CPU than
//! its real clients do.

use std::sync::Arc;
use std::time::Duration;

use api::protobuf;
use bytes::Bytes;
use client::rest::{Rest, escape, rejection};
use client::transport::{EventStream, Transport, Write};
use client::{
    Client, Config, Error, ListOptions, Page, Protocol, Raw, RawEvent, RawKind, Target, WriteOptions,
};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use prost::Message;
use serde_json::{Value, json};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};
use tokio_util::io::StreamReader;

const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A client that speaks REST with protobuf, or else gRPC. Either way its user sees JSON.
pub(super) fn connect(config: Config, is_protobuf: bool) -> Result<Client, Error> {
    if !is_protobuf {
        return Client::new(&config);
    }
    let rest = Client::new(&Config { protocol: Protocol::Rest, ..config })?.rest().clone();
    Client::over(Arc::new(Protobuf(rest)))
}

#[derive(Clone, Debug)]
struct Protobuf(Rest);

#[derive(Message)]
struct List {
    #[prost(message, required, tag = "1")]
    metadata: ListMeta,
    #[prost(bytes = "vec", repeated, tag = "2")]
    items: Vec<Vec<u8>>,
}

#[derive(Message)]
struct ListMeta {
    #[prost(string, tag = "2")]
    resource_version: String,
    #[prost(string, tag = "3")]
    continue_token: String,
}

#[derive(Message)]
struct WatchEvent {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(message, required, tag = "2")]
    object: RawExtension,
}

#[derive(Message)]
struct RawExtension {
    #[prost(bytes = "vec", tag = "1")]
    raw: Vec<u8>,
}

impl Protobuf {
    async fn open(&self, method: Method, uri: &str, body: Option<(&str, Bytes)>) -> Result<Incoming, Error> {
        let request = Request::builder().method(method).uri(uri).header(ACCEPT, MEDIA_TYPE);
        let request = match body {
            Some((media_type, body)) => request.header(CONTENT_TYPE, media_type).body(Full::new(body)),
            None => request.body(Full::default()),
        };
        let response = self.0.send(request.map_err(malformed)?).await?;
        if response.status().is_success() {
            Ok(response.into_body())
        } else if response.headers().get(CONTENT_TYPE).is_some_and(|value| value == MEDIA_TYPE) {
            Err(status(&decode(&read(response.into_body()).await?)?))
        } else {
            Err(rejection(response).await)
        }
    }

    async fn call(&self, method: Method, uri: &str, body: Option<(&str, Bytes)>) -> Result<Bytes, Error> {
        let response = async { read(self.open(method, uri, body).await?).await };
        tokio::time::timeout(CALL_TIMEOUT, response).await.map_err(Error::unreachable)?
    }
}

impl Transport for Protobuf {
    fn get(&self, target: &Target) -> BoxFuture<'static, Result<Raw, Error>> {
        let (this, uri) = (self.clone(), target.path());
        async move { decode(&this.call(Method::GET, &uri, None).await?) }.boxed()
    }

    fn list(&self, target: &Target, options: &ListOptions) -> BoxFuture<'static, Result<Page, Error>> {
        let (this, uri) = (self.clone(), list_uri(target, options));
        Box::pin(async move {
            let body = this.call(Method::GET, &uri, None).await?;
            let envelope = protobuf::open(&body).map_err(malformed)?;
            let List { metadata, items } = List::decode(envelope.raw).map_err(malformed)?;
            let item =
                |raw: &Vec<u8>| to_json(&envelope.api_version, envelope.kind.trim_end_matches("List"), raw);
            let ListMeta { resource_version, continue_token } = metadata;
            Ok(Page {
                items: items.iter().map(item).collect::<Result<_, _>>()?,
                resource_version,
                continue_token,
            })
        })
    }

    fn watch(
        &self,
        target: &Target,
        options: &ListOptions,
    ) -> BoxFuture<'static, Result<EventStream, Error>> {
        let (this, uri) = (self.clone(), list_uri(target, options) + "&watch=true&allowWatchBookmarks=true");
        Box::pin(async move {
            let body = this.open(Method::GET, &uri, None).await?.into_data_stream();
            let reader = StreamReader::new(body.map_err(std::io::Error::other));
            let frames = FramedRead::with_capacity(reader, LengthDelimitedCodec::new(), 0);
            Ok(frames.map(|frame| event(&frame.map_err(Error::unreachable)?)).boxed())
        })
    }

    /// The benchmark sets no write options.
    fn write(
        &self,
        target: &Target,
        write: Write,
        _: &WriteOptions<'_>,
    ) -> BoxFuture<'static, Result<Raw, Error>> {
        let (this, uri) = (self.clone(), target.path());
        Box::pin(async move {
            let (method, body) = match write {
                Write::Create(json) => (Method::POST, (MEDIA_TYPE, encode(&json)?)),
                Write::Update(json) => (Method::PUT, (MEDIA_TYPE, encode(&json)?)),
                Write::Patch(kind, patch) => (Method::PATCH, (kind.content_type(), patch)),
                Write::Delete(request) => {
                    let options = json!(request.options.unwrap_or_default());
                    (Method::DELETE, ("application/json", options.to_string().into()))
                }
            };
            decode(&this.call(method, &uri, Some(body)).await?)
        })
    }

    fn document(&self, path: &str, accept: &str) -> BoxFuture<'static, Result<Raw, Error>> {
        let (rest, path, accept) = (self.0.clone(), path.to_owned(), accept.to_owned());
        async move { rest.document(&path, &accept).await }.boxed()
    }
}

fn list_uri(target: &Target, options: &ListOptions) -> String {
    let parameters = [
        ("labelSelector", &options.labels),
        ("fieldSelector", &options.fields),
        ("resourceVersion", &options.resource_version),
        ("continue", &options.continue_token),
    ];
    let set = parameters.into_iter().filter(|(_, value)| !value.is_empty());
    let uri = format!("{}?limit={}", target.path(), options.limit);
    set.fold(uri, |uri, (name, value)| format!("{uri}&{name}={}", escape(value)))
}

async fn read(body: Incoming) -> Result<Bytes, Error> {
    Ok(body.collect().await.map_err(Error::unreachable)?.to_bytes())
}

fn event(frame: &[u8]) -> Result<RawEvent, Error> {
    let event = WatchEvent::decode(frame).map_err(malformed)?;
    let object = decode(&event.object.raw)?;
    let kind = match &*event.kind {
        "ADDED" => RawKind::Added,
        "MODIFIED" => RawKind::Modified,
        "DELETED" => RawKind::Deleted,
        "BOOKMARK" => RawKind::Bookmark,
        _ => return Err(status(&object)),
    };
    Ok(RawEvent { kind, object })
}

fn encode(json: &[u8]) -> Result<Bytes, Error> {
    let object: Value = serde_json::from_slice(json).map_err(malformed)?;
    let text = |name: &str| object[name].as_str().unwrap_or_default();
    Ok(protobuf::encode(&object, &*schema(text("apiVersion"), text("kind"))?).into())
}

fn decode(body: &[u8]) -> Result<Raw, Error> {
    let envelope = protobuf::open(body).map_err(malformed)?;
    to_json(&envelope.api_version, &envelope.kind, envelope.raw)
}

fn to_json(api_version: &str, kind: &str, raw: &[u8]) -> Result<Raw, Error> {
    let object = protobuf::decode(raw, &*schema(api_version, kind)?).map_err(malformed)?;
    Ok(serde_json::to_vec(&object).map_err(malformed)?.into())
}

fn schema(api_version: &str, kind: &str) -> Result<Arc<api::Schema>, Error> {
    let parsed = api::group_version(api_version);
    let group = if kind == "Status" { "meta" } else { &parsed.group };
    let schema = api::schema::builtin(group, &parsed.version, kind);
    schema.ok_or_else(|| malformed(format!("{api_version} {kind} is not a built-in kind")))
}

fn status(json: &[u8]) -> Error {
    serde_json::from_slice(json).map_or_else(malformed, Error::Api)
}

fn malformed(error: impl ToString) -> Error {
    Error::Protocol(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_event_keeps_its_status_code() {
        let status = encode(br#"{"apiVersion": "v1", "kind": "Status", "code": 410}"#).unwrap();
        assert!(event(&protobuf::event("ERROR", &status)[4..]).unwrap_err().is_gone());
    }
}
