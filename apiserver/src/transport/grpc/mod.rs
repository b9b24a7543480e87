//! The Kubernetes API as gRPC: `proto/windlass.proto`.

mod batch;
mod receive;
mod status;
mod view;

use std::pin::Pin;
use std::sync::Arc;

use api::Resource;
use axum::Router;
use axum::middleware::from_fn;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, stream};
use pb::api_server::{Api, ApiServer};
use pb::watch_event::Type;
use proto::windlass as pb;
use serde_json::{Value, json};
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tracing::Instrument;

use super::{has_wrong_scope, peer_pods};
use crate::egress::headers::text;
use crate::error::Error;
use crate::filters::{Chain, Context, Head};
use crate::handlers::{self, Handlers, List, Reply, StreamEvent};
use crate::offload;
use crate::request::{Access, Query, Request as ApiRequest, Verb, Warnings};
use crate::scheme::Scheme;
use crate::storage::{STORE_UPTIME_KEY, WatchEvent};
use view::View;

/// The JSON bytes in one message of a list.
const PART_BYTES: usize = 1 << 20;
/// Of a call's target, selectors and options together. Over REST they are in the URL, which is no longer.
const MAX_PARAMETER_BYTES: usize = 64 << 10;

/// The paths of the calls.
pub(super) fn routes(filters: Arc<Chain>, handlers: Arc<Handlers>, scheme: Arc<Scheme>) -> Router {
    let authenticator = filters.authenticator.clone();
    let receive =
        from_fn(move |request, next| offload::serve(receive::receive(authenticator.clone(), request, next)));
    let grpc = Arc::new(Grpc(Box::new(Layers { filters, handlers, scheme })));
    Routes::new(ApiServer::from_arc(grpc.clone()))
        .add_service(batch::service(grpc))
        .into_axum_router()
        .route_layer(receive)
}

/// Hides the server's state from `#[async_trait]`, for the reason that `admission::DynPlugin` gives.
struct Grpc(Box<dyn Serve>);

trait Serve: Send + Sync {
    fn serve(&self, call: Request<Arguments>, verb: Verb) -> BoxFuture<'_, Result<Response<Reply>, Status>>;
}

/// Target, query parameters, options, content type and body.
type Arguments = (Option<pb::Target>, Vec<(&'static str, String)>, String, String, Bytes);

struct Layers {
    filters: Arc<Chain>,
    handlers: Arc<Handlers>,
    scheme: Arc<Scheme>,
}

type Parts<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Serve for Layers {
    fn serve(&self, call: Request<Arguments>, verb: Verb) -> BoxFuture<'_, Result<Response<Reply>, Status>> {
        self.run(call, verb).boxed()
    }
}

impl Layers {
    /// Passes a call through the filters and the handlers.
    async fn run(&self, call: Request<Arguments>, verb: Verb) -> Result<Response<Reply>, Status> {
        let (metadata, extensions, (target, parameters, options, content_type, body)) = call.into_parts();
        let headers = metadata.into_headers();
        let target = target.unwrap_or_default();
        check_length(&target, &parameters, &options)?;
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
            fields: query.selector("fieldSelector", verb.name()),
            labels: query.selector("labelSelector", verb.name()),
            ..Access::default()
        };
        let context = Context::new(None, &access);
        let work = async {
            let (peer, headers) = (extensions.get(), &headers);
            let head = Head {
                peer,
                uri: None,
                method: None,
                headers,
                access: &access,
                query: &query,
                is_stream: false,
            };
            let (user, _seat) = self.filters.enter(head, &context).await?;
            offload::identify(&user, &access).await;
            let resource = locate(&self.scheme, &access)?;
            handlers::reserve(&self.handlers, &resource, &access, &content_type, &body).await?;
            let agent = text(headers, http::header::USER_AGENT);
            let work = ApiRequest {
                verb,
                namespace: if resource.namespaced { access.namespace.clone() } else { String::new() },
                name: access.name.clone(),
                subresource: access.subresource.clone(),
                user: Arc::new(user),
                options: query.options(verb, agent, &content_type, &body)?,
                query,
                as_stored: false,
                is_metadata_only: View::of(headers, &access) == View::Metadata,
                content_type,
                body,
                blanks: Default::default(),
                warnings: Warnings::default(),
                resource,
            };
            context.record(&work);
            let reply = handlers::run_limited(&self.handlers, &work, &context.warnings).await?;
            if let Reply::List(list) = &reply {
                let whole = || audited_list(&self.scheme, &work.resource, list, View::of(headers, &access));
                context.audit.record_list(&list.objects, whole).await;
            }
            Ok(reply)
        };
        let result: Result<Reply, Error> = context.trace.scope(work).instrument(context.span.clone()).await;
        context.finish(result.as_ref().err());
        let code = result.as_ref().map_or_else(Error::code, |reply| reply.code().as_u16());
        context.audit.finish_call(code, audited_body(&result)).await;
        self.filters.observe(&access, verb == Verb::Watch, code, &context);
        let mut response = Response::new(result?.until_drain(extensions.get()));
        response.extensions_mut().insert(View::of(&headers, &access));
        context.warnings.set_headers(response.metadata_mut().as_mut());
        Ok(response)
    }
}

fn check_length(target: &pb::Target, parameters: &[(&str, String)], options: &str) -> Result<(), Error> {
    let parameters: usize = parameters.iter().map(|(_, value)| value.len()).sum();
    if prost::Message::encoded_len(target) + parameters + options.len() > MAX_PARAMETER_BYTES {
        return Err(Error::TooLarge(format!(
            "target, selectors and options: limit is {MAX_PARAMETER_BYTES}"
        )));
    }
    Ok(())
}

fn locate(scheme: &Scheme, access: &Access) -> Result<Arc<Resource>, Error> {
    if peer_pods::is_requested(access) {
        return peer_pods::locate(scheme, access);
    }
    if scheme.delegate(access).is_some() {
        return Err(Error::BadRequest(format!("another server has {}: use the REST API", access.group)));
    }
    let found = scheme.find(&access.group, &access.version, &access.resource);
    found.filter(|resource| !has_wrong_scope(resource, access)).ok_or(Error::NoSuchPath)
}

fn audited_list(scheme: &Scheme, resource: &Resource, list: &List, view: View) -> Value {
    let mut whole = json!({"kind": scheme.list_kind(resource), "apiVersion": resource.api_version(),
        "metadata": {"resourceVersion": list.revision.to_string()}});
    whole["items"] = list
        .objects
        .iter()
        .filter_map(|object| serde_json::from_slice::<Value>(&view.json(object)).ok())
        .collect();
    whole
}

/// The response body for the audit log; empty for lists and watches.
fn audited_body(result: &Result<Reply, Error>) -> Result<&[u8], &Error> {
    match result {
        Ok(Reply::Object { json, .. } | Reply::Accepted(json)) => Ok(json),
        Ok(_) => Ok(b""),
        Err(error) => Err(error),
    }
}

fn object(response: Response<Reply>) -> Result<Response<pb::Object>, Status> {
    match response.into_parts() {
        (metadata, Reply::Object { json, .. } | Reply::Accepted(json), rest) => {
            Ok(Response::from_parts(metadata, pb::Object { json }, rest))
        }
        _ => Err(Status::internal("this call returns one object")),
    }
}

fn objects(response: Response<Reply>) -> Result<Response<Parts<pb::ListPart>>, Status> {
    let view = View::chosen(&response)?;
    match response.into_parts() {
        (metadata, Reply::List(list), rest) => {
            Ok(Response::from_parts(metadata, Box::pin(parts(list, view)), rest))
        }
        _ => Err(Status::internal("this call returns a list")),
    }
}

fn events(response: Response<Reply>) -> Result<Response<Parts<pb::WatchEvent>>, Status> {
    let view = View::chosen(&response)?;
    let (mut metadata, Reply::Watch(watch), rest) = response.into_parts() else {
        return Err(Status::internal("this call returns a watch"));
    };
    // With these, a reflector that resumes can rule out a restore.
    if let Some((cluster, uptime)) = watch.store_uptime() {
        metadata.insert("windlass-store-cluster", cluster.into());
        metadata.insert(STORE_UPTIME_KEY, (uptime.as_millis() as u64).into());
    }
    let events =
        stream::unfold((watch, Vec::new().into_iter()), move |(mut watch, mut waiting)| async move {
            loop {
                if let Some(next) = waiting.next() {
                    return Some((Ok(event(next, view)), (watch, waiting)));
                }
                drop(waiting);
                waiting = watch.next().await?.into_iter();
            }
        });
    Ok(Response::from_parts(metadata, Box::pin(events), rest))
}

/// The target and the query parameters of a list.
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

fn read((target, parameters): (Option<pb::Target>, Vec<(&'static str, String)>)) -> Arguments {
    (target, parameters, String::new(), String::new(), Bytes::new())
}

fn write(request: pb::WriteRequest) -> Arguments {
    (request.target, Vec::new(), request.options, "application/json".to_owned(), request.json)
}

/// Splits a list into messages of about [`PART_BYTES`].
fn parts(list: List, view: View) -> impl Stream<Item = Result<pb::ListPart, Status>> {
    let revision = list.revision.to_string();
    let (token, remaining) =
        (list.continue_token, list.remaining.and_then(|count| i64::try_from(count).ok()).unwrap_or_default());
    let mut objects = list.objects.into_iter().peekable();
    let mut is_first = true;
    stream::iter(std::iter::from_fn(move || {
        if objects.peek().is_none() && !is_first {
            return None;
        }
        is_first = false;
        let (mut items, mut size) = (Vec::new(), 0);
        while size < PART_BYTES {
            let Some(object) = objects.next() else { break };
            size += object.size();
            items.push(view.json(&object));
        }
        let (resource_version, r#continue) = (revision.clone(), token.clone());
        Some(Ok(pb::ListPart { items, resource_version, r#continue, remaining_item_count: remaining }))
    }))
}

fn event(event: StreamEvent, view: View) -> pb::WatchEvent {
    let (kind, json) = match event {
        StreamEvent::Object(WatchEvent::Added(object)) => (Type::Added, view.json(&object)),
        StreamEvent::Object(WatchEvent::Modified(object)) => (Type::Modified, view.json(&object)),
        StreamEvent::Object(WatchEvent::Deleted(object)) => (Type::Deleted, view.json(&object)),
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
        let call = call.map(|get| read((get.target, vec![("resourceVersion", get.resource_version)])));
        object(self.0.serve(call, Verb::Get).await?)
    }

    async fn list(&self, call: Request<pb::ListRequest>) -> Result<Response<Self::ListStream>, Status> {
        objects(self.0.serve(call.map(selection).map(read), Verb::List).await?)
    }

    async fn delete_collection(
        &self,
        call: Request<pb::DeleteCollectionRequest>,
    ) -> Result<Response<Self::ListStream>, Status> {
        let call = call.map(|delete| {
            let (target, parameters) = selection(delete.list.unwrap_or_default());
            (target, parameters, String::new(), "application/json".to_owned(), delete.options_json)
        });
        objects(self.0.serve(call, Verb::DeleteCollection).await?)
    }

    async fn watch(&self, call: Request<pb::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let has_timeout = call.get_ref().timeout_seconds > 0;
        let call = call.map(|watch| {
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
            read((watch.target, parameters))
        });
        let reply = self.0.serve(call, Verb::Watch).await?;
        // A standby that was elected uses a short watch to learn when its cache has caught up.
        if has_timeout && let Reply::Watch(watch) = reply.get_ref() {
            watch.request_bookmark();
        }
        events(reply)
    }

    async fn create(&self, call: Request<pb::WriteRequest>) -> Result<Response<pb::Object>, Status> {
        object(self.0.serve(call.map(write), Verb::Create).await?)
    }

    async fn update(&self, call: Request<pb::WriteRequest>) -> Result<Response<pb::Object>, Status> {
        object(self.0.serve(call.map(write), Verb::Update).await?)
    }

    async fn patch(&self, call: Request<pb::PatchRequest>) -> Result<Response<pb::Object>, Status> {
        let call =
            call.map(|patch| (patch.target, Vec::new(), patch.options, patch.content_type, patch.patch));
        object(self.0.serve(call, Verb::Patch).await?)
    }

    async fn delete(&self, call: Request<pb::DeleteRequest>) -> Result<Response<pb::Object>, Status> {
        let call = call.map(|delete| {
            (delete.target, Vec::new(), String::new(), "application/json".to_owned(), delete.options_json)
        });
        object(self.0.serve(call, Verb::Delete).await?)
    }
}
