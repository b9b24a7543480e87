//! The lab's image registry: Debian's docker-registry on this machine.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

use anyhow::{Context, Result};
use serde_json::json;
use wladm_host::node::Service;

use crate::state::Lab;
use crate::sudo;

pub(crate) const BINARY: &str = "docker-registry";
/// The user `nobody`.
const USER: u32 = 65534;
/// The package's own service takes port 5000.
const PORTS: Range<u16> = 5001..5100;

/// Picks a loopback port that is free, and that no stopped lab will need again.
pub(crate) fn free_address(lab: &Lab) -> Result<SocketAddr> {
    let others = lab.others();
    let taken = Vec::from_iter(
        others.iter().chain([lab]).flat_map(Lab::published).map(|(address, _)| address.port()),
    );
    let unclaimed = PORTS.filter(|port| !taken.contains(port));
    unclaimed
        .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        .find(|address| TcpListener::bind(address).is_ok())
        .context("found no free port for the registry: give one with --registry PORT")
}

/// Writes the registry's configuration, and returns its service.
pub(crate) fn service(lab: &Lab, address: SocketAddr) -> Result<Service> {
    let directory = std::path::absolute(lab.directory.join("registry"))?;
    let config = json!({
        "version": "0.1",
        "log": {"level": "warn"},
        "storage": {"filesystem": {"rootdirectory": "."}, "delete": {"enabled": true}},
    });
    sudo::write_secret(&directory.join("config.json"), &config.to_string(), Some(USER))?;
    std::os::unix::fs::chown(&directory, Some(USER), Some(USER))?;
    // The registry takes any REGISTRY_* variable for a setting, also Podman's REGISTRY_AUTH_FILE. Its paths are
    // relative, since its user may be unable to enter the state directory.
    let mut arguments = vec!["--ignore-environment".to_owned(), format!("--chdir={}", directory.display())];
    let command = format!(
        "REGISTRY_HTTP_ADDR={address} setpriv --reuid={USER} --regid={USER} --clear-groups {BINARY} serve config.json"
    );
    arguments.extend(command.split(' ').map(str::to_owned));
    Ok(Service {
        name: "registry".to_owned(),
        binary: "env".into(),
        arguments,
        once: false,
        after: Vec::new(),
    })
}
