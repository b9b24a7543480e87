//! Writes a machine's files from outside, before it boots.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::config::{BuiltIn, ClusterConfig};
use wladm_host::files;
use wladm_host::machine::{Machine, PKI};
use wladm_host::node::host::Host;
use wladm_host::node::supervisor::Supervisor;
use wladm_host::node::supervisor::lab::SERVICES;
use wladm_host::node::{StoreStart, leaves, services};
use wladm_host::pki::keys::Keys;

use super::autoscaling::ON_NODE;
use super::identity;
use super::state::{Lab, Setup};

/// Marks, in a machine's directory, that `init` or `join` has finished.
pub(crate) const DONE: &str = "joined";

/// Brings the disk of a stopped machine up to date. A node of the first release gets its host state here.
pub(crate) fn prepare_disk(lab: &Lab, machine: &Machine) -> Result<()> {
    let root = lab.root(&machine.name);
    if !root.exists() {
        // Under another name until it is complete.
        let fresh = lab.machine_directory(&machine.name).join("new");
        identity::write(&fresh.join("etc"), lab, machine)?;
        fs::rename(&fresh, &root)?;
    } else if !lab.isolated {
        // This machine may have moved to another network.
        identity::write_resolvers(&root.join("etc"), lab)?;
    }
    write_client_files(lab, machine)?;
    let is_done = lab.machine_directory(&machine.name).join(DONE).exists();
    let mut host = match Host::find(&root)? {
        Some(host) if is_done || lab.setup == Setup::Direct => host,
        None if lab.setup == Setup::Direct => install(lab, machine, root.clone())?,
        _ => return Ok(()),
    };
    if !host.wladm.exists() {
        host.wladm = std::env::current_exe()?;
        host.save()?;
    }
    host.write_files()?.iter().for_each(|note| eprintln!("{}: {note}", machine.name));
    let mut services = services::desired(&host);
    if lab.partial {
        services.retain(|one| !one.binary.is_absolute() || one.binary.exists());
    }
    files::write_json(&host.path(SERVICES), &services)
}

/// Writes below `root` the state that `init` or `join` would leave, from the CAs in the lab's directory.
pub(crate) fn install(lab: &Lab, machine: &Machine, root: PathBuf) -> Result<Host> {
    let keys = Keys::create(&lab.directory.join("pki"))?;
    let mut config = lab.cluster_config();
    config.keep_release_of(&ClusterConfig::default());
    config.disable.extend(lab.has_plain_secrets().then_some(BuiltIn::SecretsEncryption));
    let secondary_address = lab.addresses(machine).take(config.service_ranges.len()).nth(1);
    let host = Host {
        machine: machine.clone(),
        secondary_address,
        supervisor: Supervisor::Lab,
        binaries: lab.binaries.clone(),
        wladm: std::env::current_exe()?,
        store: machine.control_plane.then(|| StoreStart::new_cluster(&lab.cluster.members)),
        joined: true,
        settings: Default::default(),
        cluster: ClusterRecord {
            config,
            control_planes: lab.cluster.members.clone(),
            witnesses: Vec::new(),
            ca: keys.file("ca.crt")?.to_owned(),
            defaults: lab.defaults.unwrap_or(0),
            raise: None,
        },
        root,
    };
    if machine.control_plane {
        keys.write(&host.path(PKI))?;
    } else {
        files::write_public(&host.pki("ca.crt"), &host.cluster.ca)?;
    }
    leaves::issue_all(&host, &keys)?;
    host.save()?;
    Ok(host)
}

/// Gives a control plane of an autoscaled lab its `--cloud-config`.
pub(crate) fn write_client_files(lab: &Lab, machine: &Machine) -> Result<()> {
    if lab.autoscaling.is_none() || !machine.control_plane {
        return Ok(());
    }
    let directory = lab.root(&machine.name).join(&ON_NODE[1..]);
    for name in ["ca.crt", "client.crt", "client.key"] {
        files::write_secret(&directory.join(name), files::read(&lab.directory.join("provider").join(name))?)?;
    }
    let address = lab.provider_address();
    let config = format!(
        "address: '{address}'\ncacert: ca.crt\ncert: client.crt\nkey: client.key\ngrpc_timeout: 30s\n"
    );
    files::write_public(&directory.join("cloud.yaml"), config).map(drop)
}

#[cfg(test)]
mod tests {
    use wladm_host::cluster::generations::CURRENT_DEFAULTS;

    use super::*;

    #[test]
    fn a_new_partial_lab_has_the_current_defaults_and_one_of_the_first_release_keeps_its_own() {
        let directory = tempfile::tempdir().unwrap();
        let first = directory.path().join("first");
        files::write_public(&first.join("lab.json"), include_str!("../../wladm/testdata/lab-v1.json"))
            .unwrap();
        let partial = Lab { directory: directory.path().join("partial"), ..Lab::example_with(Setup::Direct) };

        for (lab, expected) in [(partial, (CURRENT_DEFAULTS, true)), (Lab::open(&first).unwrap(), (0, false))]
        {
            let machine = &lab.machines[0];
            let cluster = install(&lab, machine, lab.root(&machine.name)).unwrap().cluster;

            let encrypts = !cluster.config.disable.contains(&BuiltIn::SecretsEncryption);
            assert_eq!((cluster.defaults, encrypts), expected, "{}", lab.name);
        }
    }
}
