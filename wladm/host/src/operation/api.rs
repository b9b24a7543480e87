//! A host's access to the Lease, while commands restart API servers and change the host's role and keys.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Credentials, Key};
use k8s_openapi::api::coordination::v1::Lease;

use super::lease::{LeaseApi, Written};
use crate::cluster::connect::first_ready;
use crate::cluster::{NAMESPACE, record};
use crate::files;
use crate::node::host::Host;
use crate::node::leaves;

/// Workers may read this Lease, and only store members may write it.
pub const LEASE: &str = "windlass-upgrade";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Part of etcd's message for an exceeded quota, which API servers pass on without a reason of its own.
const NO_SPACE: &str = "space exceeded";

#[derive(Default)]
pub(super) struct HostApi {
    /// The last that could be read: a reset deletes the host's files before it frees the Lease.
    access: Option<Access>,
    /// Taken for each request, and put back only if the server has responded.
    client: Option<Client>,
}

struct Access {
    may_write: bool,
    has_peers: bool,
    servers: Vec<SocketAddr>,
    ca: String,
    credentials: Credentials,
}

/// A client that may read the Lease.
pub async fn connect(host: &Host) -> Result<Client> {
    Access::of(host)?.connect().await
}

impl LeaseApi for HostApi {
    async fn read(&mut self) -> Result<Lease> {
        let client = self.client().await?;
        let lease = client.api::<Lease>().get(&Key::new(NAMESPACE, LEASE)).await;
        let lease = lease.with_context(|| format!("cannot read the Lease {NAMESPACE}/{LEASE}"))?;

        // A worker that is promoted gets other credentials.
        self.client = self.may_write().then_some(client);
        Ok(lease.unwrap_or(Lease { metadata: record::named(LEASE), spec: None }))
    }

    async fn write(&mut self, lease: &Lease) -> Result<Written> {
        if !self.may_write() {
            return Ok(Written::ReadOnly);
        }

        let client = self.client().await?;
        let result = match lease.metadata.resource_version {
            Some(_) => client.api::<Lease>().update(lease).await,
            None => client.api::<Lease>().create(lease).await,
        };
        let written = match result {
            Ok(_) => Written::Stored,
            Err(error) if error.is_conflict() || error.is_already_exists() => Written::Conflict,
            Err(error) if error.to_string().contains(NO_SPACE) => Written::ReadOnly,
            Err(error) => return Err(error).context(format!("cannot write the Lease {NAMESPACE}/{LEASE}")),
        };

        self.client = Some(client);
        Ok(written)
    }

    fn has_rivals(&self) -> bool {
        self.access.as_ref().is_some_and(|access| access.may_write && access.has_peers)
    }
}

impl HostApi {
    fn may_write(&self) -> bool {
        self.access.as_ref().is_some_and(|access| access.may_write)
    }

    async fn client(&mut self) -> Result<Client> {
        if let Some(client) = self.client.take() {
            return Ok(client);
        }

        if let Ok(Some(host)) = Host::find(Path::new("/"))
            && let Ok(access) = Access::of(&host)
        {
            self.access = Some(access);
        }
        self.access.as_ref().context("this host has no credentials")?.connect().await
    }
}

impl Access {
    fn of(host: &Host) -> Result<Self> {
        let credentials = if host.machine.control_plane {
            leaves::credentials(host)?
        } else {
            // The Node authorizer allows a kubelet no Lease but its node's.
            Credentials {
                certificate: Some(leaves::identity(host, "proxy-client")?),
                ..Credentials::default()
            }
        };

        Ok(Self {
            may_write: host.machine.control_plane,
            has_peers: host.cluster.store_members().any(|member| member.name != host.machine.name),
            servers: host.api_servers(),
            ca: files::read(&host.pki("ca.crt"))?,
            credentials,
        })
    }

    async fn connect(&self) -> Result<Client> {
        let found = first_ready(&self.servers, &self.ca, &self.credentials, CONNECT_TIMEOUT).await;
        Ok(found.context("no API server is ready; `wladm status` on the control planes shows why")?.1)
    }
}
