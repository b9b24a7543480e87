//! A control plane's tasks that end a move whose command has died, and follow the moves that a restore has forgotten,
//! so that no pod waits for an administrator.

use std::time::Duration;

use anyhow::Result;
use client::{Client, ListOptions, Target};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume};
use process::Drain;
use tracing::info;

use super::mover::{self, Mover};
use crate::backups::blocking::detached;
use crate::cluster::NAMESPACE;
use crate::progress::Timeout;
use crate::task::{HostWatch, spawn_restarting};
use crate::volumes::backup::stop;
use crate::volumes::journal::{self, Journal, Purpose};
use crate::volumes::location::{RESPONSE_TIMEOUT, Survey};
use crate::volumes::model::UNVERIFIED;
use crate::volumes::recover::repair::{self, Repairer};

const INTERVAL: Duration = Duration::from_secs(2);
const VERIFY_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn spawn(client: &Client, current: &HostWatch, drain: &Drain) {
    spawn_restarting(drain, "volume-verify", {
        let client = client.clone();
        let current = current.clone();
        move || verify(client.clone(), current.clone())
    });

    let client = client.clone();
    let current = current.clone();
    spawn_restarting(drain, "volume-move", move || watch(client.clone(), current.clone()));
}

/// Polls the nodes' reports for as long as a volume is unverified, since its nodes may return days after the restore.
async fn verify(client: Client, current: HostWatch) -> Result<()> {
    let options = ListOptions { labels: UNVERIFIED.to_owned(), ..ListOptions::default() };
    let volumes = Target::of::<PersistentVolume>();
    crate::cluster::watch::next_change(&mut client.watch(&volumes, &options).await?).await?;

    while !client.list(&volumes, &options).await?.items.is_empty() {
        let host = current.borrow().clone();
        if repair::has_work(&Survey::read(&host, &client).await?) {
            let repair = async move || {
                let client = host.connect().await?;
                // A command may be at work.
                let Ok(repairer) = Repairer::open(&host, &client) else { return Ok(()) };
                repairer.run(RESPONSE_TIMEOUT, |line| info!("{line}")).await.map(drop)
            };
            detached(move || crate::block_on(repair())).await?;
        }
        tokio::time::sleep(VERIFY_INTERVAL).await;
    }
    Ok(())
}

async fn watch(client: Client, current: HostWatch) -> Result<()> {
    let options =
        ListOptions { fields: format!("metadata.name={}", journal::NAME), ..ListOptions::default() };
    let mut events = client.watch(&Target::of::<ConfigMap>().in_namespace(NAMESPACE), &options).await?;
    while events.next().await.transpose()?.is_some() {
        while let Some(journal) = Journal::load(&client).await? {
            let host = current.borrow().clone();
            if matches!(journal.purpose(), Purpose::BackupStop { .. }) {
                // This needs no port, which the next backup may hold.
                stop::end_if_abandoned(&host, &client, journal).await?;
            } else if !mover::is_attended(&host, &client, &journal).await?
                && let Ok(lock) = mover::lock()
            {
                let end = async move || {
                    // Ending a move waits for no pod.
                    Mover::with_lock(&host, &host.connect().await?, Timeout { timeout: 0 }, lock)
                        .await
                        .map(drop)
                };
                detached(move || crate::block_on(end())).await?;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
    Ok(())
}
