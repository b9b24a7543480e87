//! A host's side of a rollout. The agent starts `wladm execute-order` outside its own service, which an order restarts.

use std::path::Path;

use anyhow::{Context, Result};
use client::{Client, ListOptions, RawKind, Target};
use futures_util::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use process::Drain;
use tracing::info;
use wladm_host::cluster::{NAMESPACE, record};
use wladm_host::node::host::Host;
use wladm_host::node::supervisor::Supervisor;
use wladm_host::orders::order::{FORMAT, Order, State};
use wladm_host::task::{HostWatch, spawn_restarting};
use wladm_host::{command, files};

/// The last order that was started.
const STARTED: &str = "/run/windlass/order.json";
/// The IDs of the last orders, a line each. The backup of an upgrade holds that upgrade's order, which must not run
/// again after a restore.
const HISTORY: &str = "/var/lib/windlass/releases/orders";
const MAX_HISTORY: usize = 256;

/// Starts the agent's task.
pub(crate) fn spawn(client: &Client, current: &HostWatch, drain: &Drain) {
    let (client, host) = (client.clone(), current.borrow().clone());
    spawn_restarting(drain, "orders", move || watch(client.clone(), host.clone()));
}

async fn watch(client: Client, host: Host) -> Result<()> {
    let options = ListOptions { fields: format!("metadata.name={}", record::NAME), ..ListOptions::default() };
    let mut events = client.watch(&Target::of::<Secret>().in_namespace(NAMESPACE), &options).await?;
    while let Some(event) = events.next().await.transpose()? {
        if !matches!(event.kind, RawKind::Added | RawKind::Modified) {
            continue;
        }
        let secret: Secret = client::decode(&event.object)?;
        let Some(order) = Order::stored(&secret.data.unwrap_or_default())? else { continue };
        if order.host != host.machine.name || !record_if_new(Path::new(HISTORY), &order.id)? {
            continue;
        }
        if let Err(error) = order.ensure_current(Timestamp::now()) {
            order.report(&host, &client, &State::Failed(format!("{error:#}"))).await?;
            continue;
        }

        info!(
            id = order.id,
            coordinator = order.coordinator,
            action = order.action.verb(),
            "received an order"
        );
        files::write_secret(Path::new(STARTED), FORMAT.encode(&order)?)?;
        if let Err(error) = start(&host, &order.id).await {
            order.report(&host, &client, &State::Failed(format!("{error:#}"))).await?;
        }
    }
    Ok(())
}

/// Adds `id` to the history. Returns false if it is there already.
fn record_if_new(history: &Path, id: &str) -> Result<bool> {
    let known = files::read_optional(history)?.unwrap_or_default();
    if known.lines().any(|one| one == id) {
        return Ok(false);
    }
    let newest: Vec<&str> = std::iter::once(id).chain(known.lines()).take(MAX_HISTORY).collect();
    files::write_public(history, newest.join("\n"))
}

pub fn started() -> Result<Option<Order>> {
    FORMAT.read(Path::new(STARTED))
}

async fn start(host: &Host, id: &str) -> Result<()> {
    let wladm = host.wladm.to_string_lossy();
    match host.supervisor {
        Supervisor::Systemd => {
            let unit = format!("--unit=windlass-order-{id}");
            let arguments = ["--quiet", "--collect", &unit, &wladm, "execute-order", id].map(str::to_owned);
            tokio::task::spawn_blocking(move || command::run("systemd-run", &arguments)).await?.map(drop)
        }
        // A lab's init stops only the main process of a service.
        Supervisor::Lab => {
            let child = tokio::process::Command::new(&host.wladm).args(["execute-order", id]).spawn();
            child.map(drop).with_context(|| format!("cannot run {wladm}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_that_a_restore_brings_back_does_not_run_again() {
        let directory = tempfile::tempdir().unwrap();
        let is_new = |id: &str| record_if_new(&directory.path().join("orders"), id).unwrap();
        assert_eq!(["upgrade", "rollback", "upgrade"].map(is_new), [true, true, false]);
    }
}
