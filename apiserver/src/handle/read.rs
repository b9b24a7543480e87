//! Reading: one object, a list or a page of it.

use std::sync::Arc;

use api::selector::{Fields, Labels};
use api::{Cause, FieldError};

use super::Answer;
use super::page_token::{expired, read_token, write_token};
use crate::error::Error;
use crate::request::Request;
use crate::state::State;
use crate::storage::{Object, Page, Scope, Selection};
use crate::versions;

/// Objects looked at at once when selectors leave most of them out.
const SCAN: usize = 10_000;

/// A list, or a page of one.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) objects: Vec<Arc<Object>>,
    pub(crate) revision: i64,
    /// Empty at the end.
    pub(crate) continue_token: String,
    /// How many objects follow this page, if that is known.
    pub(crate) remaining: Option<usize>,
}

/// GET of one object.
pub(super) async fn get(state: &Arc<State>, request: &Request) -> Result<Answer, Error> {
    let resource = &request.resource;
    let cache = state.caches.cache(&state.served.stored(resource)).await?;
    match request.parameter("resourceVersion") {
        "" => state.caches.fresh().await?,
        "0" => 0,
        version => state.caches.at_least(parse_version(version)?).await?,
    };
    let Some(object) = cache.get(&request.namespace, &request.name) else {
        cache.check_readable(&request.namespace, &request.name)?;
        return Err(Error::not_found(&**resource, &request.name));
    };
    let object = if request.as_stored { object } else { versions::serve(state, resource, object).await? };
    Ok(Answer::object(object.json()))
}

/// GET of a collection.
pub(super) async fn list(state: &Arc<State>, request: &Request) -> Result<Answer, Error> {
    select(state, request).await.map(Answer::List)
}

/// What a list with the request's selectors and options shows.
pub(super) async fn select(state: &Arc<State>, request: &Request) -> Result<List, Error> {
    check_list(request)?;
    let resource = &request.resource;
    let selection = selection(state, request)?;
    let cache = state.caches.cache(&state.served.stored(resource)).await?;
    let (version, token) = (request.parameter("resourceVersion"), request.parameter("continue"));
    let limit = page_size(request, &selection)?;

    let (mut after, mut at) = (None, None);
    let known = if !token.is_empty() {
        if !matches!(version, "" | "0") {
            return Err(Error::BadRequest(
                "specifying resource version is not allowed when using continue".to_owned(),
            ));
        }
        let token = read_token(token)?;
        after = Some(format!("{}{}", selection.scope.prefix, token.start));
        at = (token.rv > 0).then_some(token.rv);
        if !state.caches.has_reached(token.rv).await? {
            return Err(expired(&after, &selection.scope, true));
        }
        state.caches.applied()
    } else {
        let invalid = |error: Error| match error {
            Error::Opaque(why) => Error::BadRequest(format!("invalid resource version: {why}")),
            other => other,
        };
        match version {
            "" => state.caches.fresh().await?,
            "0" => state.caches.applied(),
            version => {
                let wanted = parse_version(version).map_err(invalid)?;
                at = (request.parameter("resourceVersionMatch") == "Exact").then_some(wanted);
                state.caches.at_least(wanted).await?
            }
        }
    };

    let mut found: Vec<Arc<Object>> = Vec::new();
    let take = limit.unwrap_or(usize::MAX);
    let (revision, remaining, last) = loop {
        let size = if selection.is_filter() && limit.is_some() { SCAN } else { take };
        let page = at
            .is_none_or(|at| at >= state.caches.forgotten())
            .then(|| cache.page(&selection, after.as_deref(), size, at, known));
        let Some(Page { objects, revision, remaining }) = page.flatten() else {
            return Err(expired(&after, &selection.scope, !token.is_empty()));
        };
        at = Some(revision);
        let objects =
            if selection.is_late { versions::serve_all(state, resource, objects).await? } else { objects };
        let last = objects.last().map(|object| key(object));
        let seen = objects.len();
        let mut used = 0;
        for object in objects {
            used += 1;
            if selection.takes(&object) {
                found.push(object);
                if found.len() == take {
                    break;
                }
            }
        }
        let remaining = remaining + seen - used;
        if found.len() == take || remaining == 0 {
            break (revision, remaining, found.last().map(|object| key(object)));
        }
        after = last;
    };
    cache.check_readable(&request.namespace, selection.fields.exact("metadata.name").unwrap_or_default())?;
    let continue_token = match last {
        Some(last) if remaining > 0 => write_token(&last, &selection.scope, revision),
        _ => String::new(),
    };
    let remaining = Some(remaining).filter(|count| *count > 0 && !selection.is_filter());
    let objects = if request.as_stored { found } else { versions::serve_all(state, resource, found).await? };
    Ok(List { objects, revision, continue_token, remaining })
}

/// `None` for an unpaged list: one that takes any revision, or names a single object.
fn page_size(request: &Request, selection: &Selection) -> Result<Option<usize>, Error> {
    let is_single = request.parameter("continue").is_empty()
        && selection.fields.exact("metadata.name").is_some()
        && (!request.resource.namespaced || !request.namespace.is_empty());
    let limit = usize::try_from(request.integer("limit")?.unwrap_or_default()).ok();
    Ok(limit.filter(|limit| *limit > 0 && request.parameter("resourceVersion") != "0" && !is_single))
}

pub(super) fn selection(state: &State, request: &Request) -> Result<Selection, Error> {
    let resource = &request.resource;
    let refuse = |error: api::selector::SelectorError| Error::BadRequest(error.to_string());
    let labels = Labels::parse(request.parameter("labelSelector")).map_err(refuse)?;
    let mut fields = Fields::parse(request.parameter("fieldSelector")).map_err(refuse)?;
    let selectable = resource.selectable_fields.clone();
    // Kinds with fields of their own know that they are in no namespace.
    let has_namespace = resource.namespaced || selectable.is_empty();
    let is_known = |path: &&str| match *path {
        "metadata.name" => true,
        "metadata.namespace" => has_namespace,
        other => selectable.iter().any(|field| field == other),
    };
    if let Some(path) = fields.paths().find(|path| !is_known(path)) {
        return Err(Error::BadRequest(match resource.builtin_kind() {
            "Job" => format!("field label {path:?} not supported for Job"),
            "ResourceSlice" => {
                format!(
                    "field label not supported for {}, Kind=ResourceSlice: {path}",
                    resource.api_version()
                )
            }
            _ if selectable.is_empty() && resource.schema.source.is_none() => {
                format!(
                    "{path:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
                )
            }
            _ => format!("field label not supported: {path}"),
        }));
    }
    if !request.name.is_empty() && fields.exact("metadata.name") != Some(&request.name) {
        if !fields.is_empty() {
            return Err(Error::BadRequest(
                "fieldSelector metadata.name doesn't match requested name".to_owned(),
            ));
        }
        fields = Fields::parse(&format!("metadata.name={}", request.name)).map_err(refuse)?;
    }
    let is_late = !fields.is_empty() && state.served.stored(resource).api_version() != resource.api_version();
    Ok(Selection { scope: Scope::namespace(&request.namespace), labels, fields, selectable, is_late })
}

pub(super) fn parse_version(text: &str) -> Result<i64, Error> {
    let invalid = || {
        Error::Opaque(format!(
            "resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    };
    text.parse::<u64>().ok().and_then(|version| i64::try_from(version).ok()).ok_or_else(invalid)
}

fn key(object: &Object) -> String {
    if object.namespace.is_empty() {
        object.name.to_string()
    } else {
        format!("{}/{}", object.namespace, object.name)
    }
}

fn check_list(request: &Request) -> Result<(), Error> {
    let (version, token) = (request.parameter("resourceVersion"), request.parameter("continue"));
    let mut faults = Vec::new();
    let mut fault = |cause, field: &str, message: &str| {
        faults.push(FieldError { cause, field: field.to_owned(), message: message.to_owned() });
    };
    const MATCH: &str = "resourceVersionMatch";
    let kind = request.parameter(MATCH);
    if !kind.is_empty() {
        if version.is_empty() {
            fault(
                Cause::Forbidden,
                MATCH,
                "Forbidden: resourceVersionMatch is forbidden unless resourceVersion is provided",
            );
        }
        if !token.is_empty() {
            fault(
                Cause::Forbidden,
                MATCH,
                "Forbidden: resourceVersionMatch is forbidden when continue is provided",
            );
        }
        if !matches!(kind, "Exact" | "NotOlderThan") {
            let message =
                format!("Unsupported value: {kind:?}: supported values: \"Exact\", \"NotOlderThan\", \"\"");
            fault(Cause::NotSupported, MATCH, &message);
        }
        if kind == "Exact" && version == "0" {
            fault(
                Cause::Forbidden,
                MATCH,
                "Forbidden: resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
            );
        }
    }
    if request.boolean("sendInitialEvents").is_some() {
        fault(Cause::Forbidden, "sendInitialEvents", "Forbidden: sendInitialEvents is forbidden for list");
    }
    request.integer("timeoutSeconds")?;
    if faults.is_empty() { Ok(()) } else { Err(Error::invalid_options("ListOptions", faults)) }
}
