//! The kubelet: runs its node's pods through a CRI runtime, and reports their status.

mod cluster;
mod container;
mod cri;
mod daemon;
mod devices;
mod error;
mod host;
mod images;
mod managers;
mod metrics;
mod node;
mod plugins;
mod pods;
mod process_name;
mod server;
mod settings;
mod spec;
mod status;
mod volumes;

use std::time::Duration;

use process::Drain;

use settings::Settings;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: extremes::Allocator = extremes::Allocator;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let settings = Settings::load(process_name::rename()).unwrap_or_else(|error| error.exit());
    process::logging::init(&settings.log);
    process::quarantine_stalls();
    settings.features.apply();
    let trace = |config| telemetry::init(config, "kubelet", ("host.name", settings.node_name()));
    let _tracing = settings.tracing.config().map(trace).transpose()?;
    let drain = Drain::new();
    daemon::start(settings, &drain).await?;
    drain.until_signal(DRAIN_TIMEOUT).await?;
    Ok(())
}
