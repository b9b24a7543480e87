//! This machine as the router of the lab's network: it passes on pod traffic that a node sends to its gateway. The
//! routes are in a table that only packets from the lab's bridge use, since labs may have the same pod ranges.

use anyhow::{Context, Result};
use cloud::routes::Route;
use deploy::command::run_line;
use serde_json::Value;

use crate::state::Lab;

fn table(lab: &Lab) -> u32 {
    lab.gateway().to_bits()
}

fn rule(lab: &Lab) -> String {
    format!("iif {} lookup {}", lab.bridge(), table(lab))
}

fn has_rule(lab: &Lab) -> Result<bool> {
    Ok(!run_line(&format!("ip rule list {}", rule(lab)))?.trim().is_empty())
}

/// Makes the bridge's packets use the table.
pub(crate) fn attach(lab: &Lab) -> Result<()> {
    if !has_rule(lab)? {
        run_line(&format!("ip rule add {}", rule(lab)))?;
    }
    std::fs::write(format!("/proc/sys/net/ipv4/conf/{}/forwarding", lab.bridge()), "1")
        .context("cannot route the lab's pod traffic")
}

/// Removes the rule of [`attach`]. The routes are deleted with the bridge.
pub(crate) fn detach(lab: &Lab) -> Result<()> {
    if has_rule(lab)? {
        run_line(&format!("ip rule delete {}", rule(lab)))?;
    }
    Ok(())
}

pub(crate) fn list(lab: &Lab) -> Result<Vec<Route>> {
    // Asking for a table without routes is an error.
    let all: Vec<Value> =
        serde_json::from_str(&run_line(&format!("ip -json -4 route show table all dev {}", lab.bridge()))?)?;
    let table = table(lab).to_string();
    let read = |route: &Value| {
        let machine = lab.machines.iter().find(|one| route["gateway"] == one.address.to_string());
        let node_name = machine.map(|one| one.name.clone()).unwrap_or_default();
        Some(Route { node_name, destination: route["dst"].as_str()?.parse().ok()? })
    };
    Ok(all.iter().filter(|route| route["table"] == table).filter_map(read).collect())
}

pub(crate) fn create(lab: &Lab, route: &Route) -> Result<()> {
    let (address, bridge) = (lab.machine(&route.node_name)?.address, lab.bridge());
    run_line(&format!(
        "ip route replace {} via {address} dev {bridge} table {}",
        route.destination,
        table(lab)
    ))
    .map(drop)
}

pub(crate) fn delete(lab: &Lab, route: &Route) -> Result<()> {
    run_line(&format!("ip route delete {} table {}", route.destination, table(lab))).map(drop)
}
