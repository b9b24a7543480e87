//! Hosts and whole clusters. Every test that creates a lab belongs here, where nextest limits how many run at
//! once. Each lab needs a subnet of its own.

mod addons;
mod certificates;
mod eviction;
mod existing_lab;
mod guards;
mod ha;
mod node_autoscaling;
mod retired_bindings;
mod site;
mod tenants;
mod upgrading;
mod volumes;
mod writer;

mod disruptive {
    mod artifacts;
    mod backup;
    mod federation;
    mod firewall;
    mod health;
    mod lifetime;
    mod members;
    mod recovery;
    mod runtime;
    mod setup;
}

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use windlass_tests::lab::{Lab, binary, rejected};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Writes a cluster configuration into `directory`, and returns its path.
fn config(directory: &Path, fields: &str) -> Result<String> {
    let path = directory.join("cluster.yaml");
    std::fs::write(&path, format!("apiVersion: wladm/v1\nkind: ClusterConfig\n{fields}"))?;
    Ok(path.display().to_string())
}

/// The arguments of wladm by which a host joins through `source`.
fn join_command(lab: &Lab, source: &str, flags: &str) -> Result<String> {
    let command = lab.wladm_on(source, &format!("token create {flags}"))?;
    Ok(command.strip_prefix("wladm ").context("no command")?.to_owned())
}

/// Builds the example's image into `directory`, and returns the archive's path.
fn example_image(directory: &Path) -> Result<String> {
    let (source, archive) =
        (format!("{ROOT}/deploy/example/web"), directory.join("web.tar").display().to_string());
    let arguments = ["image", "build", &source, "--tag", "example/web:1", "--output", &archive];
    ensure!(Command::new(binary("wladm")).args(arguments).status()?.success(), "cannot build the image");
    Ok(archive)
}

/// Replaces the last byte of a host's address, as a DHCP client would.
fn renumber(lab: &Lab, host: &str, network: &str, old: u8, new: u8) -> Result<()> {
    lab.wladm(&format!("exec {host} -- ip address del {network}.{old}/24 dev eth0"))?;
    lab.wladm(&format!("exec {host} -- ip address add {network}.{new}/24 dev eth0"))?;
    lab.wladm(&format!("exec {host} -- ip route replace default via {network}.1")).map(drop)
}
