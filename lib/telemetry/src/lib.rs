//! OpenTelemetry tracing for the API server and the kubelet. Upstream: `component-base/tracing`.
//!
//! Until [`init`] is called, a [`Span`] is empty and allocates nothing.

mod config;
mod export;
mod propagation;
mod span;

pub use config::{Collector, Config, MAX_SAMPLING_RATE};
pub use export::{InitError, Provider, init};
pub use span::Span;
