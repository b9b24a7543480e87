//! A host's own connection to the API server, and the permissions that its binaries need there.

use std::time::Duration;

use anyhow::{Context, Result};
use client::Client;

use super::{Binaries, Host, leaves};
use crate::cluster::connect::first_ready;
use crate::cluster::{self, previous_release};
use crate::config::{BuiltIn, Component};
use crate::files;
use crate::node::help_lacks;

/// Timeout for a command to find a ready API server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

impl Host {
    /// A client with this host's credentials, for the first API server that is ready.
    pub async fn connect(&self) -> Result<Client> {
        let (ca, servers) = (files::read(&self.pki("ca.crt"))?, self.cluster.api_servers());
        let found = first_ready(&servers, &ca, &leaves::credentials(self)?, CONNECT_TIMEOUT).await;
        Ok(found.context("no API server is ready; `wladm status` on the control planes shows why")?.1)
    }

    /// Applies wladm's manifests, and what this control plane needs beyond them if it runs an earlier release.
    pub async fn apply_manifests(&self, client: &Client) -> Result<()> {
        cluster::apply_manifests(client, &self.cluster.config).await?;
        if help_lacks(&self.wladm, &["token", "create", "--help"], "--node") {
            previous_release::grant_join(client).await?;
        }
        if self.cluster.config.has(BuiltIn::Proxy) && self.binaries.proxy_reads_whole_pods() {
            previous_release::grant_proxy(client).await?;
        }
        Ok(())
    }
}

impl Binaries {
    /// Whether the proxy is of a release that must list whole Pods.
    pub fn proxy_reads_whole_pods(&self) -> bool {
        // The flag came with the reduced view of Pods.
        help_lacks(&self.binary(Component::Proxy), &["--help"], "--reserved-node-ports")
    }
}
