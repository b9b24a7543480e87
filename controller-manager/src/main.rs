//! The `windlass-controller-manager` process: flags, logs, the operators' port and signals.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use process::{Drain, Health, logging};
use tokio::runtime::{Builder, Handle};
use windlass_controller_manager::{ControllerManager, DRAIN_LIMIT};

/// With the system's allocator, the C library took two fifths of the time while Deployments were created.
#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

/// The default address for health checks and metrics.
const OPS_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), defaults::port::CONTROLLER_MANAGER_OPS);
/// Reconciles run on tokio's blocking threads, which take turns and each have a heap. At tokio's 10 s, the threads of the
/// largest burst would never exit.
const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(250);

/// This runtime holds the Lease and serves health; the controllers have one of their own.
#[tokio::main(worker_threads = 1)]
async fn main() -> anyhow::Result<()> {
    let workers = Builder::new_multi_thread()
        .enable_all()
        .thread_keep_alive(THREAD_KEEP_ALIVE)
        .on_thread_park(allocator::collect_if_due)
        .build()?;
    process::count_tasks("workers", workers.handle());
    let result = run(workers.handle()).await;
    workers.shutdown_background();
    result
}

/// Calls `make` within `runtime`. A client's connections run on the runtime that it was made on.
fn within<T>(runtime: &Handle, make: impl FnOnce() -> T) -> T {
    let _entered = runtime.enter();
    make()
}

async fn run(workers: &Handle) -> anyhow::Result<()> {
    let manager = within(workers, || ControllerManager::from_args(std::env::args_os()))?;
    let (api, ops, log) = manager.process_args();
    logging::init(log);
    process::quarantine_stalls();
    let connect = || api.client("windlass-controller-manager");
    let (client, worker_client) = (connect()?, within(workers, connect)?);
    let (drain, health) = (Drain::new(), Health::new());
    ops.serve(OPS_ADDRESS, health.clone(), &drain).await?;
    manager.secure_port().serve(&client, &health, &drain).await?;
    let election = manager.start(client, (workers.clone(), worker_client), health, &drain);
    Ok(election.until_signal(DRAIN_LIMIT).await?)
}
