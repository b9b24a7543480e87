//! The OpenTelemetry span of a request to the kubelet API.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use telemetry::Span;

/// Middleware for authorized requests. It omits the query, which holds the command of an exec.
pub(super) async fn record(request: Request, next: Next) -> Response {
    let span = Span::pending();
    let endpoint = request.uri().path().split('/').nth(1).unwrap_or_default();
    span.accept(format_args!("{} /{endpoint}", request.method()), request.headers(), true);
    span.set("url.path", request.uri().path());
    let response = span.scope(next.run(request)).await;
    span.set_status_code(response.status().as_u16());
    response
}
