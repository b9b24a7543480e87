//! What is done about a request once its caller is known and allowed: the same for REST and gRPC.

mod body;
mod change;
mod components;
mod conflicts;
mod create;
mod delete;
mod eviction;
mod limits;
mod meta;
mod page_token;
mod parts;
mod read;
mod review;
mod scale;
mod subresource;
mod token;
mod update;
mod watch;

use std::sync::Arc;

use api::Resource;
use bytes::Bytes;
use serde_json::Value;

pub(crate) use limits::{BODY_MAX, BODY_TIMEOUT, PerUser, Place, run_limited};
pub(crate) use meta::{generate_name, manager_from_agent, now};
pub(crate) use read::List;
pub(crate) use watch::{Stream, StreamEvent};

use crate::error::Error;
use crate::request::{Request, Verb};
use crate::state::State;

/// The result of a request.
pub(crate) enum Answer {
    /// An object or a `Status` as JSON. `created` makes it 201.
    Object {
        json: Bytes,
        created: bool,
    },
    List(List),
    Watch(Box<Stream>),
}

impl Answer {
    fn value(value: &Value, created: bool) -> Self {
        Self::Object { json: serde_json::to_vec(value).expect("a tree has string keys only").into(), created }
    }

    fn object(json: Bytes) -> Self {
        Self::Object { json, created: false }
    }
}

fn is_component(resource: &Resource) -> bool {
    resource.group.is_empty() && resource.kind == "ComponentStatus"
}

/// Does it.
pub(crate) async fn run(state: &Arc<State>, request: &Request) -> Result<Answer, Error> {
    if !serves(&request.resource, request) {
        return Err(Error::MethodNotAllowed);
    }
    if let Some(why) = state.served.deprecation(&request.resource) {
        request.warnings.add(why);
    }
    if !request.subresource.is_empty() {
        return subresource::run(state, request).await;
    }
    match request.verb {
        Verb::Get | Verb::List if is_component(&request.resource) => components::read(state, request).await,
        Verb::Get => read::get(state, request).await,
        Verb::List => read::list(state, request).await,
        Verb::Watch => watch::watch(state, request).await,
        Verb::Create => match review::of(&request.resource) {
            Some(review) => review::run(state, request, review).await,
            None => create::create(state, request).await,
        },
        Verb::Update => update::replace(state, request).await,
        Verb::Patch => update::patch(state, request).await,
        Verb::Delete => delete::delete(state, request).await,
        Verb::DeleteCollection => delete::delete_collection(state, request).await,
    }
}

/// Whether the resource has the verb, for the collection or for an object.
fn serves(resource: &Resource, request: &Request) -> bool {
    let verbs = match request.subresource.as_str() {
        "" => &resource.verbs,
        name => match resource.subresource(name) {
            Some(part) => &part.verbs,
            None => return false,
        },
    };
    let on_object = !request.name.is_empty();
    let fits = match request.verb {
        Verb::Get | Verb::Update | Verb::Patch | Verb::Delete => on_object,
        Verb::Create => !on_object || !request.subresource.is_empty(),
        Verb::List | Verb::Watch => true,
        Verb::DeleteCollection => !on_object,
    };
    fits && verbs.iter().any(|verb| verb == request.verb.name())
}
