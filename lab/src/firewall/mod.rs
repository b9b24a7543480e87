//! Opens this machine's firewalls for the lab's bridge, and for nothing else.
//!
//! No firewall's saved configuration is changed. Instead, the gateway restores what a reload or restart has removed.

mod firewalld;
mod iptables;
#[cfg(test)]
mod tests;

use std::time::Duration;

use anyhow::Result;
use process::terminal::words;
use tracing::warn;
use wladm_host::command::{is_in_path, run_line};
use wladm_host::network::firewall::custom_chains;

use crate::state::Lab;
use crate::suggest;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The binaries of software that rewrites the firewall while a lab runs.
const MANAGERS: [&str; 3] = ["firewall-cmd", "dockerd", "ufw"];

/// Opens iptables and firewalld, and returns a warning for each obstacle that remains. Parts of a lab work despite those.
pub(crate) fn open(lab: &Lab) -> Result<Vec<String>> {
    let bridge = lab.bridge();
    iptables::open(lab)?;
    let mut warnings = Vec::from_iter(firewalld::open(&bridge).err().map(|error| format!("{error:#}")));

    for chain in custom_chains() {
        if !run_line(&format!("nft list chain {chain}")).is_ok_and(|rules| rules.contains(&bridge)) {
            let insert = command!("nft insert rule {} iifname {} accept", words(chain.split(' ')), bridge);
            let remedy = suggest::as_root(&insert);
            warnings.push(format!("the nftables chain `{chain}` may block the lab: run `{remedy}`"));
        }
    }
    Ok(warnings)
}

/// Undoes [`open`]. Stop the gateway first.
pub(crate) fn close(lab: &Lab) -> Result<()> {
    iptables::close(lab).and(firewalld::close(&lab.bridge()))
}

/// Whether this machine needs [`keep_open`].
pub(crate) fn is_managed() -> bool {
    MANAGERS.into_iter().any(is_in_path)
}

/// Opens the firewalls again whenever one has been started or reloaded. Never returns.
pub(crate) fn keep_open(lab: &Lab) {
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        if let Err(error) = iptables::open(lab).and(firewalld::open(&lab.bridge())) {
            warn!("cannot open the firewall; retrying: {error:#}");
        }
    }
}
