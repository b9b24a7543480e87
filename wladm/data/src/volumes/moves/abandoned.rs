//! A control plane's tasks that end the moves and stops whose commands have died or given up, so that no pod waits for
//! an administrator.

use std::time::{Duration, Instant};

use anyhow::Result;
use client::{Client, Key, ListOptions, Target};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use process::Drain;
use tracing::{debug, info, warn};
use wladm_host::cluster::watch::next_change;
use wladm_host::cluster::{self, NAMESPACE};
use wladm_host::node::host::Host;
use wladm_host::progress::Timeout;
use wladm_host::task::{HostWatch, spawn_restarting};

use super::coordinator;
use super::live::Live;
use super::mover::{self, Mover};
use crate::blocking::detached;
use crate::volumes::journal::{self, DEFERRED, Journal};
use crate::volumes::locks;
use crate::volumes::moves::stop;

const INTERVAL: Duration = Duration::from_secs(2);
const DEFERRED_INTERVAL: Duration = Duration::from_secs(5);
/// Ending a move waits for no pod.
const NO_WAIT: Timeout = Timeout { timeout: 0 };

pub fn spawn(client: &Client, current: &HostWatch, drain: &Drain) {
    spawn_restarting(drain, "deferred-moves", {
        let client = client.clone();
        let current = current.clone();
        move || watch_deferred(client.clone(), current.clone())
    });

    let client = client.clone();
    let current = current.clone();
    spawn_restarting(drain, "volume-move", move || watch(client.clone(), current.clone()));
}

async fn watch(client: Client, current: HostWatch) -> Result<()> {
    let options =
        ListOptions { fields: format!("metadata.name={}", journal::NAME), ..ListOptions::default() };
    let mut events = client.watch(&Target::of::<ConfigMap>().in_namespace(NAMESPACE), &options).await?;
    while events.next().await.transpose()?.is_some() {
        while let Some(journal) = Journal::load(&client).await? {
            let host = current.borrow().clone();
            if journal.is_backup_stop() {
                stop::end_if_abandoned(&host, &client, journal).await?;
            } else if !mover::is_attended(&host, &client, &journal).await?
                && let Ok(lock) = locks::moves()
            {
                let end = async move || {
                    Mover::with_lock(&host, &host.connect().await?, NO_WAIT, lock).await.map(drop)
                };
                detached(move || wladm_host::block_on(end())).await?;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
    Ok(())
}

/// Polls for as long as a move is deferred. This takes no lock, since its node may never respond.
async fn watch_deferred(client: Client, current: HostWatch) -> Result<()> {
    let options = ListOptions { labels: DEFERRED.to_owned(), ..ListOptions::default() };
    let mut events = client.watch(&Target::of::<ConfigMap>().in_namespace(NAMESPACE), &options).await?;
    while next_change(&mut events).await?.is_some() {
        while !Journal::list_deferred(&client).await?.is_empty() {
            let host = current.borrow().clone();
            let started = Instant::now();
            detached(move || wladm_host::block_on(end_deferred(&host))).await?;

            // A node that is stuck has taken long, and gets as much rest.
            tokio::time::sleep(DEFERRED_INTERVAL + started.elapsed()).await;
        }
    }
    Ok(())
}

async fn end_deferred(host: &Host) -> Result<()> {
    let client = host.connect().await?;
    let live = Live::new(host, &client, NO_WAIT);

    for listed in Journal::list_deferred(&client).await? {
        // An earlier move's node may have taken long, and the user may have chosen other data meanwhile.
        let current = Journal::list_deferred(&client).await?.into_iter().find(|other| other.id == listed.id);
        let Some(mut journal) = current else { continue };
        let awaited = client.api::<Node>().get(&Key::new("", journal.awaited_node())).await?;
        if awaited.is_some_and(|node| !cluster::is_ready(&node)) && !has_lost_node(&client, &journal).await?
            || mover::is_attended(host, &client, &journal).await?
            || Journal::is_moving_on(&client, &[&journal.source, &journal.target]).await?
        {
            continue;
        }

        let end = async {
            coordinator::publish(&live, &mut journal).await?;
            coordinator::clean_up(&live, &journal).await
        };
        match end.await {
            Ok(None) => info!(journal.source, journal.target, "ended a deferred move"),
            Ok(Some(loss)) => warn!("{loss}"),
            Err(error) => {
                debug!("cannot end a deferred move yet: {error:#}");
                if journal.is_installed && !listed.is_installed {
                    journal.save(&client).await?;
                }
            }
        }
    }
    Ok(())
}

/// Whether one of the move's nodes was removed, so that the other's step may no longer be due.
async fn has_lost_node(client: &Client, journal: &Journal) -> Result<bool> {
    let nodes = client.api::<Node>();
    Ok(nodes.get(&Key::new("", &journal.source)).await?.is_none()
        || nodes.get(&Key::new("", &journal.target)).await?.is_none())
}
