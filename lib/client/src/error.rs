//! Errors of calls to the API server, with predicates as in apimachinery's `api/errors`.

use std::time::Duration;
use std::{fmt, io};

use http::StatusCode;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use thiserror::Error as ThisError;

/// A failed call. Its message includes its causes, since most callers log it alone.
#[derive(Debug, ThisError)]
pub enum Error {
    /// The server rejected the request with this `Status`.
    #[error("{}", .0.message.as_deref().unwrap_or("the server gave no reason"))]
    Api(Box<Status>),
    /// No response: connection, TLS, timeout, or a server that is shutting down. Worth a retry.
    #[error("no response from the API server: {0}")]
    Unreachable(Cause),
    /// The response violates the protocol.
    #[error("unexpected response from the API server: {0}")]
    Protocol(String),
    /// Kubeconfig, certificates or flags do not make a client.
    #[error("{0}")]
    Config(String),
}

/// Why a call got no response: a message, and the transport's error if there was one.
#[derive(Debug)]
pub struct Cause {
    message: String,
    error: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl Cause {
    /// A transport's error, and a `message` that includes its sources.
    pub fn new(message: String, error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self { message, error: Some(Box::new(error)) }
    }

    /// The first error of type `E` among the transport's error and its sources.
    pub fn find<E: std::error::Error + 'static>(&self) -> Option<&E> {
        let first: &(dyn std::error::Error + 'static) = self.error.as_deref()?;
        std::iter::successors(Some(first), |&error| error.source()).find_map(|error| error.downcast_ref())
    }
}

impl From<String> for Cause {
    fn from(message: String) -> Self {
        Self { message, error: None }
    }
}

impl From<&str> for Cause {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl Error {
    /// The error of a call that its transport failed.
    pub fn unreachable(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Unreachable(Cause::new(process::error_chain(&error), error))
    }

    /// Nothing listens at the server's address, so the request was not sent.
    pub fn is_connection_refused(&self) -> bool {
        let Self::Unreachable(cause) = self else { return false };
        cause.find::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// The HTTP status code, if the server responded.
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Api(status) => status.code.and_then(|code| u16::try_from(code).ok()),
            _ => None,
        }
    }

    /// The machine-readable reason, as `AlreadyExists`.
    pub fn reason(&self) -> &str {
        match self {
            Self::Api(status) => status.reason.as_deref().unwrap_or_default(),
            _ => "",
        }
    }

    /// There is no such object.
    pub fn is_not_found(&self) -> bool {
        self.code() == Some(404)
    }

    /// There is no such object, or its resource is not served. For an unknown API group, an API server responds with a
    /// plain-text page instead of a `Status`. So may a proxy, so this does not prove that an object is gone.
    pub fn is_not_found_or_unserved(&self) -> bool {
        self.is_not_found() || matches!(self, Self::Protocol(page) if page.starts_with("404 "))
    }

    /// The object changed since it was read: read it again.
    pub fn is_conflict(&self) -> bool {
        self.reason() == "Conflict"
    }

    /// An object of that name exists.
    pub fn is_already_exists(&self) -> bool {
        self.reason() == "AlreadyExists"
    }

    /// The resource version is too old to go on from: list again.
    pub fn is_gone(&self) -> bool {
        self.code() == Some(410)
    }

    /// The namespace is being deleted and takes no new objects.
    pub fn is_namespace_terminating(&self) -> bool {
        self.has_cause("NamespaceTerminating")
    }

    /// The resource version is ahead of the server's, as after a restore: list again.
    pub(crate) fn is_version_too_large(&self) -> bool {
        self.has_cause("ResourceVersionTooLarge")
    }

    /// A write that failed this way may have been applied, or may still be.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Protocol(_)) || matches!(self.code(), Some(502..=504))
    }

    /// How long the server asked us to wait before the next attempt.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Api(status) = self else { return None };
        let seconds = u64::try_from(status.details.as_ref()?.retry_after_seconds?).ok()?;
        (seconds > 0).then(|| Duration::from_secs(seconds))
    }

    /// Replaces the server's text with its reason and the rejected fields, for a write of a Secret: validation and
    /// admission quote what they reject, in any encoding. The predicates are unaffected.
    #[must_use]
    pub fn redacted(self) -> Self {
        const WITHHELD: &str = "the message is withheld, since it may quote the Secret";
        const HINTS: [&str; 4] =
            ["exceeded quota", "immutable", "admission webhook", "ValidatingAdmissionPolicy"];
        let code = self.code().and_then(|code| StatusCode::from_u16(code).ok());
        match self {
            Self::Api(mut status) => {
                let text = status.message.take().unwrap_or_default();
                let mut parts = vec![code.map_or("rejected".to_owned(), |code| code.to_string())];
                for cause in status.details.iter_mut().flat_map(|details| &mut details.causes).flatten() {
                    cause.message = None;
                    parts.extend(cause.field.clone());
                }
                parts.extend(HINTS.into_iter().filter(|hint| text.contains(hint)).map(str::to_owned));
                parts.dedup();
                status.message = Some(format!("{} ({WITHHELD})", parts.join(", ")));
                Self::Api(status)
            }
            Self::Protocol(_) => Self::Protocol(WITHHELD.to_owned()),
            other => other,
        }
    }

    fn has_cause(&self, reason: &str) -> bool {
        let Self::Api(status) = self else { return false };
        let causes =
            status.details.as_ref().and_then(|details| details.causes.as_deref()).unwrap_or_default();
        causes.iter().any(|cause| cause.reason.as_deref() == Some(reason))
    }

    /// An HTTP error response, whose body need not be a `Status`.
    pub(crate) fn from_response(head: &http::response::Parts, body: &[u8]) -> Self {
        let mut status = match serde_json::from_slice::<Status>(body) {
            Ok(status) if status.code.is_some() => status,
            // A proxy's 404 page must not pass for proof that an object is gone.
            _ if head.status == StatusCode::NOT_FOUND => return Self::from_status_json(body),
            _ => Status {
                code: Some(head.status.as_u16().into()),
                reason: head.status.canonical_reason().map(|reason| reason.replace(' ', "")),
                message: Some(format!("{}: {}", head.status, excerpt(body).trim())),
                ..Default::default()
            },
        };
        let header = head.headers.get(http::header::RETRY_AFTER);
        if let Some(seconds) = header.and_then(|value| value.to_str().ok()?.parse().ok()) {
            status.details.get_or_insert_default().retry_after_seconds = Some(seconds);
        }
        Self::Api(Box::new(status))
    }

    pub(crate) fn from_status_json(json: &[u8]) -> Self {
        match serde_json::from_slice::<Status>(json) {
            Ok(status) => Self::Api(Box::new(status)),
            Err(_) => Self::Protocol(excerpt(json)),
        }
    }
}

fn excerpt(body: &[u8]) -> String {
    String::from_utf8_lossy(&body[..body.len().min(300)]).into_owned()
}

/// `Ok(None)` for an object that does not exist.
pub(crate) fn optional<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_connection_names_its_root_cause_on_both_transports() {
        // Bound but not listening: the port is ours, and refuses.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        for protocol in [crate::Protocol::Grpc, crate::Protocol::Rest] {
            let server = format!("http://{}", socket.local_addr().unwrap());
            let config = crate::Config { server, protocol, user_agent: "test".into(), ..Default::default() };
            let target = crate::Target::of::<k8s_openapi::api::core::v1::Node>().named("a");
            let error = crate::Client::new(&config).unwrap().get(&target).await.unwrap_err();
            assert!(error.to_string().contains("Connection refused"), "{protocol:?}: {error}");
            assert_eq!(process::error_chain(&error), error.to_string(), "no cause is repeated");
            assert!(error.is_connection_refused(), "{protocol:?}: {error:?}");
        }
    }

    #[test]
    fn a_redacted_error_names_the_field_and_quotes_nothing() {
        let status = br#"{"code": 422, "message": "MARKER is immutable",
            "details": {"causes": [{"field": "data", "message": "MARKER"}]}}"#;
        let errors = [&status[..], b"MARKER"].map(|body| Error::from_status_json(body).redacted());
        assert!(errors[0].to_string().starts_with("422 Unprocessable Entity, data, immutable ("));
        assert!(!format!("{errors:?}").contains("MARKER"));
    }

    #[test]
    fn a_plain_text_response_keeps_its_code_but_proves_no_absence() {
        let error = |code: u16| {
            let (head, ()) = http::Response::builder().status(code).body(()).unwrap().into_parts();
            Error::from_response(&head, b"some text")
        };
        assert_eq!((error(429).code(), error(429).reason()), (Some(429), "TooManyRequests"));
        assert!(!error(404).is_not_found());
    }

    #[test]
    fn an_unserved_resource_has_a_status_or_a_page() {
        for (body, expected) in
            [(r#"{"code": 404}"#, true), ("404 page not found\n", true), ("bad gateway", false)]
        {
            assert_eq!(
                Error::from_status_json(body.as_bytes()).is_not_found_or_unserved(),
                expected,
                "{body}"
            );
        }
    }
}
