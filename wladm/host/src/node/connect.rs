//! A host's own connection to the API server.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Credentials};

use super::host::Host;
use super::leaves;
use crate::cluster;
use crate::cluster::connect::first_ready;
use crate::files;
use crate::machine::{API_PORT, Machine};

/// Timeout for a command to find a ready API server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

impl Host {
    /// A client with this host's credentials, for the first API server that is ready.
    pub async fn connect(&self) -> Result<Client> {
        self.connect_with(&leaves::credentials(self)?).await
    }

    /// As [`Self::connect`], with the credentials of this host's kubelet.
    pub async fn connect_as_kubelet(&self) -> Result<Client> {
        let certificate = Some(leaves::identity(self, leaves::KUBELET_CLIENT)?);
        self.connect_with(&Credentials { certificate, ..Credentials::default() }).await
    }

    async fn connect_with(&self, credentials: &Credentials) -> Result<Client> {
        let (ca, servers) = (files::read(&self.pki("ca.crt"))?, self.api_servers());
        let found = first_ready(&servers, &ca, credentials, CONNECT_TIMEOUT).await;
        Ok(found.context("no API server is ready; `wladm status` on the control planes shows why")?.1)
    }

    /// Fails unless this host's Node is Ready or, on a witness, its store member reaches a quorum.
    pub async fn ensure_ready(&self) -> Result<()> {
        if self.settings.witness {
            return super::members::Store::through(self, &self.machine).await.map(drop);
        }
        cluster::ensure_node_ready(&self.connect().await?, &self.machine, &self.cluster.config).await
    }

    /// Where this host may reach a port of the control plane `machine`. Only a worker can be outside its network.
    pub fn endpoints_of(&self, machine: &Machine, port: u16) -> Vec<SocketAddr> {
        let public = self.cluster.public_address(machine).filter(|_| !self.machine.control_plane);
        std::iter::once(machine.address).chain(public).map(|address| SocketAddr::new(address, port)).collect()
    }

    /// A control plane's `private` endpoint, or its public one if this host is outside its network. The API server
    /// decides that, since there the private address may be another machine's.
    pub(crate) async fn reachable(&self, private: SocketAddr) -> SocketAddr {
        let machine = self.cluster.control_planes.iter().find(|one| one.address == private.ip());
        match machine.and_then(|one| self.endpoints_of(one, private.port()).get(1).copied()) {
            Some(public)
                if super::probe::api_server(self, (private.ip(), API_PORT).into()).await.is_err() =>
            {
                public
            }
            _ => private,
        }
    }

    /// Where this host may reach an API server.
    pub fn api_servers(&self) -> Vec<SocketAddr> {
        self.cluster.control_planes.iter().flat_map(|one| self.endpoints_of(one, API_PORT)).collect()
    }

    /// Applies wladm's manifests for this host's configuration.
    pub async fn apply_manifests(&self, client: &Client) -> Result<()> {
        cluster::apply_builtins(client, &self.cluster.config).await
    }
}
