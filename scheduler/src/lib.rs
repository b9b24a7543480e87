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
use process::{Drain, Health};

/// How long work in hand may take after the drain has begun.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// Schedules pods until the drain begins; with `leader_elect`, only while it holds the lease.
pub fn start(client: Client, leader_elect: bool, health: Health, drain: &Drain) {
    let scheduling = drain.clone();
    drain.spawn_until_drain("scheduler", async move {
        if leader_elect {
            client::leader::lead(&client, "kube-scheduler", &scheduling).await;
        }
        run::run(client, &health, &scheduling).await;
    });
}
