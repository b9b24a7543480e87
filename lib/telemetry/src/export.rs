//! The tracer of this process, which exports batches of spans from a thread of its own.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::WithTonicConfig;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter};
use tracing::{info, warn};

use crate::config::{Config, MAX_SAMPLING_RATE};

const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the last spans may delay a shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) static TRACER: OnceLock<SdkTracer> = OnceLock::new();

/// An `OTEL_*` environment variable is invalid.
#[derive(Debug, thiserror::Error)]
#[error("cannot create the OTLP exporter")]
pub struct InitError(#[from] opentelemetry_otlp::ExporterBuildError);

/// Turns tracing on. `instance` is the resource attribute that tells replicas of `service` apart.
pub fn init(
    config: Config,
    service: &'static str,
    instance: (&'static str, String),
) -> Result<Provider, InitError> {
    let mut exporter = opentelemetry_otlp::SpanExporter::builder().with_tonic();
    if let Some(collector) = config.endpoint {
        let endpoint = collector.0.connect_timeout(EXPORT_TIMEOUT).timeout(EXPORT_TIMEOUT);
        exporter = exporter.with_channel(endpoint.connect_lazy());
    }
    let ratio = f64::from(config.sampling_rate_per_million) / f64::from(MAX_SAMPLING_RATE);
    let resource = Resource::builder().with_service_name(service);
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(LoggingExporter { inner: exporter.build()?, is_failing: AtomicBool::new(false) })
        .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio))))
        .with_resource(resource.with_attribute(KeyValue::new(instance.0, instance.1)).build())
        .build();
    TRACER.get_or_init(|| provider.tracer("windlass"));
    Ok(Provider(provider))
}

/// Keeps tracing on. Dropping it blocks briefly to export the last spans, so `main` holds it until after the drain.
#[derive(Debug)]
#[must_use]
pub struct Provider(SdkTracerProvider);

impl Drop for Provider {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            warn!(%error, "cannot export the last spans");
        }
    }
}

/// Logs when exports begin to fail, and when they recover.
#[derive(Debug)]
struct LoggingExporter {
    inner: opentelemetry_otlp::SpanExporter,
    is_failing: AtomicBool,
}

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.inner.export(batch).await;
        match (&result, self.is_failing.swap(result.is_err(), Ordering::Relaxed)) {
            (Err(error), false) => {
                warn!(%error, "cannot export spans; dropping them until the collector responds")
            }
            (Ok(()), true) => info!("the collector accepts spans again"),
            _ => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}
