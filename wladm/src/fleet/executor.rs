//! A host's side of a rollout. The agent starts `wladm execute-order` outside its own service, which an order restarts.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use client::{Client, ListOptions, RawKind, Target};
use futures_util::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use process::Drain;
use tracing::info;

use super::action::{self, Action};
use super::order::{FORMAT, Order, State};
use crate::cluster::{NAMESPACE, record};
use crate::node::Host;
use crate::node::supervisor::Supervisor;
use crate::progress::{Progress, Timeout};
use crate::task::{HostWatch, spawn_restarting};
use crate::{command, files};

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

/// Runs `wladm execute-order`.
pub async fn run(id: &str) -> Result<()> {
    let current = || {
        started()?.filter(|order| order.id == id).with_context(|| format!("{id} is not this host's order"))
    };
    let order = current()?;
    let timeout = Timeout { timeout: order.timeout };
    let report = async |state: State| {
        let write = async || order.report(&Host::open()?.connect().await?, &state).await;
        Progress::new(timeout).until("Reporting to the coordinator", write).await
    };
    report(State::Running).await?;
    // Held through the last report, which must not overwrite that of a later order.
    let lock = action::lock(timeout).await;
    ensure!(current()?.expires > Timestamp::now(), "the order has expired");
    let result = match &lock {
        Ok(_) => perform(&order.action, timeout).await,
        Err(error) => Err(anyhow!("{error:#}")),
    };
    match result {
        Ok(has_changed) => report(State::Done { has_changed }).await,
        Err(error) => report(State::Failed(format!("{error:#}"))).await.and(Err(error)),
    }
}

/// Performs `action`. A worker that fails with a configuration returns its services to their earlier flags, as after a
/// failed upgrade, since the coordinator reverts nothing for it.
async fn perform(action: &Action, timeout: Timeout) -> Result<bool> {
    let host = Host::open()?;
    if host.machine.control_plane || !matches!(action, Action::Configure { .. }) {
        return action.perform(timeout).await;
    }
    // Applying the configuration is also the repair of services that cannot be read.
    let earlier = host.supervisor.installed();
    let Err(error) = action.perform(timeout).await else { return Ok(true) };
    let restore = || {
        let (earlier, _lock) = (earlier?, crate::node::lock()?);
        host.set_converged(false)?;
        host.supervisor.retain(|name| earlier.iter().any(|one| one.name == name))?;
        host.supervisor.start(&earlier)
    };
    restore().with_context(|| format!("{error:#}\nThe rollback failed too"))?;
    bail!("{error:#}\nRolled back: the services of {} have their earlier flags again.", host.machine.name)
}

async fn watch(client: Client, host: Host) -> Result<()> {
    let options = ListOptions { fields: format!("metadata.name={}", record::NAME), ..ListOptions::default() };
    let mut events = client.watch(&Target::of::<Secret>().in_namespace(NAMESPACE), &options).await?;
    while let Some(event) = events.next().await.transpose()? {
        if !matches!(event.kind, RawKind::Added | RawKind::Modified) {
            continue;
        }
        let secret: Secret = client::decode(&event.object)?;
        let Some(order) = Order::find(&secret.data.unwrap_or_default(), Timestamp::now())? else { continue };
        if order.host != host.machine.name || !record_if_new(Path::new(HISTORY), &order.id)? {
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
            order.report(&client, &State::Failed(format!("{error:#}"))).await?;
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

fn started() -> Result<Option<Order>> {
    files::read_optional(Path::new(STARTED))?.map(|text| FORMAT.decode(text.as_bytes(), STARTED)).transpose()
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
