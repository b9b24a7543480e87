//! `wladm address reconnect`: points a worker at a control plane that has moved, or was restored at a new address.
//! The worker's own CA bundle verifies the server.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::Key;
use k8s_openapi::api::core::v1::Node;

use crate::cluster::connect;
use crate::cluster::record::ClusterRecord;
use crate::config::Component;
use crate::files;
use crate::machine::{API_PORT, LOCAL_API};
use crate::node::host::Host;
use crate::node::{leaves, services};
use crate::progress::Progress;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces the worker's copy of the cluster's record, and restarts its agent. Pods are not touched.
pub async fn run(address: IpAddr, mut progress: Progress) -> Result<()> {
    let mut host = Host::open()?;
    ensure!(
        !host.machine.control_plane,
        "this command is for workers. A control plane learns the others' addresses from the store; if its own has \
         changed, run `wladm address change`"
    );
    let (ca, credentials) = (files::read(&host.pki("ca.crt"))?, leaves::credentials(&host)?);
    let server = [SocketAddr::new(address, API_PORT)];
    let fetch = async {
        let (_, client) = connect::first_ready(&server, &ca, &credentials, PROBE_TIMEOUT).await?;
        ClusterRecord::fetch(&client).await
    };
    host.cluster = progress
        .step("Contacting the control plane", fetch)
        .await
        .with_context(|| format!("no control plane of this host's cluster responds at {address}"))?;
    let client = host
        .connect()
        .await
        .context("the control plane's record is stale: let its address change or restore finish first")?;
    host.save_cluster()?;
    progress.show("Restarting the agent");
    host.supervisor.restart(services::AGENT)?;
    let local = async || connect::first_ready(&[LOCAL_API], &ca, &credentials, PROBE_TIMEOUT).await;
    progress.until("Waiting for the agent", local).await?;
    let (nodes, key) = (client.api::<Node>(), Key::new("", &host.machine.name));
    if nodes.get(&key).await?.is_none() {
        // It joined after the backup, and a kubelet registers only when it starts.
        host.supervisor.restart(Component::Kubelet.name())?;
        let registered = async || nodes.get(&key).await?.context("the kubelet has not registered");
        progress.until("Registering the node again", registered).await?;
    }
    drop(progress);
    println!("{} uses the control plane at {address}.", host.machine.name);
    Ok(())
}
