//! How long a call over SSH may take, and how much it may print. Nothing that the host prints extends either.

use std::time::Duration;

use wladm_host::cluster_file::HostSpec;
use wladm_host::progress::Timeout;

use super::remote::Request;

/// For the login, sudo and the probes, which do not follow `--timeout`.
const BASE_TIME: Duration = Duration::from_mins(2);
/// A query may wait for two locks.
const QUERY_TIMEOUTS: u32 = 2;
/// A change waits for each service in turn, and may roll back.
const CHANGE_TIMEOUTS: u32 = 10;
/// Only a worker itself could say how far its copy is. A copy that takes longer still completes on the host.
const WORKER_COPY_TIMEOUTS: u32 = 40;
/// For a control plane's work that grows with the data or the hosts. It bounds each part of that work itself.
const LONG_TIME: Duration = Duration::from_hours(7 * 24);
const MAX_HOST_BYTES: u64 = 4 << 20;
const MAX_CLUSTER_BYTES: u64 = 32 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub time: Duration,
    /// For each of the two output streams.
    pub output_bytes: u64,
}

impl Limits {
    /// For a call that changes no service.
    pub(super) fn of_query(timeout: Timeout) -> Self {
        Self::of_timeouts(QUERY_TIMEOUTS, timeout)
    }

    pub(super) fn of(request: &Request, host: &HostSpec, timeout: Timeout) -> Self {
        let long = Self { time: LONG_TIME, output_bytes: MAX_CLUSTER_BYTES };
        match request {
            Request::InspectCluster { .. } => {
                Self { output_bytes: MAX_CLUSTER_BYTES, ..Self::of_query(timeout) }
            }
            // Only the leader gets these.
            Request::ConfigureAll { .. } | Request::Remove { .. } => long,
            Request::Run(arguments) if arguments.first().is_some_and(|command| command == "node") => long,
            Request::ChangeStorage(_) if host.has_store() => long,
            Request::ChangeStorage(_) => Self::of_timeouts(WORKER_COPY_TIMEOUTS, timeout),
            Request::Ensure(_) | Request::Stage(_) | Request::Receive(..) => Self::of_query(timeout),
            _ if request.is_inspection() => Self::of_query(timeout),
            _ => Self::of_timeouts(CHANGE_TIMEOUTS, timeout),
        }
    }

    fn of_timeouts(count: u32, Timeout { timeout }: Timeout) -> Self {
        let time = Duration::from_secs(timeout).saturating_mul(count).min(LONG_TIME);
        Self { time: BASE_TIME + time, output_bytes: MAX_HOST_BYTES }
    }
}
