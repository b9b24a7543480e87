//! Checks that the clients of each control plane return to its own API server.

use anyhow::{Result, ensure};
use windlass_tests::lab::eventually;

use crate::cluster::Cluster;

const API_PORT: u16 = 6443;

/// Waits until every control plane has returned.
pub(crate) fn wait(cluster: &Cluster) -> Result<()> {
    eventually("each control plane to use its own API server", || {
        cluster.servers.keys().try_for_each(|host| ensure_local(cluster, host))
    })
}

/// Fails unless the agent forwards connections, all of them to its own host.
fn ensure_local(cluster: &Cluster, host: &str) -> Result<()> {
    let list = format!("ss --no-header --tcp --numeric --processes state established dport = :{API_PORT}");
    let sockets = cluster.lab.wladm(&format!("exec {host} -- {list}"))?;
    let of_agent: Vec<_> = sockets.lines().filter(|socket| socket.contains("\"wladm\"")).collect();
    let is_local = |socket: &&str| {
        let mut addresses = socket.split_whitespace().filter_map(|column| Some(column.rsplit_once(':')?.0));
        addresses.next() == addresses.next()
    };
    // A single connection may be only the readiness probe.
    ensure!(of_agent.len() > 1 && of_agent.iter().all(is_local), "connections on {host}:\n{sockets}");
    Ok(())
}
