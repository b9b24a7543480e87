//! `wladm store fence` and `unfence`: the user's choice of which history serves.

use anyhow::{Result, ensure};
use jiff::Timestamp;
use wladm_data::backups::commands;
use wladm_host::node::data_directory::DataDirectory;
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::node::{members, services};
use wladm_host::progress::Progress;
use wladm_host::store::history::survey::Sighting;
use wladm_host::store::history::{LocalHistory, exchange};
use wladm_host::suggestion::suggest;
use wladm_host::text::comma_separated;
use wladm_host::{prompt, setup};

pub(super) async fn fence(host: &Host, yes: bool) -> Result<()> {
    let name = &host.machine.name;
    if !yes {
        let effect = format!("this stops the store member and the API server of {name}, also after a boot");
        prompt::confirm(&format!("Warning: {effect}. "), &format!("{effect}: add --yes to go ahead"))?;
    }
    let rivals = rivals(host, &LocalHistory::of(host)).await;

    let fence = Fence::find(host)?.unwrap_or(Fence { since: Timestamp::now(), successor: None });
    fence.begin(host)?;
    Fence::stop_servers(host)?;
    host.supervisor.restart(services::AGENT)?;

    suggest!("{name} is fenced, and keeps its data. To undo this, run `wladm store unfence` on {name}.");
    if let Some(server) = rivals.iter().find(|rival| !host.cluster.is_witness(&rival.machine.name)) {
        suggest!(
            "If a worker knows only this side, run `{reconnect}` there.",
            reconnect = command!("wladm address reconnect {}", server.machine.address)
        );
    }
    Ok(())
}

/// Also completes a run that was killed after it had removed the fence.
pub(super) async fn unfence(host: &Host, mut progress: Progress) -> Result<()> {
    let name = &host.machine.name;
    let fence = Fence::find(host)?;
    let has_agent = host.supervisor.observe()?.iter().any(|service| service.name == services::AGENT);
    if fence.is_none() && has_agent {
        println!("{name} is not fenced.");
        return Ok(());
    }
    if let Some(failure) = commands::unfinished_restore(host)? {
        anyhow::bail!("{failure}");
    }
    let data = DataDirectory::of(host);
    ensure!(
        data.has_member() || !host.binaries.has_windlass_store(),
        "{} holds no member's data: mount its disk, or restore an archive",
        data.path.display()
    );

    // Otherwise the agent would fence the member again.
    wladm_host::node::renewal::repair(host)?;
    let mut local = LocalHistory::of(host);
    let rivals = rivals(host, &local).await;
    let successor = fence.and_then(|fence| fence.successor).map(|successor| successor.history);
    rivals.iter().map(|rival| rival.history).chain(successor).for_each(|history| local.overrule(history));
    local.save(host)?;

    host.supervisor.retain(|name| name != services::AGENT)?;
    Fence::close(host)?;
    setup::start_services(host, &mut progress).await?;
    progress
        .until("Waiting for the store member", async || members::status(host, &host.machine).await)
        .await?;
    drop(progress);

    println!("{name} serves its own data again. If its fellow members are fenced, unfence them too.");
    if !rivals.is_empty() {
        let names = comma_separated(rivals.iter().map(|rival| &rival.machine.name));
        suggest!(
            "Warning: another history is running. To stop it, run `wladm store fence --yes` on {names}."
        );
    }
    Ok(())
}

/// The running members of other histories.
pub(super) async fn rivals(host: &Host, local: &LocalHistory) -> Vec<Sighting> {
    exchange::survey(host, local).await.iter().flat_map(|survey| survey.rivals().cloned()).collect()
}
