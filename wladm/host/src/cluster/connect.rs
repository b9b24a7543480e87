//! Clients of a host that do not depend on its agent: they find a ready API server themselves.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use client::{Client, Config, Credentials, Protocol};
use futures_util::future::select_ok;
use jiff::Timestamp;
use tokio::time::timeout;

/// A REST client for the API server at `authority`, a host and port.
pub fn client(authority: &str, ca: &str, credentials: Credentials) -> Result<Client> {
    Ok(Client::new(&Config {
        server: format!("https://{authority}"),
        ca: ca.into(),
        credentials,
        user_agent: format!("wladm/{}", env!("CARGO_PKG_VERSION")),
        protocol: Protocol::Rest,
        ..Config::default()
    })?)
}

/// Asks all `servers` at once, and returns the first that is ready with the client that asked.
pub async fn first_ready(
    servers: &[SocketAddr],
    ca: &str,
    credentials: &Credentials,
    limit: Duration,
) -> Result<(SocketAddr, Client)> {
    anyhow::ensure!(!servers.is_empty(), "no control plane is known");
    let ask = |server: &SocketAddr| {
        let server = *server;
        Box::pin(async move {
            let client = client(&server.to_string(), ca, credentials.clone())?;
            probe(&client, limit).await.with_context(|| server.to_string())?;
            anyhow::Ok((server, client))
        })
    };
    Ok(select_ok(servers.iter().map(ask)).await?.0)
}

/// The clock of whichever of `servers` responds first. It needs no credentials, since a rejection has a `Date` too.
pub async fn time(servers: &[SocketAddr], ca: &str, limit: Duration) -> Result<Timestamp> {
    anyhow::ensure!(!servers.is_empty(), "no control plane is known");
    let ask = |server: &SocketAddr| {
        let server = server.to_string();
        Box::pin(async move {
            let client = client(&server, ca, Credentials::default())?;
            let request = http::Request::get("/version").body(Default::default())?;
            let response = client.rest().send(request).await?;
            date(response.headers())
        })
    };
    Ok(timeout(limit, select_ok(servers.iter().map(ask))).await??.0)
}

/// The `Date` of a response.
pub fn date(headers: &http::HeaderMap) -> Result<Timestamp> {
    let date = headers.get(http::header::DATE).and_then(|date| date.to_str().ok());
    Ok(jiff::fmt::rfc2822::parse(date.context("its response has no Date")?)?.timestamp())
}

/// Fails unless the server's `/readyz` passes for this client.
pub async fn probe(client: &Client, limit: Duration) -> Result<()> {
    let request = http::Request::get("/readyz").body(Default::default())?;
    timeout(limit, client.rest().call(request)).await.map_err(|_| anyhow!("no response in {limit:?}"))??;
    Ok(())
}
