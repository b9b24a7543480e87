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
    // The disk may have come between the failure of its mount unit and the start of the agent.
    let mut was_missing = true;
    loop {
        let host = current.borrow().clone();
        let supervisor = host.supervisor;
        let is_missing = spawn_blocking(move || !missing_disks(&host).is_empty()).await?;

        if was_missing && !is_missing {
            for unit in spawn_blocking(move || supervisor.start_held_back()).await?? {
                info!(unit, "started a service that had waited for its data disk");
            }
        }

        was_missing = is_missing;
        tokio::time::sleep(if is_missing { INTERVAL_WHILE_MISSING } else { INTERVAL }).await;
    }
}
