//! The get and list handlers.

use std::sync::Arc;

use api::selector::{Fields, Labels};
use api::{Cause, FieldError};

use super::Reply;
use super::continue_token::{expired, read_token, write_token};
use crate::error::Error;
use crate::offload;
use crate::registry::strategy;
use crate::request::Request;
use crate::scheme::{Scheme, versions};
use crate::storage::{Caches, FILTER_BATCH, Object, Page, Selection, is_custom};

/// Objects scanned per batch of a paginated list with selectors.
const SCAN_BATCH: usize = 10_000;
/// A page with a `limit` ends with the object that makes it this large: clients hold and decode it as a whole.
const MAX_PAGE_BYTES: usize = 16 << 20;

/// A list, or a page of one.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) objects: Vec<Arc<Object>>,
    pub(crate) revision: i64,
    /// Empty on the last page.
    pub(crate) continue_token: String,
    /// How many objects follow this page, if that is known.
    pub(crate) remaining: Option<usize>,
}

/// GET of one object.
pub(super) async fn get(scheme: &Scheme, caches: &Caches, request: &Request) -> Result<Reply, Error> {
    let resource = &request.resource;
    let minimum = minimum_version(request)?;
    let found = caches
        .cacher(resource)
        .get(&scheme.stored(resource), &request.namespace, &request.name, minimum)
        .await?;
    let object = found.ok_or_else(|| Error::not_found(&**resource, &request.name))?;
    warn_of_unlisted(scheme, request, std::slice::from_ref(&object));
    let object = if request.as_stored { object } else { versions::serve(scheme, resource, object).await? };
    Ok(Reply::Object { json: object.json(), created: false, source: Some(object) })
}

/// Lists the objects that match the request's selectors, at its resourceVersion and page.
pub(super) async fn select(scheme: &Scheme, caches: &Caches, request: &Request) -> Result<List, Error> {
    check_list(request)?;
    let resource = &request.resource;
    let selection = selection(scheme, request)?;
    let cache = caches.cache(&scheme.stored(resource)).await?;
    let cacher = caches.cacher(resource);
    let (version, token) = (request.query.text("resourceVersion"), request.query.text("continue"));
    let limit = page_size(request, &selection)?;

    let mut after = None;
    let mut at = if !token.is_empty() {
        let token = read_token(token)?;
        if !matches!(version, "" | "0") {
            return Err(Error::BadRequest(
                "specifying resource version is not allowed when using continue".to_owned(),
            ));
        }
        after = Some(format!("{}{}", selection.scope.prefix, token.start));
        if !cacher.has_reached(token.rv).await? {
            return Err(expired(&after, &selection.scope));
        }
        if token.rv > 0 { Some(token.rv) } else { cacher.list_revision(&selection, None).await? }
    } else {
        let minimum = minimum_version(request).map_err(invalid_version)?;
        let is_exact = match request.query.text("resourceVersionMatch") {
            "" => limit.is_some(),
            kind => kind == "Exact",
        };
        let delegated = cacher.list_revision(&selection, minimum).await?;
        minimum.filter(|minimum| is_exact && *minimum > 0).or(delegated)
    };
    let start = after.clone();

    let mut found: Vec<Arc<Object>> = Vec::new();
    let (take, mut bytes, mut is_full) = (limit.unwrap_or(usize::MAX), 0, false);
    let (revision, remaining, last) = loop {
        let size = if selection.is_filter() && limit.is_some() { SCAN_BATCH } else { take };
        let Page { objects, revision, remaining } =
            match cacher.page(&cache, &selection, after.as_deref(), size, at).await {
                Err(Error::Expired(_)) => return Err(expired(&start, &selection.scope)),
                page => page?,
            };
        at = Some(revision);
        let objects = if selection.needs_conversion {
            versions::serve_all(scheme, resource, objects).await?
        } else {
            objects
        };
        let last = objects.last().map(|object| object.key().into_string());
        let seen = objects.len();
        let mut used = 0;
        for object in &objects {
            if used % FILTER_BATCH == 0 && selection.is_filter() {
                offload::charge(selection.cost(&objects[used..seen.min(used + FILTER_BATCH)])).await;
            }
            used += 1;
            if selection.matches(object) {
                found.push(object.clone());
                bytes += object.size();
                is_full = found.len() == take || limit.is_some() && bytes >= MAX_PAGE_BYTES;
                if is_full {
                    break;
                }
            }
        }
        let remaining = remaining + seen - used;
        if is_full || remaining == 0 {
            break (revision, remaining, found.last().map(|object| object.key()));
        }
        after = last;
    };
    let continue_token = match last {
        Some(last) if remaining > 0 => write_token(&last, &selection.scope, revision),
        _ => String::new(),
    };
    let remaining = Some(remaining).filter(|count| *count > 0 && !selection.is_filter());

    if !request.is_metadata_only {
        match cacher.load_elided(&cache, &mut found, revision).await {
            Err(Error::Expired(_)) => return Err(expired(&start, &selection.scope)),
            loaded => loaded?,
        }
    }
    warn_of_unlisted(scheme, request, &found);
    let objects =
        if request.as_stored { found } else { versions::serve_all(scheme, resource, found).await? };
    Ok(List { objects, revision, continue_token, remaining })
}

/// Warns of the first object that is stored in a version that its CRD no longer lists.
fn warn_of_unlisted(scheme: &Scheme, request: &Request, objects: &[Arc<Object>]) {
    if is_custom(&request.resource)
        && let Some(warning) =
            objects.iter().find_map(|object| versions::unlisted::warning(scheme, &request.resource, object))
    {
        request.warnings.add(warning);
    }
}

/// A list reports a malformed resourceVersion as a bad request.
fn invalid_version(error: Error) -> Error {
    match error {
        Error::Opaque(why) => Error::BadRequest(format!("invalid resource version: {why}")),
        other => other,
    }
}

/// `None` for an unpaged list: one that takes any revision, or names a single object.
fn page_size(request: &Request, selection: &Selection) -> Result<Option<usize>, Error> {
    let is_single = request.query.text("continue").is_empty()
        && selection.fields.exact("metadata.name").is_some()
        && (!request.resource.namespaced || !request.namespace.is_empty());
    let limit = usize::try_from(request.query.integer("limit")?.unwrap_or_default()).ok();
    Ok(limit.filter(|limit| *limit > 0 && request.query.text("resourceVersion") != "0" && !is_single))
}

pub(super) fn selection(scheme: &Scheme, request: &Request) -> Result<Selection, Error> {
    let resource = &request.resource;
    let reject = |error: api::selector::SelectorError| Error::BadRequest(error.to_string());
    let labels = Labels::parse(request.query.text("labelSelector")).map_err(reject)?;
    let mut fields = Fields::parse(request.query.text("fieldSelector")).map_err(reject)?;
    let selectable = &resource.selectable_fields;
    // Cluster-scoped kinds with their own selectable fields reject `metadata.namespace`.
    let has_namespace = resource.namespaced || selectable.is_empty();
    let is_known = |path: &&str| match *path {
        "metadata.name" => true,
        "metadata.namespace" => has_namespace,
        other => selectable.iter().any(|field| field == other),
    };
    if let Some(path) = fields.paths().find(|path| !is_known(path)) {
        return Err(Error::BadRequest((strategy(resource).unsupported_field)(resource, path)));
    }
    if !request.name.is_empty() && fields.exact("metadata.name") != Some(&request.name) {
        if !fields.is_empty() {
            return Err(Error::BadRequest(
                "fieldSelector metadata.name doesn't match requested name".to_owned(),
            ));
        }
        fields = Fields::parse(&format!("metadata.name={}", request.name)).map_err(reject)?;
    }

    // After a change of its CRD, an object may be stored in an earlier version, or without a default.
    let may_be_outdated =
        resource.schema.revision != 0 && fields.paths().any(|path| !path.starts_with("metadata."));
    let needs_conversion = may_be_outdated
        || !fields.is_empty() && scheme.stored(resource).api_version() != resource.api_version();
    Ok(Selection { labels, fields, needs_conversion, ..Selection::of(resource, &request.namespace) })
}

/// The request's resourceVersion; `None` asks for a consistent read.
pub(super) fn minimum_version(request: &Request) -> Result<Option<i64>, Error> {
    Some(request.query.text("resourceVersion")).filter(|text| !text.is_empty()).map(parse_version).transpose()
}

pub(super) fn parse_version(text: &str) -> Result<i64, Error> {
    let invalid = || {
        Error::Opaque(format!(
            "resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    };
    text.parse::<u64>().ok().and_then(|version| i64::try_from(version).ok()).ok_or_else(invalid)
}

fn check_list(request: &Request) -> Result<(), Error> {
    const MATCH: &str = "resourceVersionMatch";
    let (version, kind) = (request.query.text("resourceVersion"), request.query.text(MATCH));
    let forbidden =
        |field: &str, when: &str| FieldError::new(Cause::Forbidden, field, None, &format!("{field} {when}"));
    let mut errors = Vec::new();
    if !kind.is_empty() && version.is_empty() {
        errors.push(forbidden(MATCH, "is forbidden unless resourceVersion is provided"));
    }
    if !kind.is_empty() && !request.query.text("continue").is_empty() {
        errors.push(forbidden(MATCH, "is forbidden when continue is provided"));
    }
    if !matches!(kind, "" | "Exact" | "NotOlderThan") {
        let message =
            format!("Unsupported value: {kind:?}: supported values: \"Exact\", \"NotOlderThan\", \"\"");
        errors.push(FieldError { cause: Cause::NotSupported, field: MATCH.to_owned(), message });
    }
    if kind == "Exact" && version == "0" {
        errors.push(forbidden(MATCH, "\"exact\" is forbidden for resourceVersion \"0\""));
    }
    if request.query.boolean("sendInitialEvents").is_some() {
        errors.push(forbidden("sendInitialEvents", "is forbidden for list"));
    }
    request.query.integer("timeoutSeconds")?;
    if errors.is_empty() { Ok(()) } else { Err(Error::invalid_options("ListOptions", errors)) }
}
