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

mod clock;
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
use tokio::runtime::Builder;

use settings::Settings;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: extremes::Allocator = extremes::Allocator;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the exit waits for blocking threads while one of them may be stuck in a volume.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Far more than the volumes of a full node can hold when they all hang. Logs and stats need the rest.
const MAX_BLOCKING_THREADS: usize = 4096;

fn main() -> anyhow::Result<()> {
    let runtime =
        Builder::new_multi_thread().max_blocking_threads(MAX_BLOCKING_THREADS).enable_all().build()?;
    let result = runtime.block_on(run());

    if volumes::operations::is_any_running() {
        runtime.shutdown_timeout(EXIT_TIMEOUT);
    }
    result
}

async fn run() -> anyhow::Result<()> {
    let settings = Settings::load(process_name::rename()).unwrap_or_else(|error| error.exit());
    process::logging::init(&settings.log);
    process::quarantine_stalls();
    settings.features.apply();
    // The gates may come from a file that is shared with upstream's components.
    if let Err(error) = settings.features.check() {
        tracing::warn!("{error}");
    }
    let trace = |config| telemetry::init(config, "kubelet", ("host.name", settings.node_name()));
    let _tracing = settings.tracing.config().map(trace).transpose()?;
    let drain = Drain::new();
    daemon::start(settings, &drain).await?;
    drain.until_signal(DRAIN_TIMEOUT).await?;
    Ok(())
}
