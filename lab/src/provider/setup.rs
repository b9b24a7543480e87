//! Connects a lab's control planes to its provider: certificates and flags.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use wladm_host::config::Component;
use wladm_host::files;
use wladm_host::node::host::Host;
use wladm_host::node::supervisor::lab::SERVICES;
use wladm_host::pki::{Ca, Subject};
use wladm_host::progress::Progress;

use crate::disk::write_client_files;
use crate::setup::{CONFIG, output, spawn};
use crate::state::Lab;

const LIFETIME: Duration = Duration::from_secs(3650 * 24 * 3600);

/// Creates the provider's certificates unless they exist. Their CA is its own and its key is thrown away, so no
/// credential of the cluster can make or destroy machines.
pub(crate) fn create_certificates(lab: &Lab) -> Result<()> {
    let directory = lab.directory.join("provider");
    if directory.join("ca.crt").exists() {
        return Ok(());
    }
    let pair = Ca::create("windlass-lab-provider")?;
    let ca = Ca::new(&pair.public, &pair.private)?;
    let server = Subject { addresses: vec![lab.gateway().to_string()], ..Subject::user("provider", None) };
    for (name, subject) in [("server", server), ("client", Subject::user("control-plane", None))] {
        let leaf = ca.issue(&subject, LIFETIME)?;
        files::write_secret(&directory.join(format!("{name}.key")), leaf.private)?;
        files::write_public(&directory.join(format!("{name}.crt")), leaf.public)?;
    }
    files::write_public(&directory.join("ca.crt"), pair.public).map(drop)
}

pub(super) fn server_tls(lab: &Lab) -> Result<cloud::ServerTls> {
    let read = |name: &str| files::read(&lab.directory.join("provider").join(name));
    Ok(cloud::ServerTls {
        certificate: read("server.crt")?,
        key: read("server.key")?,
        client_ca: read("ca.crt")?,
    })
}

/// Changes the flags of control planes that run with others, as `wladm config apply` does.
pub(crate) fn apply(lab: &Lab, progress: &mut Progress) -> Result<()> {
    let Some(autoscaling) = lab.autoscaling else { return Ok(()) };
    let mut stale = Vec::new();
    for machine in &lab.cluster.members {
        let name = &machine.name;
        let host = Host::find(&lab.root(name))?.with_context(|| {
            format!(
                "{name} must reboot first: run `{}`, then this again",
                lab.suggest(&command!("node stop {}", name))
            )
        })?;
        write_client_files(lab, machine)?;
        let mut config = host.cluster.config.clone();
        ensure!(config.cloud_provider.is_none(), "--max-workers needs a cluster without cloudProvider");
        autoscaling.configure(&mut config, lab.config.as_ref());
        // Not the host's copy of the configuration: its agent updates that without restarting anything.
        let services = files::read(&host.path(SERVICES))?;
        let mut flags = config.extra_flags[&Component::Scheduler].iter();
        let is_current =
            flags.all(|flag| services.contains(&serde_json::Value::from(flag.as_str()).to_string()));
        stale.extend((!is_current).then_some(config));
    }
    let Some(config) = stale.first() else { return Ok(()) };
    for machine in &lab.cluster.members {
        progress.show(&format!("Turning on the autoscaler on {}", machine.name));
        files::write_secret(&lab.root(&machine.name).join(&CONFIG[1..]), config.to_yaml()?)?;
        output(&machine.name, spawn(lab, machine, ["config", "apply", CONFIG].into_iter())?)?;
    }
    Ok(())
}
