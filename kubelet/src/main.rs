//! The kubelet: runs its node's pods through a CRI runtime, and reports their status.
//!
//! A layer imports only the layers below it:
//!
//! - `daemon`: builds and starts the parts
//! - `server`: the kubelet API
//! - `managers`: node-wide loops, such as node status, eviction and garbage collection
//! - `pods`: pod workers, their plans, admission, resize, PLEG
//! - `container`: CRI configuration and probes
//! - `settings`: flags and KubeletConfiguration
//! - `images`, `volumes`, `devices`, `plugins`: what a pod needs before it starts
//! - `status`, `node`: pod status; capacity, cgroups and usage
//! - `cri`, `cluster`: clients of the runtime and the API server
//! - `spec`, `host`: functions of a pod's spec; host operations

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
