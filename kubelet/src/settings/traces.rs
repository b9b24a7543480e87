//! The flags behind `tracing` of a KubeletConfiguration.

use clap::{Args, value_parser};
use telemetry::{Collector, Config, MAX_SAMPLING_RATE};

/// Either flag turns tracing on.
#[derive(Args, Clone, Debug)]
pub(crate) struct TracingArgs {
    /// OTLP/gRPC endpoint that OpenTelemetry spans are exported to; localhost:4317 if only the sampling rate is set.
    #[arg(long, value_name = "HOST:PORT")]
    tracing_endpoint: Option<Collector>,
    /// How many of a million traces are recorded, besides those that a client has sampled.
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(..=i64::from(MAX_SAMPLING_RATE)))]
    tracing_sampling_rate_per_million: Option<u32>,
}

impl TracingArgs {
    /// `None` if tracing is off.
    pub(crate) fn config(&self) -> Option<Config> {
        let (endpoint, rate) = (self.tracing_endpoint.clone(), self.tracing_sampling_rate_per_million);
        (endpoint.is_some() || rate.is_some())
            .then(|| Config { endpoint, sampling_rate_per_million: rate.unwrap_or_default() })
    }
}
