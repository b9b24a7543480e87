//! A host's own connection to the API server.

use std::time::Duration;

use anyhow::{Context, Result};
use client::Client;

use super::{Host, leaves};
use crate::cluster::connect::first_ready;
use crate::files;

/// For a command to find an API server.
const PATIENCE: Duration = Duration::from_secs(10);

impl Host {
    /// A client with this host's credentials, for the first API server that is ready.
    pub(crate) async fn connect(&self) -> Result<Client> {
        let (ca, servers) = (files::read(&self.pki("ca.crt"))?, self.cluster.api_servers());
        let found = first_ready(&servers, &ca, &leaves::credentials(self)?, PATIENCE).await;
        Ok(found.context("no API server is ready; `wladm status` on the control planes shows why")?.1)
    }
}
