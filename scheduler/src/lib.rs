//! `windlass-scheduler` gives every pod a node.

mod cache;
mod framework;
mod metrics;
mod node;
mod plugins;
mod preemption;
mod queue;
mod run;
mod terms;
#[cfg(test)]
mod tests;

use std::time::Duration;

use client::Client;
use client::leader::{self, Election};
use process::{Drain, Health};

/// How long work in hand may take after the drain has begun.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// Schedules pods until the drain begins; with `leader_elect`, only while it holds the lease.
pub fn start(client: Client, leader_elect: bool, health: Health, drain: &Drain) -> Election {
    let (lease, scheduling) = (leader_elect.then_some("kube-scheduler"), drain.clone());
    leader::start(client, lease, drain, |client| async move { run::run(client, &health, &scheduling).await })
}
