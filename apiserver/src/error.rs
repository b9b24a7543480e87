//! What can go wrong with a request, and the one place that turns it into a Kubernetes `Status`.

use std::collections::{BTreeMap, HashSet};

use api::FieldError;
use api::apply::Conflict;
use serde_json::{Value, json};
use thiserror::Error as ThisError;

/// The lower-level error behind an [`Error`].
pub(crate) type Source = Box<dyn std::error::Error + Send + Sync>;

/// The media types of objects in bodies.
pub(crate) const OBJECT_FORMATS: &str =
    "application/json, application/yaml, application/vnd.kubernetes.protobuf";

/// A group and a plural resource name, as `deployments.apps` in messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupResource {
    pub(crate) group: String,
    pub(crate) resource: String,
}

impl GroupResource {
    pub(crate) fn new(group: &str, resource: &str) -> Self {
        Self { group: group.to_owned(), resource: resource.to_owned() }
    }
}

impl std::fmt::Display for GroupResource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.resource)?;
        if self.group.is_empty() { Ok(()) } else { write!(f, ".{}", self.group) }
    }
}

impl From<&api::Resource> for GroupResource {
    fn from(resource: &api::Resource) -> Self {
        Self { group: resource.group.clone(), resource: resource.plural.clone() }
    }
}

/// Why a request is rejected or failed. Its display is the `message` of the `Status`.
#[derive(Debug, ThisError)]
pub(crate) enum Error {
    /// 400.
    #[error("{0}")]
    BadRequest(String),
    /// 401.
    #[error("Unauthorized")]
    Unauthorized,
    /// 403: `pods "a" is forbidden: why`.
    #[error("{}", forbidden(.on, .name, .why))]
    Forbidden { on: GroupResource, name: String, why: String },
    /// 403 for a path that is no resource.
    #[error("forbidden: {0}")]
    ForbiddenPath(String),
    /// 404 for an object.
    #[error("{on} \"{name}\" not found")]
    NotFound { on: GroupResource, name: String },
    /// 404 for a path, a kind or a version that is not served.
    #[error("the server could not find the requested resource")]
    NoSuchPath,
    /// 405 with upstream's generic text.
    #[error("the server does not allow this method on the requested resource")]
    MethodNotAllowed,
    /// 406.
    #[error("{0}")]
    NotAcceptable(String),
    /// 409: an object of that name exists.
    #[error("{on} \"{name}\" already exists")]
    AlreadyExists { on: GroupResource, name: String },
    /// 409: the object is not in the state the writer assumed.
    #[error("Operation cannot be fulfilled on {on} \"{name}\": {why}")]
    Conflict { on: GroupResource, name: String, why: String },
    /// 409: other managers own fields of an applied configuration.
    #[error("{}", apply_conflict(.0))]
    ApplyConflict(Vec<Conflict>),
    /// 410: a resource version or continue token is too old.
    #[error("{0}")]
    Expired(String),
    /// 413.
    #[error("Request entity too large: {0}")]
    TooLarge(String),
    /// 415.
    #[error("{0}")]
    UnsupportedMediaType(String),
    /// 422: a patch cannot be applied to the object.
    #[error("the server rejected our request due to an error in our request")]
    Unprocessable,
    /// 422: the object is not valid. `kind` is that of the object, as `Deployment`.
    #[error("{}", invalid(.group, .kind, .name, .errors))]
    Invalid { group: String, kind: String, name: String, errors: Vec<FieldError> },
    /// 429: try again after so many seconds.
    #[error("{message}")]
    TooManyRequests { message: String, retry_after: u32, causes: Vec<Value> },
    /// 500.
    #[error("Internal error occurred: {0}")]
    Internal(#[source] Source),
    /// 500 without a reason, where upstream lets a plain error through.
    #[error("{0}")]
    Opaque(String),
    /// 503: the store or another backend does not respond.
    #[error("{0}")]
    Unavailable(String),
    /// 503: a kubelet, pod or aggregated server cannot be reached.
    #[error("error trying to reach service: {0}")]
    Unreachable(#[source] Source),
    /// 504: the request timed out.
    #[error("Timeout: {message}")]
    Timeout { message: String, retry_after: u32, causes: Vec<Value>, source: Option<Source> },
    /// A complete `Status`, for rejections that have details of their own (webhooks, other servers).
    #[error("{}", .0["message"].as_str().unwrap_or_default())]
    Status(Box<Value>),
}

impl Error {
    /// A 500 error.
    pub(crate) fn internal(source: impl Into<Source>) -> Self {
        Self::Internal(source.into())
    }

    /// A 403 error; `why` completes `pods "a" is forbidden: `.
    pub(crate) fn forbidden(on: impl Into<GroupResource>, name: &str, why: impl Into<String>) -> Self {
        Self::Forbidden { on: on.into(), name: name.to_owned(), why: why.into() }
    }

    /// A 404 error for an object.
    pub(crate) fn not_found(on: impl Into<GroupResource>, name: &str) -> Self {
        Self::NotFound { on: on.into(), name: name.to_owned() }
    }

    /// A 409 error: the object is not in the state that the client assumed.
    pub(crate) fn conflict(on: impl Into<GroupResource>, name: &str, why: impl Into<String>) -> Self {
        Self::Conflict { on: on.into(), name: name.to_owned(), why: why.into() }
    }

    /// A 422 error with field errors.
    pub(crate) fn invalid(resource: &api::Resource, name: &str, errors: Vec<FieldError>) -> Self {
        Self::invalid_kind(&resource.group, &resource.kind, name, errors)
    }

    /// A 422 error with field errors, for a kind that is not the request's resource.
    pub(crate) fn invalid_kind(group: &str, kind: &str, name: &str, errors: Vec<FieldError>) -> Self {
        Self::Invalid { group: group.to_owned(), kind: kind.to_owned(), name: name.to_owned(), errors }
    }

    /// Adds to an `AlreadyExists` error that the existing object is being deleted.
    pub(crate) fn being_deleted(self) -> Self {
        let mut status = self.status();
        status["message"] = format!("object is being deleted: {self}").into();
        Self::Status(Box::new(status))
    }

    /// Adds to an `AlreadyExists` error that `generateName` found no free name.
    pub(crate) fn generate_name_conflict(self) -> Self {
        let mut status = self.status();
        let why = "the server was not able to generate a unique name for the object";
        status["message"] = format!("{self}, {why}").into();
        status["details"]["retryAfterSeconds"] = 1.into();
        Self::Status(Box::new(status))
    }

    /// A 415 error that lists the accepted media types.
    pub(crate) fn unknown_format(known: &str) -> Self {
        let text = "the body of the request was in an unknown format - accepted media types include";
        Self::UnsupportedMediaType(format!("{text}: {known}"))
    }

    /// A 504 error for the request timeout.
    pub(crate) fn timed_out() -> Self {
        let message = "request did not complete within the allotted timeout".to_owned();
        Self::Timeout { message, retry_after: 0, causes: Vec::new(), source: None }
    }

    /// A 503 error with a `Retry-After` of one second, on which reflectors repeat a watch instead of listing.
    pub(crate) fn starting(message: &str) -> Self {
        let mut status = Self::Unavailable(message.to_owned()).status();
        status["details"]["retryAfterSeconds"] = 1.into();
        Self::Status(Box::new(status))
    }

    /// A 429 error with a `Retry-After` of one second.
    pub(crate) fn too_many(message: String) -> Self {
        Self::TooManyRequests { message, retry_after: 1, causes: Vec::new() }
    }

    /// A watch cannot start yet. 429 is the one code on which client-go's reflector keeps its resourceVersion.
    pub(crate) fn retry_watch(cause: impl std::fmt::Display) -> Self {
        Self::too_many(cause.to_string())
    }

    /// Whether a write that failed with this error may still have been committed.
    pub(crate) fn is_uncertain(&self) -> bool {
        matches!(self, Self::Timeout { .. })
    }

    /// A 422 error for request options; `kind` is, for example, `CreateOptions`.
    pub(crate) fn invalid_options(kind: &str, errors: Vec<FieldError>) -> Self {
        Self::invalid_kind("meta.k8s.io", kind, "", errors)
    }

    fn code_and_reason(&self) -> (u16, &'static str) {
        match self {
            Self::BadRequest(_) => (400, "BadRequest"),
            Self::Unauthorized => (401, "Unauthorized"),
            Self::Forbidden { .. } | Self::ForbiddenPath(_) => (403, "Forbidden"),
            Self::NotFound { .. } | Self::NoSuchPath => (404, "NotFound"),
            Self::MethodNotAllowed => (405, "MethodNotAllowed"),
            Self::NotAcceptable(_) => (406, "NotAcceptable"),
            Self::AlreadyExists { .. } => (409, "AlreadyExists"),
            Self::Conflict { .. } | Self::ApplyConflict(_) => (409, "Conflict"),
            Self::Expired(_) => (410, "Expired"),
            Self::TooLarge(_) => (413, "RequestEntityTooLarge"),
            Self::UnsupportedMediaType(_) => (415, "UnsupportedMediaType"),
            Self::Invalid { .. } | Self::Unprocessable => (422, "Invalid"),
            Self::TooManyRequests { .. } => (429, "TooManyRequests"),
            Self::Internal(_) => (500, "InternalError"),
            Self::Opaque(_) | Self::Status(_) => (500, ""),
            Self::Unavailable(_) | Self::Unreachable(_) => (503, "ServiceUnavailable"),
            Self::Timeout { .. } => (504, "Timeout"),
        }
    }

    /// The HTTP status code.
    pub(crate) fn code(&self) -> u16 {
        match self {
            Self::Status(status) => status["code"]
                .as_u64()
                .and_then(|code| u16::try_from(code).ok())
                .filter(|c| *c >= 100)
                .unwrap_or(500),
            _ => self.code_and_reason().0,
        }
    }

    /// Seconds after which the client may try again.
    pub(crate) fn retry_after(&self) -> Option<u32> {
        match self {
            Self::TooManyRequests { retry_after, .. } | Self::Timeout { retry_after, .. }
                if *retry_after > 0 =>
            {
                Some(*retry_after)
            }
            Self::Status(status) => {
                status["details"]["retryAfterSeconds"].as_u64().and_then(|s| u32::try_from(s).ok())
            }
            _ => None,
        }
    }

    /// The `Status` object that clients see.
    pub(crate) fn status(&self) -> Value {
        if let Self::Status(status) = self {
            return (**status).clone();
        }
        let (code, reason) = self.code_and_reason();
        let mut status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": self.to_string(), "code": code,
        });
        if !reason.is_empty() {
            status["reason"] = reason.into();
        }
        if let Some(details) = self.details() {
            status["details"] = details;
        }
        status
    }

    fn details(&self) -> Option<Value> {
        let on_object = |on: &GroupResource, name: &str| {
            let fields = [("kind", &*on.resource), ("name", name), ("group", &*on.group)];
            fields.into_iter().filter(|(_, text)| !text.is_empty()).collect::<Value>()
        };
        Some(match self {
            Self::Forbidden { on, name, .. }
            | Self::NotFound { on, name }
            | Self::AlreadyExists { on, name }
            | Self::Conflict { on, name, .. } => on_object(on, name),
            Self::ForbiddenPath(_) | Self::NoSuchPath | Self::MethodNotAllowed | Self::Unprocessable => {
                json!({})
            }
            Self::Internal(why) => json!({"causes": [{"message": why.to_string()}]}),
            Self::ApplyConflict(conflicts) => {
                let causes: Vec<_> = conflicts
                    .iter()
                    .map(
                        |c| json!({"reason": "FieldManagerConflict", "message": c.message, "field": c.field}),
                    )
                    .collect();
                json!({"causes": causes})
            }
            Self::Invalid { group, kind, name, errors } => {
                let causes: Vec<_> = errors
                    .iter()
                    .map(|f| json!({"reason": f.cause.reason(), "message": f.message, "field": f.field}))
                    .collect();
                let on = GroupResource { group: group.clone(), resource: kind.clone() };
                let mut details = on_object(&on, name);
                if !causes.is_empty() {
                    details["causes"] = causes.into();
                }
                details
            }
            Self::TooManyRequests { retry_after, causes, .. } | Self::Timeout { retry_after, causes, .. } => {
                let mut details = json!({});
                if *retry_after > 0 {
                    details["retryAfterSeconds"] = (*retry_after).into();
                }
                if !causes.is_empty() {
                    details["causes"] = causes.clone().into();
                }
                details
            }
            // What the HTTP layer of upstream rejects has empty details, what its handlers reject has none.
            Self::NotAcceptable(text) | Self::UnsupportedMediaType(text) if text.starts_with('4') => {
                json!({})
            }
            _ => return None,
        })
    }
}

fn forbidden(on: &GroupResource, name: &str, why: &str) -> String {
    if name.is_empty() {
        format!("{on} is forbidden: {why}")
    } else {
        format!("{on} \"{name}\" is forbidden: {why}")
    }
}

fn apply_conflict(conflicts: &[Conflict]) -> String {
    if let [one] = conflicts {
        return format!("Apply failed with 1 conflict: {}: {}", one.message, one.field);
    }
    let mut managers = BTreeMap::<&str, Vec<&str>>::new();
    for conflict in conflicts {
        managers.entry(&conflict.message).or_default().push(&conflict.field);
    }
    let mut lines = Vec::new();
    for (manager, fields) in managers {
        lines.push(format!("{}:", manager.replacen("conflict with", "conflicts with", 1)));
        lines.extend(fields.iter().map(|field| format!("- {field}")));
    }
    format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
}

fn invalid(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> String {
    let group = if group.is_empty() { String::new() } else { format!(".{group}") };
    match aggregate(errors) {
        Some(errors) => format!("{kind}{group} \"{name}\" is invalid: {errors}"),
        None => format!("{kind}{group} \"{name}\" is invalid"),
    }
}

/// Joins errors into one message without duplicates, as upstream's `NewAggregate`. `None` if there are none.
pub(crate) fn aggregate(errors: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    let mut seen = HashSet::new();
    let mut all: Vec<_> = errors.into_iter().map(|error| error.to_string()).collect();
    all.retain(|error| seen.insert(error.clone()));
    if all.len() > 1 { Some(format!("[{}]", all.join(", "))) } else { all.pop() }
}
