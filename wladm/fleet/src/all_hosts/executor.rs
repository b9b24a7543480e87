//! `wladm execute-order`: performs the order that this host's agent has received.

use std::fs::File;

use anyhow::{Context, Result, anyhow, bail};
use jiff::Timestamp;
use wladm_agent::orders::started;
use wladm_host::node::host::Host;
use wladm_host::operation::{self, Lock};
use wladm_host::orders::action::{self, Action};
use wladm_host::orders::order::{Order, State};
use wladm_host::progress::{Progress, Timeout};

/// Runs `wladm execute-order`.
pub async fn run(id: &str) -> Result<()> {
    let current = || {
        started()?.filter(|order| order.id == id).with_context(|| format!("{id} is not this host's order"))
    };
    let order = current()?;
    let timeout = Timeout { timeout: order.timeout };
    let report = async |state: State| {
        let write = async || {
            let host = Host::open()?;
            order.report(&host, &host.connect().await?, &state).await
        };
        Progress::new(timeout).until("Reporting to the coordinator", write).await
    };
    report(State::Running).await?;
    // Held through the last report, which must not overwrite that of a later order.
    let lock = lock(&order, timeout).await;
    let result = match (current()?.ensure_current(Timestamp::now()), &lock) {
        (Ok(()), Ok(_)) => perform(&order.action, timeout).await,
        (Ok(()), Err(error)) => Err(anyhow!("{error:#}")),
        (Err(expired), _) => Err(expired),
    };
    match result {
        Ok(has_changed) => report(State::Done { has_changed }).await,
        Err(error) => report(State::Failed(format!("{error:#}"))).await.and(Err(error)),
    }
}

async fn lock(order: &Order, timeout: Timeout) -> Result<(Lock, File)> {
    let holder = order.holder.as_ref().context("the order is of a release that is too old")?;
    let share = operation::join(holder, timeout).await?;
    let step = action::lock(timeout).await?;

    // A host that was off may receive the order of a killed command long after another command has run.
    operation::ensure_not_superseded(holder).await?;
    Ok((share, step))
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
        let (earlier, _lock) = (earlier?, wladm_host::node::lock()?);
        host.set_converged(false)?;
        host.supervisor.retain(|name| earlier.iter().any(|one| one.name == name))?;
        host.supervisor.start(&earlier)
    };
    restore().with_context(|| format!("{error:#}\nThe rollback failed too"))?;
    bail!("{error:#}\nRolled back: the services of {} have their earlier flags again.", host.machine.name)
}
