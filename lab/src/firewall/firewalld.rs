//! Puts the lab's bridge into firewalld's zone `trusted`, in the runtime configuration only.
//!
//! With its iptables backend, firewalld is a filter table like any other.

use anyhow::{Context, Result};
use wladm_host::command::run_line;

const ZONE: &str = "trusted";

/// Binds the bridge to the zone, unless the administrator has bound it to another.
pub(super) fn open(bridge: &str) -> Result<()> {
    if rules_mention(bridge) == Some(false) && zone_of(bridge).is_none() {
        run_line(&format!("firewall-cmd --zone={ZONE} --add-interface={bridge}"))
            .context("firewalld may block the lab")?;
    }
    Ok(())
}

pub(super) fn close(bridge: &str) -> Result<()> {
    if rules_mention(bridge).is_some() && zone_of(bridge).is_some_and(|zone| zone == ZONE) {
        run_line(&format!("firewall-cmd --zone={ZONE} --remove-interface={bridge}"))?;
    }
    Ok(())
}

/// Returns `None` unless firewalld filters this network namespace. It asks the kernel, as firewall-cmd is slow to start.
fn rules_mention(bridge: &str) -> Option<bool> {
    Some(run_line("nft --terse list table inet firewalld").ok()?.contains(&format!("\"{bridge}\"")))
}

fn zone_of(bridge: &str) -> Option<String> {
    Some(run_line(&format!("firewall-cmd --get-zone-of-interface={bridge}")).ok()?.trim().to_owned())
}
