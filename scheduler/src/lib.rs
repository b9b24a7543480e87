//! `windlass-scheduler` assigns pods to nodes, as kube-scheduler, and can scale node groups, as cluster-autoscaler.
//!
//! - `run`: scheduling and binding cycles, event handlers
//! - `queue`, `groups`: pending pods and pod groups
//! - `cache`, `node`: nodes and their pods
//! - `framework`, `plugins`, `extenders`: filters and scores
//! - `preemption`, `devices`: victims and device allocation
//! - `live`: updates that keep unknown fields
//! - `config`, `profile`: KubeSchedulerConfiguration
//! - `autoscaler`: scales node groups with the same filters

mod autoscaler;
mod cache;
mod config;
mod devices;
mod extenders;
mod framework;
mod groups;
mod live;
mod metrics;
mod node;
mod plugins;
mod preemption;
mod profile;
mod queue;
mod run;
#[cfg(test)]
mod tests;
mod unserved;

use std::time::Duration;

use client::Client;
use client::leader::{self, Election, LeaseOptions};
use process::{Drain, Health};

pub use crate::autoscaler::AutoscalerArgs;
pub use crate::config::{Config, ConfigError};
pub use crate::run::SYNC_CHECK;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: extremes::Allocator = extremes::Allocator;

/// The Lease that schedulers compete for, unless flags name another.
pub const LEASE: &str = "kube-scheduler";

/// How long running work may take after the drain has begun.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// Schedules pods until the drain begins, and with a `lease` only while it holds that. The node autoscaler runs under
/// the same Lease if its flags name a provider.
///
/// Both run on `runtime`, with a client that was made on it. A long attempt then delays neither the Lease nor health
/// checks.
pub fn start(
    client: Client,
    (runtime, worker): (tokio::runtime::Handle, Client),
    lease: Option<LeaseOptions>,
    config: Config,
    autoscaler: AutoscalerArgs,
    health: Health,
    drain: &Drain,
) -> Election {
    let scheduling = drain.clone();
    // The Lease fences no call to a cloud provider or to a binding extender.
    let is_fenced = !autoscaler.is_enabled() && !config.settings.extenders.binds();
    let lease = lease.map(|lease| lease.resumable(is_fenced).warm_standby(!config.delays_cache));
    leader::start(client, lease, drain, |leader| async move {
        let (client, drain, _entered) = (worker.fenced_like(&leader), scheduling.clone(), runtime.enter());
        scheduling.spawn_until_drain("leader", async move {
            run::run(client, config.settings, autoscaler, &health, &drain).await
        });
    })
}
