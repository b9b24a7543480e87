//! The lab as a cloud provider. `wladm lab provide` serves it on this machine, where machines can be made, to the
//! control planes, over mutual TLS.

mod describe;
mod machines;
mod service;
pub(super) mod setup;

use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::net::TcpListener;
use wladm_host::node::Service;

use self::machines::Machines;
use self::service::LabProvider;
use super::state::Lab;

/// The provider of a lab, as a service.
pub(crate) fn service(lab: &Lab) -> Result<Service> {
    let directory = std::path::absolute(&lab.directory)?;
    let labs = directory.parent().context("the lab's directory has a parent")?.to_string_lossy();
    let arguments = ["lab", "--name", &lab.name, "--state-dir", &labs, "provide"].map(str::to_owned).into();
    let binary = std::env::current_exe()?;
    Ok(Service { name: "cloud-provider".to_owned(), binary, arguments, once: false, after: Vec::new() })
}

/// Serves until the process is killed. The next one finishes what this one began.
pub(crate) async fn run(lab: Lab) -> Result<()> {
    let listener = TcpListener::bind(lab.provider_address())
        .await
        .with_context(|| format!("cannot listen on {}", lab.provider_address()))?;
    let machines = Arc::new(Machines::new(lab.directory.clone()));
    machines.resume()?;
    let parts = Arc::new(LabProvider(machines));
    let provider = cloud::Provider {
        instances: Some(parts.clone()),
        routes: Some(parts.clone()),
        node_groups: Some(parts),
        load_balancers: None,
    };
    Ok(cloud::serve(provider, listener, Some(setup::server_tls(&lab)?)).await?)
}
