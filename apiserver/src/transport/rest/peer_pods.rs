//! Lists and watches of reduced Pods over REST, as JSON only.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use process::Drain;
use serde_json::{Value, json};

use super::{Rest, encode};
use crate::error::Error;
use crate::handlers::{self, List, Reply, StreamEvent};
use crate::request::{Query, Request, RequestInfo, User, Verb, Warnings};
use crate::storage::WatchEvent;
use crate::transport::peer_pods;

/// Responds to an authorized request.
pub(super) async fn respond(
    rest: &Rest,
    route: &RequestInfo,
    user: User,
    query: &Query,
    warnings: &Warnings,
    connection: Option<Drain>,
) -> Result<Response, Error> {
    let (access, pods) = (&route.access, peer_pods::locate(&rest.scheme, &route.access)?);
    let verb = Verb::parse(&access.verb).filter(|_| !route.on_object).ok_or(Error::MethodNotAllowed)?;
    let mut request = Request::loopback(verb, &pods, &access.namespace, "", &Value::Null);
    (request.user, request.query) = (Arc::new(user), query.clone());
    let chunks = match handlers::run_limited(&rest.handlers, &request, warnings)
        .await?
        .until_drain(connection.as_ref())
    {
        Reply::List(list) => stream::iter(chunks(list)).boxed(),
        Reply::Watch(watch) => {
            let events = stream::unfold(watch, |mut watch| async move { Some((watch.next().await?, watch)) });
            events.flat_map(stream::iter).map(line).boxed()
        }
        Reply::Object { .. } | Reply::Accepted(_) => return Err(Error::MethodNotAllowed),
    };
    Ok(encode::respond(
        StatusCode::OK,
        "application/json",
        Body::from_stream(chunks.map(Ok::<_, Infallible>)),
    ))
}

fn chunks(list: List) -> impl Iterator<Item = Bytes> + Send {
    let metadata = json!({"resourceVersion": list.revision.to_string(), "continue": list.continue_token});
    let head = format!(r#"{{"kind":"PodList","apiVersion":"v1","metadata":{metadata},"items":["#);
    let items = list.objects.into_iter().enumerate().map(|(at, pod)| {
        let separator: &[u8] = if at == 0 { b"" } else { b"," };
        Bytes::from([separator, &peer_pods::json(&pod)].concat())
    });
    std::iter::once(Bytes::from(head)).chain(items).chain([Bytes::from_static(b"]}")])
}

fn line(event: StreamEvent) -> Bytes {
    let (kind, object) = match event {
        StreamEvent::Object(WatchEvent::Added(pod)) => ("ADDED", peer_pods::json(&pod)),
        StreamEvent::Object(WatchEvent::Modified(pod)) => ("MODIFIED", peer_pods::json(&pod)),
        StreamEvent::Object(WatchEvent::Deleted(pod)) => ("DELETED", peer_pods::json(&pod)),
        StreamEvent::Bookmark(json) => ("BOOKMARK", json),
        StreamEvent::Error(json) => ("ERROR", json),
    };
    super::watch::line(kind, &object)
}
