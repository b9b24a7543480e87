//! Starts the services whose data disk was missing, once it is mounted.

use std::time::Duration;

use anyhow::Result;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::info;
use wladm_host::node::data_links::missing_disks;
use wladm_host::task::HostWatch;

/// How often systemd is asked while no disk is missing.
const INTERVAL: Duration = Duration::from_secs(60);
/// Short enough to notice a disk that drops out and returns.
const DISK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(current: HostWatch) -> Result<()> {
    let mut running = Vec::new();
    let mut was_missing = false;
    let mut due = Instant::now();

    loop {
        let host = current.borrow().clone();
        let supervisor = host.supervisor;
        let is_missing = spawn_blocking(move || !missing_disks(&host).is_empty()).await?;

        // A disk that only a flag names does not count as missing, so systemd tries its mount again.
        if !is_missing && (was_missing || due <= Instant::now()) {
            let stopped_with_disk = if was_missing { running } else { Vec::new() };
            let units = spawn_blocking(move || supervisor.start_held_back(&stopped_with_disk)).await??;
            for unit in &units.started {
                info!(unit, "starting a service that has waited for a disk");
            }

            running = [units.running, units.started].concat();
            due = Instant::now() + INTERVAL;
        }

        was_missing = is_missing;
        sleep(DISK_INTERVAL).await;
    }
}
