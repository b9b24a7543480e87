//! Recovery from the NOSPACE alarm. As in etcd, it limits the whole store to reads and deletes until it is disarmed,
//! and the next write raises it again if the member that receives it is still over its quota.

use anyhow::{Context, Result, bail, ensure};
use proto::etcd::kv_client::KvClient;
use proto::etcd::maintenance_client::MaintenanceClient;
use proto::etcd::{AlarmType, CompactionRequest, DefragmentRequest};
use wladm_host::config::Component;
use wladm_host::node::host::Host;
use wladm_host::node::members::{self, Store};
use wladm_host::node::{crash_loop, hardened, services};
use wladm_host::progress::Progress;
use wladm_host::store::{QUOTA_WARNING, RAISE_QUOTA, has_alarm, responding, statuses, usage, uses};
use wladm_host::text::comma_separated;

/// Runs `wladm store recover`.
pub(crate) async fn recover(host: &Host, mut progress: Progress) -> Result<()> {
    progress.step("Compacting the history", compact(host)).await?;
    for machine in host.cluster.store_members() {
        // The linearizable read also makes sure that this member has applied the compaction.
        if let Err(error) = Store::through(host, machine).await {
            progress.note(&format!("Skipping {error:#}"));
            continue;
        }
        let defragment = async {
            let mut client = MaintenanceClient::new(members::channel(host, machine)?);
            client.defragment(DefragmentRequest {}).await.with_context(|| machine.name.clone())
        };
        progress.step(&format!("Defragmenting {}", machine.name), defragment).await?;
    }
    let all = statuses(host).await;
    if let Some((machine, status)) = responding(&all).find(|(_, status)| uses(status, 100)) {
        bail!(
            "without its history, {} still holds {}: delete objects and run this again, or {RAISE_QUOTA}",
            machine.name,
            usage(status)
        );
    }
    Store::connect(host, None).await?.disarm(|alarm| alarm.alarm() == AlarmType::Nospace).await?;
    drop(progress);
    for (machine, status) in responding(&all) {
        println!("{} holds {}.", machine.name, usage(status));
    }
    println!("The NOSPACE alarm is off.");
    if responding(&all).any(|(_, status)| uses(status, QUOTA_WARNING)) {
        println!("It will soon be raised again: delete objects and run this again, or {RAISE_QUOTA}.");
    }
    Ok(())
}

/// The first step of `wladm config apply` while the alarm is raised, when no other service stays up and the record
/// cannot be written: restarts this host's member with its new flags, and disarms once all members fit their quota.
pub(crate) async fn apply_during_alarm(host: &Host, before: &Host, progress: &mut Progress) -> Result<()> {
    let own = async || members::status(host, &host.machine).await;
    if !host.machine.control_plane || !own().await.is_ok_and(|status| has_alarm(&status, AlarmType::Nospace))
    {
        return Ok(());
    }
    restart_member(host).await?;
    // After a linearizable read the member has replayed its log, and reports its whole size.
    let caught_up = progress.until("Waiting for the store", async || {
        Store::through(host, &host.machine).await?;
        own().await
    });
    let fits = crash_loop::abort_on(host.supervisor, caught_up).await.and_then(|status| {
        let usage = usage(&status);
        ensure!(
            !uses(&status, 100),
            "the store holds {usage}: run `wladm store recover`, or set a higher quota"
        );
        Ok(())
    });
    if fits.is_err() {
        restart_member(before).await?;
        return fits.context("the store rejects writes, so nothing was changed");
    }
    let all = statuses(host).await;
    let full = comma_separated(responding(&all).filter(|(_, one)| uses(one, 100)).map(|(one, _)| &one.name));
    ensure!(
        full.is_empty(),
        "this host's store member has the new quota, but others are still over theirs: run the same command, with \
         the same file, on {full}. The last run stores the configuration"
    );
    let disarm =
        async || Store::connect(host, None).await?.disarm(|one| one.alarm() == AlarmType::Nospace).await;
    progress.until("Disarming the store's alarm", disarm).await
}

async fn restart_member(host: &Host) -> Result<()> {
    hardened::write_files(host)?;
    host.supervisor.start_in_background(vec![services::component(host, Component::Store)]).await
}

/// Compacts to the current revision. The API servers cannot while the alarm is raised: they first write a key.
async fn compact(host: &Host) -> Result<()> {
    let store = Store::connect(host, None).await?;
    let request = CompactionRequest { revision: store.revision().await?, physical: true };
    match KvClient::new(store.channel).compact(request).await {
        // There is no history since the last compaction.
        Err(status) if status.code() == tonic::Code::OutOfRange => Ok(()),
        Err(status) => bail!("cannot compact the store: {}; see `wladm store status`", status.message()),
        Ok(_) => Ok(()),
    }
}
