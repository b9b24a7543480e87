//! Shows what the agents have recorded about add-ons.

use anyhow::{Result, ensure};
use wladm_agent::addons::report::Report;
use wladm_agent::addons::{IMAGES, MANIFESTS};
use wladm_host::node::host::Host;

/// Runs `wladm addons status`.
pub(super) async fn run(host: &Host) -> Result<()> {
    let mut report = Report::of(host);
    if host.machine.control_plane {
        report.add_peers(host).await;
    }

    if !report.is_empty() {
        report.print();
    } else if report.problems.is_empty() {
        println!("There are no add-ons in {MANIFESTS} or {IMAGES}.");
    }
    ensure!(report.problems.is_empty(), "add-ons failed:\n- {}", report.problems.join("\n- "));
    ensure!(!report.is_pending, "add-ons are pending");
    Ok(())
}
