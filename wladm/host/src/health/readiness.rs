//! What the components of this host say of themselves at `/readyz`.

use anyhow::Result;
use futures_util::future::join_all;

use crate::node::host::Host;
use crate::node::{Service, probe};

/// A cause and where to read more, for each of `services` that is not ready.
pub(crate) async fn problems(host: &Host, services: &[Service]) -> Vec<String> {
    let results = join_all(services.iter().map(|service| why_not_ready(host, service))).await;
    let line = |(service, why): (&Service, Option<String>)| {
        Some(format!("{} is not ready ({}): see {}", service.name, why?, host.supervisor.log(&service.name)))
    };
    services.iter().zip(results).filter_map(line).collect()
}

/// Why the installed service `name` is not ready; `None` if it is, or is not installed.
pub(super) async fn of(host: &Host, name: &str) -> Result<Option<String>> {
    let supervisor = host.supervisor;
    let installed = tokio::task::spawn_blocking(move || supervisor.installed()).await??;
    let Some(service) = installed.iter().find(|one| one.name == name) else { return Ok(None) };
    Ok(why_not_ready(host, service).await)
}

pub async fn why_not_ready(host: &Host, service: &Service) -> Option<String> {
    probe::service(host, service).await.err().map(|error| format!("{error:#}"))
}
