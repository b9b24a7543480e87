//! `wladm store rebuild`: replaces this host's member by a new one that gets its data from the others. The old member
//! cannot simply start empty: it would forget its votes.

use anyhow::{Context, Result, ensure};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::config::Component;
use wladm_host::node::data_directory::{DataDirectory, aside_name};
use wladm_host::node::host::Host;
use wladm_host::node::members::Store;
use wladm_host::node::{data_links, hardened, services};
use wladm_host::progress::Progress;
use wladm_host::setup;
use wladm_host::store::history::LocalHistory;

const NO_QUORUM: &str = "nothing was changed, because the other members have no quorum to copy from. Run \
    `wladm restore --from-local-data` on a control plane whose data is intact, or else `wladm restore FILE`. \
    On a witness, `wladm backup --from-local-data` writes such a file";

/// Rebuilds the member. After an interruption it starts over, which is safe as the others keep their quorum.
pub(super) async fn run(mut host: Host, mut progress: Progress) -> Result<()> {
    data_links::ensure_present(&host)?;
    let own = host.machine.clone();
    progress.show("Checking the other members");
    ensure!(
        super::fence::rivals(&host, &LocalHistory::of(&host)).await.is_empty(),
        "nothing was changed, because another member has a different history, and this one may be the last of its own: \
         `wladm status` shows the choices"
    );
    wladm_host::store::ensure_intact_copy(&wladm_host::store::statuses(&host).await, &own)?;
    let store = Store::connect(&host, Some(&own.name)).await.context(NO_QUORUM)?;
    host.cluster = ClusterRecord::fetch(&host.connect().await?).await?;
    setup::ensure_still_member(&host, &host.cluster)?;
    progress.step("Removing the member", store.remove(&own)).await?;

    // Uninstalled, not only stopped: a reboot must not start it on half of the data.
    host.supervisor.retain(|name| name != Component::Store.name())?;
    let (data, aside) = (DataDirectory::of(&host), aside_name());
    progress.until("Setting the old data aside", async || data.set_aside(&aside)).await?;
    let add = async || Store::connect(&host, Some(&own.name)).await?.add_learner(&own).await;
    host.store = Some(progress.until("Adding a learner to the store", add).await?);
    host.save()?;
    hardened::write_files(&host)?;
    host.supervisor.start(&[services::component(&host, Component::Store)])?;
    setup::promote_learner(&host, &mut progress).await?;

    // An alarm outlasts the member that raised it.
    let store = Store::connect(&host, None).await?;
    store.disarm(|alarm| store.members.iter().all(|member| member.id != alarm.member_id)).await?;
    setup::own_api_server(&host, &mut progress).await?;
    drop(progress);
    println!("The store member of {} is rebuilt.", own.name);
    let aside = data.path.join(aside);
    if aside.exists() {
        println!("The earlier data is in {}; delete it when you no longer need it.", aside.display());
    }
    Ok(())
}
