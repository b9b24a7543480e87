//! The threads that serve connections, each with a runtime and a pool of its own.

use std::io;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::access_log::AccessLog;
use super::metrics::Metrics;
use super::options::Options;
use super::outcomes::Outcomes;
use super::pool::Pool;

/// The most threads that are started unless a flag asks for more.
const MAX_DEFAULT_THREADS: usize = 8;

/// The state that all worker threads share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) options: Options,
    pub(super) metrics: Metrics,
    pub(super) outcomes: Outcomes,
    pub(super) log: Option<AccessLog>,
}

/// One thread. Each of its connections holds a reference.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) shared: Arc<Shared>,
    pub(super) pool: Pool,
    pub(super) runtime: Handle,
}

/// The worker threads. Dropping this ends them and all their tasks.
#[derive(Debug)]
pub(super) struct Workers {
    /// Never empty.
    pub(super) all: Arc<[Arc<Worker>]>,
    _stop: DropGuard,
}

impl Workers {
    pub(super) fn start(shared: &Arc<Shared>) -> io::Result<Self> {
        let default = || std::thread::available_parallelism().map_or(1, usize::from).min(MAX_DEFAULT_THREADS);
        let count = shared.options.worker_threads.map_or_else(default, usize::from).max(1);
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        let all = (0..count).map(|number| start(shared, number, stop.clone())).collect::<io::Result<_>>()?;
        Ok(Self { all, _stop: guard })
    }
}

/// The worker with the fewest connections.
pub(super) fn least_loaded(workers: &[Arc<Worker>]) -> Arc<Worker> {
    workers.iter().min_by_key(|worker| Arc::strong_count(worker)).expect("there is a worker").clone()
}

fn start(shared: &Arc<Shared>, number: usize, stop: CancellationToken) -> io::Result<Arc<Worker>> {
    let (started, result) = std::sync::mpsc::sync_channel(1);
    let shared = shared.clone();
    // The runtime is built on its thread, since it may not be dropped inside of the caller's.
    std::thread::Builder::new().name(format!("worker-{number}")).spawn(move || {
        let runtime =
            Builder::new_current_thread().enable_all().on_thread_park(allocator::collect_if_due).build();
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(error) => return drop(started.send(Err(error))),
        };
        let pool = Pool::new(&shared.options);
        let worker = Arc::new(Worker { shared, pool, runtime: runtime.handle().clone() });
        let _ = started.send(Ok(worker.clone()));
        runtime.block_on(stop.run_until_cancelled(worker.pool.sweep()));
    })?;
    result.recv().map_err(io::Error::other)?
}
