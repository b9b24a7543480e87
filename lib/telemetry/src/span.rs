//! Spans, and the current span of a future.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use http::HeaderMap;
use opentelemetry::trace::{Link, SpanBuilder, SpanKind, SpanRef, Status, TraceContextExt};
use opentelemetry::{Context, KeyValue};

use crate::export::TRACER;
use crate::propagation;

/// Names and attributes are cut to this length, since clients choose them and they wait in a queue.
const MAX_TEXT_BYTES: usize = 1024;

tokio::task_local! {
    static CURRENT: Span;
}

/// A span, which ends when its last clone is dropped. Names and values are formatted only if it is sampled.
#[derive(Clone, Debug, Default)]
pub struct Span(Option<Arc<State>>);

#[derive(Debug)]
struct State {
    start_time: SystemTime,
    context: OnceLock<Context>,
}

impl Span {
    /// The span of a request that has just arrived. It is part of no trace until [`Self::accept`].
    pub fn pending() -> Self {
        Self(
            TRACER.get().map(|_| Arc::new(State { start_time: SystemTime::now(), context: OnceLock::new() })),
        )
    }

    /// Makes a pending span a server span. Only a trusted client's span becomes its parent, and so decides on sampling;
    /// that of any other client is linked.
    pub fn accept(&self, name: impl Display, headers: &HeaderMap, is_trusted: bool) {
        if self.0.is_none() {
            return;
        }
        let remote = propagation::extract(headers);
        let builder = SpanBuilder::default().with_kind(SpanKind::Server);
        if is_trusted {
            return self.start(name, builder, &remote);
        }
        let link = Link::with_context(remote.span().span_context().clone());
        self.start(name, builder.with_links(vec![link]), &Context::new());
    }

    /// Starts a child of the current span, or else a new trace.
    pub fn internal(name: impl Display) -> Self {
        let span = Self::pending();
        if span.0.is_some() {
            span.start(name, SpanBuilder::default(), &current().unwrap_or_default());
        }
        span
    }

    /// Starts the span of an outgoing request, if there is a current span.
    pub fn client(name: impl Display) -> Self {
        let Some(parent) = current() else { return Self::default() };
        let span = Self::pending();
        span.start(name, SpanBuilder::default().with_kind(SpanKind::Client), &parent);
        span
    }

    /// Names this span as the parent in the headers of an outgoing request.
    pub fn inject(&self, headers: &mut HeaderMap) {
        if let Some(context) = self.context() {
            propagation::inject(context, headers);
        }
    }

    /// Makes this the current span while `work` is polled.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Sets a string attribute.
    pub fn set(&self, key: &'static str, value: impl Display) {
        if let Some(span) = self.sampled() {
            span.set_attribute(KeyValue::new(key, truncated(value)));
        }
    }

    /// Records the status code of a response; 5xx is an error.
    pub fn set_status_code(&self, code: u16) {
        if let Some(span) = self.sampled() {
            span.set_attribute(KeyValue::new("http.response.status_code", i64::from(code)));
            if code >= 500 {
                span.set_status(Status::error(""));
            }
        }
    }

    /// Marks the span as failed.
    pub fn fail(&self, error: impl Display) {
        if let Some(span) = self.sampled() {
            span.set_status(Status::error(truncated(error)));
        }
    }

    fn start(&self, name: impl Display, builder: SpanBuilder, parent: &Context) {
        let (Some(state), Some(tracer)) = (&self.0, TRACER.get()) else { return };
        let start = || builder.with_start_time(state.start_time).start_with_context(tracer, parent);
        state.context.get_or_init(|| Context::new().with_span(start()));
        if let Some(span) = self.sampled() {
            span.update_name(truncated(name));
        }
    }

    fn context(&self) -> Option<&Context> {
        self.0.as_ref()?.context.get()
    }

    fn sampled(&self) -> Option<SpanRef<'_>> {
        self.context().map(TraceContextExt::span).filter(|span| span.span_context().is_sampled())
    }
}

fn current() -> Option<Context> {
    CURRENT.try_with(|span| span.context().cloned()).ok().flatten()
}

fn truncated(value: impl Display) -> String {
    let text = value.to_string();
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}
