//! Moves the clients of each control plane back to its own API server.
//!
//! A control plane's agent stays with the server that it has failed over to. The load of each server, and so its
//! memory, would then depend on the order of the faults.

use anyhow::{Result, ensure};
use windlass_tests::lab::{call, eventually};

use crate::cluster::Cluster;
use crate::run::Run;

const API_PORT: u16 = 6443;
const TABLE: &str = "ip soak-failback";

/// Rejects a control plane's connections to the other API servers until its agent has switched to the local one.
pub(crate) fn run(cluster: &Cluster, run: &Run) -> Result<()> {
    for &host in cluster.servers.keys() {
        if ensure_local(cluster, host).is_ok() {
            continue;
        }
        let nft = |script: String| call("wladm", &["lab", "exec", host, "--", "nft", "--file", "-"], &script);
        let started = run.now();
        nft(format!(
            "add table {TABLE}
             add chain {TABLE} output {{ type filter hook output priority filter; }}
             add rule {TABLE} output oifname != lo tcp dport {API_PORT} reject with tcp reset\n"
        ))?;
        let switched =
            eventually(&format!("{host} to use its own API server"), || ensure_local(cluster, host));
        nft(format!("delete table {TABLE}\n"))?;
        switched?;
        run.print(format!("{host} failed back to its API server in {:.0?}", run.now() - started));
    }
    Ok(())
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
