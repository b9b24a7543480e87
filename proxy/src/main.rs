//! `windlass-proxy`: services, pod network, load-balancer addresses and DNS of one node.

mod heap;

use std::time::Duration;

use anyhow::{Context, ensure};
use process::{Drain, logging};
use tracing::{debug, warn};
use windlass_proxy::flags::Flags;
use windlass_proxy::{balancer, cleanup, daemon, dns, preflight};

const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

fn main() -> anyhow::Result<()> {
    heap::configure();
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let (mut flags, warnings) = Flags::load(std::env::args_os())?;
    logging::init(&flags.log);
    flags.host.features.apply();
    // The gates may come from a file that is shared with upstream's components.
    if let Err(error) = flags.host.features.check() {
        tracing::warn!("{error}");
    }
    let standby = flags.host.dns_standby.then(dns::Standby::wait).transpose();
    let standby = standby.context("--dns-standby is only for the proxy's own child")?;
    process::quarantine_stalls();
    warnings.iter().for_each(|warning| warn!("--config: {warning}"));
    if let Err(error) = flags.reserved.set_node_port_range(&flags.node_port_range) {
        warn!("--node-port-range is ignored: {error}");
    }
    debug!(?flags, "starting");
    if flags.host.preflight {
        let report = preflight::run(flags.pod_network, &flags.cni_conf_dir);
        report.errors.iter().for_each(|error| println!("{error}"));
        report.warnings.iter().for_each(|warning| println!("warning: {warning}"));
        ensure!(report.errors.is_empty(), "the proxy cannot work on this host");
        return Ok(());
    }
    if flags.cleanup {
        balancer::remove_state(&flags.host.dns_state_dir);
        dns::remove_state(&flags.host.dns_state_dir);
        return cleanup::cleanup(&flags.cni_conf_dir);
    }
    let drain = Drain::new();
    heap::keep_trimmed(&drain);
    daemon::start(flags, standby, &drain).await?;
    Ok(drain.until_signal(DRAIN_TIMEOUT).await?)
}
