//! Why the proxy responds itself instead of a backend.

use std::io;

use http::StatusCode;
use serde::Serialize;

use crate::table::Defect;

/// An error response that the proxy generates itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    InvalidHost,
    InvalidPath,
    AmbiguousPath,
    TooManyHeaders,
    RepeatedAuthorization,
    UnsupportedMethod,
    UnsupportedEncoding,
    Misdirected,
    NoRoute,
    InvalidFilter,
    EmptyRewrite,
    InvalidBackend(StatusCode),
    Unsupported(StatusCode),
    NoEndpoints,
    Unreachable,
    BackendFailed,
    BackendTimeout,
    BodyTimeout,
    BodyBroken,
    BodyTooLarge,
    NoCertificate,
    InvalidCertificate(Defect),
    WrongSubject,
    NoClientCa,
    Unauthorized,
    Forbidden,
    AuthenticationFailed,
    RateLimited,
    Loop,
    RetriesExhausted,
}

/// Why an attempt got no response from an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum BackendError {
    ConnectionRefused,
    ConnectTimeout,
    /// The endpoint's address has no route.
    HostUnreachable,
    /// The handshake or the verification of the certificate failed.
    TlsFailed,
    /// The response is of another protocol.
    NotHttp,
    ConnectionClosed,
}

impl BackendError {
    pub(super) fn of_connection(error: &io::Error, uses_tls: bool) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::ConnectionRefused,
            io::ErrorKind::TimedOut => Self::ConnectTimeout,
            io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => Self::HostUnreachable,
            _ if uses_tls => Self::TlsFailed,
            _ => Self::ConnectionClosed,
        }
    }

    pub(super) fn of_request(error: &hyper::Error) -> Self {
        if error.is_parse() { Self::NotHttp } else { Self::ConnectionClosed }
    }
}

impl Failure {
    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::InvalidHost
            | Self::InvalidPath
            | Self::AmbiguousPath
            | Self::RepeatedAuthorization
            | Self::NoCertificate
            | Self::InvalidCertificate(_)
            | Self::BodyBroken => StatusCode::BAD_REQUEST,
            Self::TooManyHeaders => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::UnsupportedMethod | Self::UnsupportedEncoding => StatusCode::NOT_IMPLEMENTED,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::InvalidFilter | Self::EmptyRewrite => StatusCode::INTERNAL_SERVER_ERROR,
            Self::InvalidBackend(status) | Self::Unsupported(status) => status,
            Self::NoEndpoints => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unreachable | Self::BackendFailed => StatusCode::BAD_GATEWAY,
            Self::BackendTimeout => StatusCode::GATEWAY_TIMEOUT,
            Self::BodyTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden | Self::WrongSubject | Self::NoClientCa => StatusCode::FORBIDDEN,
            Self::AuthenticationFailed => StatusCode::INTERNAL_SERVER_ERROR,
            Self::RateLimited | Self::RetriesExhausted => StatusCode::SERVICE_UNAVAILABLE,
            Self::Loop => StatusCode::LOOP_DETECTED,
        }
    }

    /// The title of nginx's page for the status, which monitors look for.
    pub(super) fn nginx_title(self) -> String {
        let status = self.status();
        let words = match status {
            StatusCode::UNAUTHORIZED => "Authorization Required",
            StatusCode::PAYLOAD_TOO_LARGE => "Request Entity Too Large",
            StatusCode::SERVICE_UNAVAILABLE => "Service Temporarily Unavailable",
            StatusCode::GATEWAY_TIMEOUT => "Gateway Time-out",
            _ => status.canonical_reason().unwrap_or_default(),
        };
        format!("{} {words}", status.as_u16())
    }

    /// The response's body, the access log's `error` and a metric's label. It reveals nothing of the cluster.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::InvalidHost => "invalid host",
            Self::InvalidPath => "invalid path",
            Self::AmbiguousPath => "ambiguous path",
            Self::TooManyHeaders => "too many headers",
            Self::RepeatedAuthorization => "repeated authorization header",
            Self::UnsupportedMethod => "unsupported method",
            Self::UnsupportedEncoding => "unsupported transfer encoding",
            Self::Misdirected => "misdirected request",
            Self::NoRoute => "no route",
            Self::InvalidFilter => "invalid filter",
            Self::EmptyRewrite => "rewritten to an empty path",
            Self::InvalidBackend(_) => "invalid backend",
            Self::Unsupported(_) => "unsupported configuration",
            Self::NoEndpoints => "no endpoints",
            Self::Unreachable => "backend unreachable",
            Self::BackendFailed => "backend failed",
            Self::BackendTimeout => "backend timeout",
            Self::BodyTimeout => "request body timeout",
            Self::BodyBroken => "invalid request body",
            Self::BodyTooLarge => "request body too large",
            // nginx's words for these three, which clients and their manuals know.
            Self::NoCertificate => "No required SSL certificate was sent",
            Self::InvalidCertificate(_) => "The SSL certificate error",
            Self::WrongSubject => "client certificate unauthorized",
            Self::NoClientCa => "client certificates cannot be verified",
            Self::Unauthorized => "unauthorized",
            Self::Forbidden => "forbidden",
            Self::AuthenticationFailed => "authentication service failed",
            Self::RateLimited => "rate limited",
            Self::Loop => "routing loop",
            Self::RetriesExhausted => "retries exhausted",
        }
    }

    /// The `grpc-status` for this failure.
    pub(super) fn grpc_status(self) -> &'static str {
        const PERMISSION_DENIED: &str = "7";
        const UNAUTHENTICATED: &str = "16";
        const UNIMPLEMENTED: &str = "12";
        const INTERNAL: &str = "13";
        const UNAVAILABLE: &str = "14";
        match self {
            Self::Forbidden | Self::WrongSubject | Self::NoClientCa => PERMISSION_DENIED,
            Self::Unauthorized | Self::NoCertificate | Self::InvalidCertificate(_) => UNAUTHENTICATED,
            Self::NoRoute => UNIMPLEMENTED,
            Self::Misdirected => UNAVAILABLE,
            _ if self.status().is_server_error() => UNAVAILABLE,
            _ => INTERNAL,
        }
    }
}
