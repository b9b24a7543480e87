//! The failures of this host's disks, address, certificates and services. Its agent reports them, so that a control
//! plane sees them too.

use anyhow::Result;
use jiff::Timestamp;
use tokio::task::spawn_blocking;

use super::certificates::{self, HostCertificate};
use super::{Failure, Outcome, readiness};
use crate::config::Component;
use crate::node::host::Host;
use crate::node::{address, data_links, services};

/// A missing disk and a lost address, without which all else fails.
pub fn missing_foundations(host: &Host) -> Result<Vec<Failure>> {
    let mut failures = Vec::new();
    for (cause, remedy) in data_links::missing_disks(host) {
        failures.push(Failure::new("DataDiskMissing", cause, remedy));
    }
    if let Some(address::Problem { cause, remedy }) = address::diagnose(host)? {
        failures.push(Failure::new("AddressChanged", cause, remedy));
    }
    Ok(failures)
}

pub(super) async fn check(host: &Host) -> Outcome {
    match first_failure(host).await {
        Ok(None) => Outcome::Passed("the services run and are ready".to_owned()),
        Ok(Some(failure)) => Outcome::Failed(failure),
        Err(error) => Outcome::Failed(Failure::new("HostUnreadable", format!("{error:#}"), ask_there(host))),
    }
}

async fn first_failure(host: &Host) -> Result<Option<Failure>> {
    let own = host.clone();
    let observe = move || {
        let mut failures = missing_foundations(&own)?;
        failures.extend(
            certificates::of_host(&own, Timestamp::now()).iter().filter_map(HostCertificate::failure),
        );
        anyhow::Ok((failures, own.supervisor.observe()?, own.supervisor.installed()?))
    };
    let (failures, running, mut installed) = spawn_blocking(observe).await??;
    if let Some(failure) = failures.into_iter().next() {
        return Ok(Some(failure));
    }

    // Control planes ask each other's API servers and store members directly, and the agent forwards to those.
    let is_asked_directly =
        |name: &str| [Component::Store.name(), Component::Apiserver.name(), services::AGENT].contains(&name);

    // Without its state, which changes with each restart of a crash loop.
    if let Some(down) = running.iter().find(|service| !service.is_up && !is_asked_directly(&service.name)) {
        let cause = format!("{} is not running", down.name);
        return Ok(Some(Failure::new("ServiceDown", cause, ask_there(host))));
    }

    installed.retain(|service| !is_asked_directly(&service.name));
    let unready = readiness::problems(host, &installed).await.into_iter().next();
    Ok(unready.map(|problem| Failure::new("ServiceNotReady", problem, ask_there(host))))
}

fn ask_there(host: &Host) -> String {
    format!("run `wladm status` on {}", host.machine.name)
}
