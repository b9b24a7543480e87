//! The Kubernetes API as gRPC: `proto/windlass.proto`. The same chain as for REST.

mod receive;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use api::Resource;
use axum::Router;
use axum::middleware::from_fn;
use bytes::Bytes;
use futures_util::{Stream, stream};
use http::HeaderMap;
use pb::api_server::{Api, ApiServer};
use pb::watch_event::Type;
use process::server::Peer;
use proto::windlass as pb;
use tonic::service::Routes;
use tonic::{Extensions, Request, Response, Status};

use crate::admission::Warnings;
use crate::audit::{Asked, Trail};
use crate::auth::{Access, User, impersonate};
use crate::error::Error;
use crate::handle::{self, Answer, List, StreamEvent};
use crate::metrics::{self, End};
use crate::query::Query;
use crate::request::{Request as Work, Verb};
use crate::rest::{authorize, is_misplaced};
use crate::state::State;
use crate::storage::Seen;
use crate::{aggregate, flow, start};

/// Text in one part of a list.
const PART_BYTES: usize = 1 << 20;

/// The paths of the calls.
pub(crate) fn routes(state: &Arc<State>) -> Router {
    let (calls, state) = (Routes::new(ApiServer::new(Grpc(state.clone()))), state.clone());
    calls
        .into_axum_router()
        .route_layer(from_fn(move |request, next| receive::receive(state.clone(), request, next)))
}

struct Grpc(Arc<State>);

type Parts<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Grpc {
    /// Runs a call through the chain.
    async fn run<T>(
        &self,
        call: Request<T>,
        verb: Verb,
        parts: impl FnOnce(T) -> (Option<pb::Target>, Vec<(&'static str, String)>, String, String, Bytes),
    ) -> Result<Response<Answer>, Status> {
        let started = Instant::now();
        let (metadata, extensions, message) = call.into_parts();
        let headers = metadata.into_headers();
        let (target, parameters, options, content_type, body) = parts(message);
        let target = target.unwrap_or_default();
        let query = Query::parse(&options).with(parameters);
        let selects = target.name.is_empty() && matches!(verb, Verb::List | Verb::Watch);
        let access = Access {
            verb: verb.name().into(),
            group: target.group,
            version: target.version,
            resource: target.resource,
            subresource: target.subresource,
            namespace: target.namespace,
            name: if selects { query.selected_name() } else { target.name },
            fields: query.text("fieldSelector").to_owned(),
            path: String::new(),
        };
        let (trail, notes, id) = (Trail::default(), Warnings::default(), uuid::Uuid::new_v4().to_string());
        let work = async {
            let state = &self.0;
            let user = caller(state, &extensions, &headers, &access, &trail, &id).await?;
            let _served = match state.flows.classify(&user, &access) {
                Some(flow) => {
                    let weight = flow::weight(state, &access, &query);
                    Some(state.flows.enter(&flow, &access, weight, &notes).await?)
                }
                None => None,
            };
            authorize(state, &user, &access, &trail).await?;
            let resource = locate(state, &access)?;
            let agent = headers
                .get(http::header::USER_AGENT)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default();
            let work = Work {
                verb,
                namespace: if resource.namespaced { access.namespace.clone() } else { String::new() },
                name: access.name.clone(),
                subresource: access.subresource.clone(),
                user: Arc::new(user),
                options: query.options(verb, agent, &content_type, &body)?,
                query,
                as_stored: false,
                content_type,
                body,
                blanks: Default::default(),
                warnings: Warnings::default(),
                resource,
            };
            trail.send(&work.body, &work.content_type);
            handle::run_limited(state, &work, &notes).await
        };
        let result: Result<Answer, Error> = work.await;
        notes.take_annotations().into_iter().for_each(|(key, value)| trail.annotate(&key, value));
        trail.finish_call(shown(&result)).await;
        let code = result.as_ref().map_or_else(Error::code, |_| 200);
        let end = End::new(code, started.elapsed(), &notes);
        metrics::request(&self.0.served, &access, verb == Verb::Watch, end);
        let mut response = Response::new(result?);
        notes.show(response.metadata_mut().as_mut());
        Ok(response)
    }
}

fn locate(state: &State, access: &Access) -> Result<Arc<Resource>, Error> {
    start::check_known(state, access)?;
    if aggregate::responsible(&state.served, access).is_some() {
        return Err(Error::BadRequest(format!("another server has {}: use the REST API", access.group)));
    }
    let found = state.served.find(&access.group, &access.version, &access.resource);
    found.filter(|resource| !is_misplaced(resource, access)).ok_or(Error::NoSuchPath)
}

/// What the audit log has of the answer; lists and watches go there without their objects.
fn shown(result: &Result<Answer, Error>) -> Result<&[u8], &Error> {
    match result {
        Ok(Answer::Object { json, .. }) => Ok(json),
        Ok(_) => Ok(b""),
        Err(error) => Err(error),
    }
}

/// Who calls, after impersonation.
async fn caller(
    state: &Arc<State>,
    extensions: &Extensions,
    headers: &HeaderMap,
    access: &Access,
    trail: &Trail,
    id: &str,
) -> Result<User, Error> {
    let peer =
        extensions.get::<Peer>().ok_or_else(|| Error::Internal("a call without a connection".to_owned()))?;
    let user =
        state.authenticator.user(&state.store, &state.caches, peer, "", headers, &Warnings::default()).await;
    if let Some(audit) = &state.audit {
        let asked = Asked { id, uri: access.url(), access, headers, address: Some(peer.address.ip()) };
        trail.begin(audit, user.as_ref().unwrap_or(&User::default()), &asked).await;
    }
    impersonate(state, user?, headers, access, trail).await
}

fn object(response: Response<Answer>) -> Result<Response<pb::Object>, Status> {
    match response.into_parts() {
        (metadata, Answer::Object { json, .. }, rest) => {
            Ok(Response::from_parts(metadata, pb::Object { json }, rest))
        }
        _ => Err(Status::internal("this call answers one object")),
    }
}

fn objects(response: Response<Answer>) -> Result<Response<Parts<pb::ListPart>>, Status> {
    match response.into_parts() {
        (metadata, Answer::List(list), rest) => {
            Ok(Response::from_parts(metadata, Box::pin(parts(list)), rest))
        }
        _ => Err(Status::internal("this call answers a list")),
    }
}

/// What a list is about, and its query.
fn selection(list: pb::ListRequest) -> (Option<pb::Target>, Vec<(&'static str, String)>) {
    let parameters = vec![
        ("labelSelector", list.label_selector),
        ("fieldSelector", list.field_selector),
        ("resourceVersion", list.resource_version),
        ("resourceVersionMatch", list.resource_version_match),
        ("limit", if list.limit > 0 { list.limit.to_string() } else { String::new() }),
        ("continue", list.r#continue),
    ];
    (list.target, parameters)
}

/// A part of a list for each megabyte of text.
fn parts(list: List) -> impl Stream<Item = Result<pb::ListPart, Status>> {
    let revision = list.revision.to_string();
    let (token, remaining) =
        (list.continue_token, list.remaining.and_then(|count| i64::try_from(count).ok()).unwrap_or_default());
    let mut objects = list.objects.into_iter().peekable();
    let mut is_first = true;
    stream::iter(std::iter::from_fn(move || {
        if objects.peek().is_none() && !std::mem::replace(&mut is_first, false) {
            return None;
        }
        is_first = false;
        let (mut items, mut size) = (Vec::new(), 0);
        while size < PART_BYTES {
            let Some(object) = objects.next() else { break };
            size += object.size();
            items.push(object.json());
        }
        let (resource_version, r#continue) = (revision.clone(), token.clone());
        Some(Ok(pb::ListPart { items, resource_version, r#continue, remaining_item_count: remaining }))
    }))
}

fn event(event: StreamEvent) -> pb::WatchEvent {
    let (kind, json) = match event {
        StreamEvent::Object(Seen::Added(object)) => (Type::Added, object.json()),
        StreamEvent::Object(Seen::Modified(object)) => (Type::Modified, object.json()),
        StreamEvent::Object(Seen::Deleted(object)) => (Type::Deleted, object.json()),
        StreamEvent::Bookmark(json) => (Type::Bookmark, json),
        StreamEvent::Error(json) => (Type::Error, json),
    };
    pb::WatchEvent { r#type: kind.into(), json }
}

#[tonic::async_trait]
impl Api for Grpc {
    type ListStream = Parts<pb::ListPart>;
    type DeleteCollectionStream = Self::ListStream;
    type WatchStream = Parts<pb::WatchEvent>;

    async fn get(&self, call: Request<pb::GetRequest>) -> Result<Response<pb::Object>, Status> {
        let answer = self.run(call, Verb::Get, |get| {
            (
                get.target,
                vec![("resourceVersion", get.resource_version)],
                String::new(),
                String::new(),
                Bytes::new(),
            )
        });
        object(answer.await?)
    }

    async fn list(&self, call: Request<pb::ListRequest>) -> Result<Response<Self::ListStream>, Status> {
        let answer = self.run(call, Verb::List, |list| {
            let (target, parameters) = selection(list);
            (target, parameters, String::new(), String::new(), Bytes::new())
        });
        objects(answer.await?)
    }

    async fn delete_collection(
        &self,
        call: Request<pb::DeleteCollectionRequest>,
    ) -> Result<Response<Self::ListStream>, Status> {
        let answer = self.run(call, Verb::DeleteCollection, |delete| {
            let (target, parameters) = selection(delete.list.unwrap_or_default());
            (target, parameters, String::new(), "application/json".to_owned(), delete.options_json)
        });
        objects(answer.await?)
    }

    async fn watch(&self, call: Request<pb::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let answer = self.run(call, Verb::Watch, |watch| {
            let mut parameters = vec![
                ("labelSelector", watch.label_selector),
                ("fieldSelector", watch.field_selector),
                ("resourceVersion", watch.resource_version),
            ];
            if watch.allow_bookmarks {
                parameters.push(("allowWatchBookmarks", "true".to_owned()));
            }
            if watch.send_initial_events {
                parameters.push(("sendInitialEvents", "true".to_owned()));
                parameters.push(("resourceVersionMatch", "NotOlderThan".to_owned()));
            }
            if watch.timeout_seconds > 0 {
                parameters.push(("timeoutSeconds", watch.timeout_seconds.to_string()));
            }
            (watch.target, parameters, String::new(), String::new(), Bytes::new())
        });
        let (metadata, Answer::Watch(watch), rest) = answer.await?.into_parts() else {
            return Err(Status::internal("this call answers a watch"));
        };
        let events = stream::unfold((watch, Vec::new().into_iter()), |(mut watch, mut waiting)| async move {
            loop {
                if let Some(next) = waiting.next() {
                    return Some((Ok(event(next)), (watch, waiting)));
                }
                waiting = watch.next().await?.into_iter();
            }
        });
        Ok(Response::from_parts(metadata, Box::pin(events), rest))
    }

    async fn create(&self, call: Request<pb::WriteRequest>) -> Result<Response<pb::Object>, Status> {
        let answer = self.run(call, Verb::Create, |write| {
            (write.target, Vec::new(), write.options, "application/json".to_owned(), write.json)
        });
        object(answer.await?)
    }

    async fn update(&self, call: Request<pb::WriteRequest>) -> Result<Response<pb::Object>, Status> {
        let answer = self.run(call, Verb::Update, |write| {
            (write.target, Vec::new(), write.options, "application/json".to_owned(), write.json)
        });
        object(answer.await?)
    }

    async fn patch(&self, call: Request<pb::PatchRequest>) -> Result<Response<pb::Object>, Status> {
        let answer = self.run(call, Verb::Patch, |patch| {
            (patch.target, Vec::new(), patch.options, patch.content_type, patch.patch)
        });
        object(answer.await?)
    }

    async fn delete(&self, call: Request<pb::DeleteRequest>) -> Result<Response<pb::Object>, Status> {
        let answer = self.run(call, Verb::Delete, |delete| {
            (delete.target, Vec::new(), String::new(), "application/json".to_owned(), delete.options_json)
        });
        object(answer.await?)
    }
}
