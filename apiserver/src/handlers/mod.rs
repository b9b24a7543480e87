//! The verb handlers, shared by REST and gRPC (upstream's `endpoints/handlers` and `genericregistry.Store`).

mod body;
mod bookmark;
mod change;
mod component_status;
pub(crate) mod connect;
mod create;
mod delete;
mod eviction;
mod limits;
mod preconditions;

mod continue_token;

mod read;
mod review;
mod scale;
mod subresource;
mod token;
mod unsafe_delete;
mod update;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use api::Resource;
use bytes::Bytes;
use futures_util::FutureExt;
use http::StatusCode;
use serde_json::Value;

pub(crate) use limits::{
    BODY_TIMEOUT, LARGE_BODY_BYTES, MAX_BODY_BYTES, PerUserLimit, Permit, enter_large_body,
    requested_timeout, reserve, run_limited,
};

pub(crate) use read::List;
pub(crate) use watch::{Stream, StreamEvent};

use self::watch::Watches;
use crate::admission;
use crate::auth::{Authenticator, Authorizer};
use crate::egress::Egress;
use crate::error::Error;
use crate::registry::{Endpoint, Registry, strategy};
use crate::request::{Request, Verb};
use crate::scheme::Scheme;
use crate::settings::ServingArgs;
use crate::storage::{Caches, Object, Store};

/// The dependencies of the handlers, private to this layer.
pub(crate) struct Handlers {
    admission: admission::Chain,
    registry: Arc<Registry>,
    scheme: Arc<Scheme>,
    store: Store,
    caches: Arc<Caches>,
    authenticator: Arc<Authenticator>,
    authorizer: Arc<Authorizer>,
    egress: Arc<Egress>,
    watches: Watches,
    request_timeout: Duration,
}

impl Handlers {
    /// Handlers for the store of `registry`.
    pub(crate) fn new(
        flags: &ServingArgs,
        admission: admission::Chain,
        registry: Arc<Registry>,
        scheme: Arc<Scheme>,
        authenticator: Arc<Authenticator>,
        egress: Arc<Egress>,
    ) -> Self {
        Self {
            store: registry.store.clone(),
            caches: registry.caches.clone(),
            authorizer: registry.authorizer.clone(),
            watches: Watches {
                open: Arc::default(),
                max_per_user: flags.max_watches_per_user,
                min_timeout: flags.min_request_timeout,
            },
            request_timeout: flags.request_timeout,
            admission,
            registry,
            scheme,
            authenticator,
            egress,
        }
    }

    /// The names of the admission webhooks that come from files.
    pub(crate) fn static_webhooks(&self) -> Vec<String> {
        self.admission.static_webhooks()
    }
}

/// The result of a request.
pub(crate) enum Reply {
    /// An object or a `Status` as JSON. `created` makes it 201.
    Object {
        json: Bytes,
        created: bool,
        /// The cached object that `json` belongs to, whose other encodings can be reused.
        source: Option<Arc<Object>>,
    },
    /// 202, with the JSON of an object whose deletion has begun.
    Accepted(Bytes),
    List(List),
    Watch(Box<Stream>),
}

impl Reply {
    /// The HTTP status code, which audit events and metrics record for gRPC calls too.
    pub(crate) fn code(&self) -> StatusCode {
        match self {
            Self::Object { created: true, .. } => StatusCode::CREATED,
            Self::Accepted(_) => StatusCode::ACCEPTED,
            Self::Object { .. } | Self::List(_) | Self::Watch(_) => StatusCode::OK,
        }
    }

    fn value(value: &Value, created: bool) -> Self {
        Self::Object {
            json: serde_json::to_vec(value).expect("a tree has string keys only").into(),
            created,
            source: None,
        }
    }

    fn object(json: Bytes) -> Self {
        Self::Object { json, created: false, source: None }
    }
}

/// Serves an authorized request. A panic fails that request alone.
pub(crate) async fn run(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    process::contained(dispatch(handlers, request)).await.map_err(Error::internal)?
}

/// Calls the handler of the request's verb.
async fn dispatch(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    if !serves(&request.resource, request) {
        return Err(Error::MethodNotAllowed);
    }
    if let Some(why) = handlers.scheme.deprecation(&request.resource) {
        request.warnings.add(why);
        request.warnings.annotate("k8s.io/deprecated", "true");
        let resource = &request.resource;
        let labels: [&str; 5] =
            [&resource.group, &resource.version, &resource.plural, &request.subresource, ""];
        crate::metrics::DEPRECATED_APIS.with_label_values(&labels).set(1);
    }
    if request.verb == Verb::Get && request.query.boolean("export") == Some(true) {
        let why = "the export parameter, deprecated since v1.14, is no longer supported";
        return Err(Error::BadRequest(why.to_owned()));
    }
    if !request.subresource.is_empty() {
        return subresource::run(handlers, request).boxed().await;
    }
    let Handlers { scheme, caches, .. } = handlers;
    match request.verb {
        Verb::Get | Verb::List if strategy(&request.resource).endpoint == Endpoint::ComponentStatus => {
            component_status::read(scheme, &handlers.egress, request).boxed().await
        }
        Verb::Get => read::get(scheme, caches, request).await,
        Verb::List => read::select(scheme, caches, request).await.map(Reply::List),
        Verb::Watch => watch::watch(scheme, caches, &handlers.watches, request).await,
        Verb::Create => match strategy(&request.resource).endpoint {
            Endpoint::Binding => subresource::bind(handlers, request, "").boxed().await,
            Endpoint::Review(review) => review::run(handlers, request, review).boxed().await,
            Endpoint::Stored | Endpoint::ComponentStatus => create::create(handlers, request).boxed().await,
        },
        Verb::Update => update::replace(handlers, request).boxed().await,
        Verb::Patch => update::patch(handlers, request).boxed().await,
        Verb::Delete => delete::delete(handlers, request).boxed().await,
        Verb::DeleteCollection => delete::delete_collection(handlers, request).boxed().await,
    }
}

/// Whether the resource supports the verb on this path.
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
