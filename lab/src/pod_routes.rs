//! This machine as the router of the lab's network: it passes on pod traffic that a node sends to its gateway. The
//! routes are in a table that only packets from the lab's bridge use, since labs may have the same pod ranges.

use std::net::IpAddr;

use anyhow::{Context, Result};
use cloud::routes::Route;
use serde_json::Value;
use wladm_host::command::run_line;

use crate::family::Family;
use crate::state::Lab;
use crate::subnet::host;

fn table(lab: &Lab) -> u32 {
    host(lab.subnet, 1).to_bits()
}

/// Runs `ip rule VERB` for the rule that sends the bridge's packets to the table.
fn rule(lab: &Lab, family: Family, verb: &str) -> Result<String> {
    run_line(&format!("ip {} rule {verb} iif {} lookup {}", family.ip_option(), lab.bridge(), table(lab)))
}

fn has_rule(lab: &Lab, family: Family) -> Result<bool> {
    Ok(!rule(lab, family, "list")?.trim().is_empty())
}

/// Makes the bridge's packets use the table.
pub(crate) fn attach(lab: &Lab) -> Result<()> {
    for family in lab.ip_families.all() {
        if !has_rule(lab, family)? {
            rule(lab, family, "add")?;
        }
    }
    Ok(())
}

/// Removes the rules of [`attach`]. The routes are deleted with the bridge.
pub(crate) fn detach(lab: &Lab) -> Result<()> {
    for family in lab.ip_families.all() {
        if has_rule(lab, family)? {
            rule(lab, family, "delete")?;
        }
    }
    Ok(())
}

pub(crate) fn list(lab: &Lab) -> Result<Vec<Route>> {
    // Asking for a table without routes is an error.
    let all: Vec<Value> =
        serde_json::from_str(&run_line(&format!("ip -json route show table all dev {}", lab.bridge()))?)?;
    let table = table(lab).to_string();
    let read = |route: &Value| {
        let is_gateway = |address: IpAddr| route["gateway"] == address.to_string();
        let machine = lab.machines.iter().find(|one| lab.addresses(one).any(is_gateway));
        let node_name = machine.map(|one| one.name.clone()).unwrap_or_default();
        Some(Route { node_name, destination: route["dst"].as_str()?.parse().ok()? })
    };
    Ok(all.iter().filter(|route| route["table"] == table).filter_map(read).collect())
}

pub(crate) fn create(lab: &Lab, route: &Route) -> Result<()> {
    let Route { node_name, destination } = route;
    let address = lab
        .addresses(lab.machine(node_name)?)
        .find(|address| address.is_ipv4() == destination.addr().is_ipv4())
        .with_context(|| format!("{node_name} has no address in the family of {destination}"))?;

    run_line(&format!(
        "ip route replace {destination} via {address} dev {} table {}",
        lab.bridge(),
        table(lab)
    ))
    .map(drop)
}

pub(crate) fn delete(lab: &Lab, route: &Route) -> Result<()> {
    run_line(&format!("ip route delete {} table {}", route.destination, table(lab))).map(drop)
}
