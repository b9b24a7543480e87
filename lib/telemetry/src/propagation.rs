//! The W3C Trace Context headers, `traceparent` and `tracestate`.

use std::collections::HashMap;

use http::HeaderMap;
use opentelemetry::Context;
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry_sdk::propagation::TraceContextPropagator;

const HEADERS: [&str; 2] = ["traceparent", "tracestate"];
/// A longer header is ignored. This is the length that the specification asks to pass on.
const MAX_HEADER_BYTES: usize = 512;

/// The client's trace context; an empty one if the headers are absent or malformed.
pub(crate) fn extract(headers: &HeaderMap) -> Context {
    let field = |name: &str| {
        let value = headers.get(name).filter(|value| value.len() <= MAX_HEADER_BYTES)?;
        Some((name.to_owned(), value.to_str().ok()?.to_owned()))
    };
    let fields: HashMap<_, _> = HEADERS.into_iter().filter_map(field).collect();
    TraceContextPropagator::new().extract_with_context(&Context::new(), &fields)
}

/// Replaces the trace context of an outgoing request.
pub(crate) fn inject(context: &Context, headers: &mut HeaderMap) {
    let mut fields = HashMap::new();
    TraceContextPropagator::new().inject_context(context, &mut fields);
    for name in HEADERS {
        match fields.get(name).filter(|value| !value.is_empty()).and_then(|value| value.parse().ok()) {
            Some(value) => headers.insert(name, value),
            None => headers.remove(name),
        };
    }
}
