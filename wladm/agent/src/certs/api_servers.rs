//! Asks the API servers one by one, where each must have loaded a change.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use client::Client;
use tokio::time::timeout;
use wladm_host::cluster::connect;
use wladm_host::files;
use wladm_host::machine::{API_PORT, Machine};
use wladm_host::node::host::Host;
use wladm_host::node::leaves;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

/// A client for the API server of `machine`, ready or not.
pub(crate) fn client(host: &Host, machine: &Machine) -> Result<Client> {
    let address = SocketAddr::new(machine.address, API_PORT).to_string();
    connect::client(&address, &files::read(&host.pki("ca.crt"))?, leaves::credentials(host)?)
}

/// The labels and value of the metric `name` on the API server of `machine`; `None` if it has no such metric.
pub async fn metric(host: &Host, machine: &Machine, name: &str) -> Result<Option<String>> {
    let (client, request) =
        (client(host, machine)?, http::Request::get("/metrics").body(Default::default())?);
    let body = timeout(SCRAPE_TIMEOUT, client.rest().call(request)).await.ok().context("no response")??;
    Ok(String::from_utf8_lossy(&body).lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned))
}
