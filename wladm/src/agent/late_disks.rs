//! Starts the services whose data disk was missing, once it is mounted.

use std::time::Duration;

use anyhow::Result;
use tokio::task::spawn_blocking;
use tracing::info;

use crate::node::data_links::missing_disks;
use crate::task::HostWatch;

const INTERVAL: Duration = Duration::from_secs(60);
const INTERVAL_WHILE_MISSING: Duration = Duration::from_secs(3);

pub(super) async fn run(current: HostWatch) -> Result<()> {
    loop {
        let host = current.borrow().clone();
        let supervisor = host.supervisor;
        let is_missing = spawn_blocking(move || !missing_disks(&host).is_empty()).await?;

        // A disk that only a flag names does not count as missing, so systemd tries its mount again.
        if !is_missing {
            for unit in spawn_blocking(move || supervisor.start_held_back()).await?? {
                info!(unit, "starting a service that has waited for a disk");
            }
        }

        tokio::time::sleep(if is_missing { INTERVAL_WHILE_MISSING } else { INTERVAL }).await;
    }
}
