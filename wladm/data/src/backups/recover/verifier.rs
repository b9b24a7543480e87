//! A control plane's task that compares unverified volumes with the disks, and so follows the moves that a restore has
//! forgotten.

use std::time::Duration;

use anyhow::Result;
use client::{Client, ListOptions, Target};
use k8s_openapi::api::core::v1::PersistentVolume;
use tracing::info;
use wladm_host::task::HostWatch;

use super::repair::{self, Repairer};
use crate::backups::survey::{RECONNECT_TIMEOUT, RESPONSE_TIMEOUT, Survey};
use crate::blocking::detached;
use crate::volumes::locks;
use crate::volumes::model::{UNVERIFIED, Volume};

const VERIFY_INTERVAL: Duration = Duration::from_secs(10);

/// Polls the nodes' reports for as long as a volume is unverified, since its nodes may return days after the restore.
pub async fn run(client: Client, current: HostWatch) -> Result<()> {
    let options = ListOptions { labels: UNVERIFIED.to_owned(), ..ListOptions::default() };
    let volumes = Target::of::<PersistentVolume>();
    wladm_host::cluster::watch::next_change(&mut client.watch(&volumes, &options).await?).await?;

    while !client.list(&volumes, &options).await?.items.is_empty() {
        let host = current.borrow().clone();
        let survey = Survey::read(&host, &client).await?;
        if locks::moves().is_ok() && repair::has_work(&survey) {
            let is_restored = survey.volumes.iter().any(Volume::awaits_verification);
            let timeout = if is_restored { RECONNECT_TIMEOUT } else { RESPONSE_TIMEOUT };
            let repair = async move || {
                let client = host.connect().await?;
                let repairer = Repairer::in_background(&host, &client);
                repairer.run(timeout, |line| info!("{line}")).await.map(drop)
            };
            detached(move || wladm_host::block_on(repair())).await?;
        }
        tokio::time::sleep(VERIFY_INTERVAL).await;
    }
    Ok(())
}
