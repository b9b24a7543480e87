//! The TokenRequest API: `serviceaccounts/token`.

use std::sync::Arc;

use api::apply::track_update;
use api::json::JsonExt;
use api::{Cause, FieldError, schema};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use super::create::{attributes, manager};
use super::subresource::read_as;
use super::{Handlers, Reply};
use crate::admission::Operation;
use crate::auth::{Bound, Claims, Reference};
use crate::clock;
use crate::error::{Error, GroupResource};
use crate::offload;
use crate::registry::meta;
use crate::request::Request;

const MIN_EXPIRATION_SECONDS: i64 = 600;
const MAX_EXPIRATION_SECONDS: i64 = 1 << 32;
/// The expiration that marks a projected token, which is extended to a year and gets a `warnafter` claim.
const PROJECTED_EXPIRATION_SECONDS: i64 = 3607;
const EXTENDED_EXPIRATION_SECONDS: i64 = 365 * 24 * 3600;

/// POST of a `TokenRequest`.
pub(super) async fn create(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    let mut wanted = read_as(request, "authentication.k8s.io", "v1", "TokenRequest")?;
    check_name(request, &wanted)?;
    let revision = handlers.caches.cacher(&request.resource).revision().await?;
    let uid = find(handlers, request, revision, "serviceaccounts", &request.namespace, &request.name)
        .await?
        .metadata
        .uid;
    let given = meta::text(&wanted, "uid");
    if !given.is_empty() && given != uid {
        let on = GroupResource::new("authentication.k8s.io", "TokenRequest");
        let why = format!(
            "the UID in the token request ({given}) does not match the UID of the service account ({uid})"
        );
        return Err(Error::Conflict { on, name: request.name.clone(), why });
    }
    let (schema, now) = (schema::builtin("authentication.k8s.io", "v1", "TokenRequest"), clock::now());
    if let Some(schema) = schema {
        track_update(&schema, None, &mut wanted, &manager(request, "authentication.k8s.io/v1", &now));
    }
    let attributes = attributes(request, Operation::Create, &request.name);
    handlers.admission.mutate(&attributes, &mut wanted).await?;
    if wanted["spec"]["audiences"].as_array().is_none_or(Vec::is_empty) {
        wanted["spec"]["audiences"] = json!(handlers.authenticator.audiences);
    }
    let metadata = json!({"name": request.name, "namespace": request.namespace, "uid": uid, "creationTimestamp": clock::now()});
    for (field, value) in metadata.members() {
        wanted["metadata"][field] = value.clone();
    }
    check_expiration(&wanted)?;
    handlers.admission.validate(&attributes, &wanted).await?;

    let mut bound = Bound {
        namespace: request.namespace.clone(),
        serviceaccount: Reference { name: request.name.clone(), uid },
        ..Bound::default()
    };
    bind(handlers, request, revision, &wanted["spec"]["boundObjectRef"], &mut bound).await?;

    let mut seconds = wanted["spec"]["expirationSeconds"].as_i64().unwrap_or(3600);
    let limit = handlers.authenticator.tokens.max_expiration;
    if limit > 0 && seconds > limit {
        request
            .warnings
            .add(format!("requested expiration of {seconds} seconds shortened to {limit} seconds"));
        seconds = limit;
        wanted["spec"]["expirationSeconds"] = limit.into();
    }
    let now = Timestamp::now();
    let audiences: Vec<String> =
        serde_json::from_value(wanted["spec"]["audiences"].clone()).unwrap_or_default();
    let is_for_api_server = audiences.iter().all(|one| handlers.authenticator.audiences.contains(one));
    let mut lifetime = seconds;
    if handlers.authenticator.tokens.extends_expiration
        && bound.pod.is_some()
        && seconds == PROJECTED_EXPIRATION_SECONDS
        && is_for_api_server
    {
        bound.warnafter = Some(now.as_second() + seconds);
        lifetime = EXTENDED_EXPIRATION_SECONDS;
    }
    let claims = Claims {
        aud: audiences,
        exp: now.as_second() + lifetime,
        iat: now.as_second(),
        nbf: now.as_second(),
        iss: handlers.authenticator.tokens.issuers[0].clone(),
        jti: uuid::Uuid::new_v4().to_string(),
        sub: format!("system:serviceaccount:{}:{}", request.namespace, request.name),
        bound,
        is_legacy: false,
    };
    let token = handlers.authenticator.tokens.sign(&claims);
    let token =
        token.ok_or_else(|| Error::internal("failed to generate token: this server has no signing key"))?;
    request
        .warnings
        .annotate("authentication.kubernetes.io/issued-credential-id", format!("JTI={}", claims.jti));
    let expires = clock::format(now + SignedDuration::from_secs(seconds));
    wanted["status"] = json!({"token": token, "expirationTimestamp": expires});
    Ok(Reply::value(&wanted, true))
}

fn check_name(request: &Request, wanted: &Value) -> Result<(), Error> {
    let own = meta::text(wanted, "name");
    if !own.is_empty() && own != request.name {
        let why = "must match the service account name if specified";
        let field_error = FieldError::new(Cause::Invalid, "metadata.name", Some(&own.into()), why);
        return Err(invalid(&request.name, field_error));
    }
    Ok(())
}

fn check_expiration(wanted: &Value) -> Result<(), Error> {
    let seconds = wanted["spec"]["expirationSeconds"].as_i64().unwrap_or(3600);
    let why = match seconds {
        ..MIN_EXPIRATION_SECONDS => "may not specify a duration less than 10 minutes",
        _ if seconds > MAX_EXPIRATION_SECONDS => "may not specify a duration larger than 2^32 seconds",
        _ => return Ok(()),
    };
    let field_error = FieldError::new(Cause::Invalid, "spec.expirationSeconds", Some(&seconds.into()), why);
    Err(invalid("", field_error))
}

fn invalid(name: &str, field_error: FieldError) -> Error {
    Error::invalid_kind("authentication.k8s.io", "TokenRequest", name, vec![field_error])
}

/// Binds the token to the request's `boundObjectRef`, whose deletion invalidates it.
async fn bind(
    handlers: &Handlers,
    request: &Request,
    revision: i64,
    wanted: &Value,
    bound: &mut Bound,
) -> Result<(), Error> {
    if wanted.is_null() {
        return Ok(());
    }
    let text = |field: &str| wanted[field].str();
    let (version, kind, name) = (text("apiVersion"), text("kind"), text("name"));
    let (plural, namespace) = match (version, kind) {
        ("v1" | "", "Pod") => ("pods", request.namespace.as_str()),
        ("v1" | "", "Secret") => ("secrets", request.namespace.as_str()),
        ("v1" | "", "Node") => ("nodes", ""),
        _ => {
            let shown = if version.contains('/') { version.to_owned() } else { format!("/{version}") };
            return Err(Error::BadRequest(format!(
                "cannot bind token to object of type {shown}, Kind={kind}"
            )));
        }
    };
    let Subject { metadata: reference, spec } =
        find(handlers, request, revision, plural, namespace, name).await?;
    if !text("uid").is_empty() && text("uid") != reference.uid {
        let on = GroupResource::new("", kind);
        let why = format!(
            "the UID in the bound object reference ({}) does not match the UID in record. The object might have been deleted and then recreated",
            text("uid")
        );
        return Err(Error::Conflict { on, name: name.to_owned(), why });
    }
    match kind {
        "Pod" => {
            if spec.service_account_name.as_ref() != Some(&request.name) {
                let account = &request.name;
                return Err(Error::BadRequest(format!(
                    "cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name."
                )));
            }
            if let Some(node) = spec.node_name.as_deref().filter(|node| !node.is_empty()) {
                let nodes = api::resource::find("", "v1", "nodes").expect("nodes are built in");
                let known = handlers.caches.get_or_live(nodes, "", node).await?;
                let metadata =
                    known.and_then(|node| serde_json::from_slice::<Reference>(&node.metadata()).ok());
                let uid = metadata.map(|node| node.uid).unwrap_or_default();
                bound.node = Some(Reference { name: node.to_owned(), uid });
            }
            bound.pod = Some(reference);
        }
        "Secret" => bound.secret = Some(reference),
        _ => bound.node = Some(reference),
    }
    Ok(())
}

/// What a token needs of its service account or its bound object.
#[derive(Deserialize)]
struct Subject {
    metadata: Reference,
    #[serde(default)]
    spec: PodSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodSpec {
    service_account_name: Option<String>,
    node_name: Option<String>,
}

/// Reads an object consistently. `revision` is that of the service accounts' store when the request arrived.
async fn find(
    handlers: &Handlers,
    request: &Request,
    revision: i64,
    plural: &str,
    namespace: &str,
    name: &str,
) -> Result<Subject, Error> {
    let Handlers { store, caches, .. } = handlers;
    let resource = api::resource::find("", "v1", plural).expect("core resources are built in");
    if name.is_empty() {
        return Err(Error::BadRequest("Name parameter required.".to_owned()));
    }
    // One token is no reason to keep all Secrets in memory.
    let is_cached = plural != "secrets" && store.index_of(resource) == store.index_of(&request.resource);
    let found = match is_cached {
        true => caches.cacher(resource).get(resource, namespace, name, Some(revision)).await?,
        false => store.get(resource, namespace, name).await?.map(Arc::new),
    };
    let object = found.ok_or_else(|| Error::not_found(&**resource, name))?;
    offload::charge(object.size()).await;
    serde_json::from_slice(&object.json()).map_err(Error::internal)
}
