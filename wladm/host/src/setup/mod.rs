//! What `init`, `join` and `restore` share: the flags that describe a host, and the steps that start it.

pub mod admin_kubeconfig;
pub mod reconnect;

use std::fs::Permissions;
use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use client::Client;

use crate::cluster::record::ClusterRecord;
use crate::config::{ClusterConfig, Component};
use crate::machine::{Machine, STORE_DATA};
use crate::network;
use crate::node::data_directory::DataDirectory;
use crate::node::host::Host;
use crate::node::journal::JournalFile;
use crate::node::members::Store;
use crate::node::preflight::{self, Findings};
use crate::node::settings::HostSettings;
use crate::node::supervisor::Supervisor;
use crate::node::{Binaries, StoreStart, address, data_links, data_move, leaves, release, runtime, services};
use crate::progress::{Progress, Timeout};

/// The error of a control plane whose data the cluster no longer needs.
pub const NO_LONGER_MEMBER: &str = "the cluster has removed this control plane, or was restored without it: run `wladm reset --force`, then join";

/// Flags that describe this host.
#[derive(Args, Debug)]
pub struct HostArgs {
    /// The node's name [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// The address at which other nodes reach this one; in a dual-stack cluster one of each family.
    #[arg(long, value_name = "IP[,IP]", value_delimiter = ',')]
    address: Vec<IpAddr>,
    /// Run the components from this directory, instead of from copies of the binaries beside wladm.
    #[arg(long, alias = "programs", value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// The store's binary: etcd works too, but not with `wladm backup`.
    #[arg(long, default_value = "windlass-store", value_name = "BINARY")]
    store: PathBuf,
    #[command(flatten)]
    pub settings: HostSettings,
    #[command(flatten)]
    pub timeout: Timeout,
}

impl HostArgs {
    /// The defaults of a cluster that this host creates. Their IP families are those of `--address`, else IPv4 unless
    /// the host has only IPv6.
    pub fn default_config(&self) -> ClusterConfig {
        if self.address.is_empty() && network::own::has_only_ipv6() {
            return ClusterConfig::for_addresses(&[Ipv6Addr::UNSPECIFIED.into()]);
        }
        ClusterConfig::for_addresses(&self.address)
    }

    /// Describes this host as a member of `cluster`, and changes nothing. `peer` is an address of the cluster.
    pub fn describe(
        &self,
        cluster: ClusterRecord,
        control_plane: bool,
        peer: Option<IpAddr>,
    ) -> Result<Host> {
        self.settings.validate(&cluster.config)?;
        let name = match &self.name {
            Some(name) => name.clone(),
            None => nix::unistd::gethostname()?.to_string_lossy().to_lowercase(),
        };
        let mut addresses = Vec::new();
        for range in &cluster.config.service_ranges {
            let ipv4 = range.0.addr().is_ipv4();
            let given = self.address.iter().find(|address| address.is_ipv4() == ipv4).copied();
            addresses.push(given.map_or_else(|| network::own::address(ipv4, peer), Ok)?);
        }
        ensure!(
            self.address.iter().all(|given| addresses.contains(given)),
            "--address takes one address for each IP family of the cluster's ranges"
        );
        let directory = match &self.bin_dir {
            Some(path) => path.canonicalize().with_context(|| format!("--bin-dir {}", path.display()))?,
            None => release::installed()?,
        };
        Ok(Host {
            machine: Machine { name, address: addresses[0], control_plane },
            secondary_address: addresses.get(1).copied(),
            supervisor: Supervisor::detect()?,
            binaries: Binaries { directory, store: self.store.clone() },
            wladm: std::env::current_exe()?,
            store: None,
            joined: peer.is_some(),
            settings: self.settings.clone(),
            cluster,
            root: "/".into(),
        })
    }

    /// The preflight checks, and whether a directory lets the copies of the binaries be executed.
    pub fn examine(&self, host: &Host) -> Result<Findings> {
        let error = release::directory().err().filter(|_| self.copies_binaries(host));
        let problems = Vec::from_iter(error.map(|error| format!("{error:#}")));
        Ok(Findings::from_iter([
            preflight::examine(host, crate::redaction::redact)?,
            problems.into(),
            self.bin_dir.iter().map(|_| preflight::bin_dir(host)).collect(),
            data_links::problems(&host.root, host.settings.data_dir.as_deref()).into(),
        ]))
    }

    fn copies_binaries(&self, host: &Host) -> bool {
        self.bin_dir.is_none() && release::is_copied(&host.binaries.directory, host.supervisor)
    }

    /// Saves the host state, which is the first change to a host: from here on the same command resumes where it
    /// stopped.
    pub fn claim(&self, host: &mut Host) -> Result<()> {
        preflight::report(&data_links::problems(&host.root, host.settings.data_dir.as_deref()))?;
        data_links::create(host)?;
        host.save_settings()?;
        if self.copies_binaries(host) {
            host.binaries.directory = release::copy_release(&host.binaries.directory)?;
            host.wladm = host.binaries.directory.join("wladm");
        }
        host.save()
    }

    /// As [`Self::ensure_same`], but `host` takes its new address, in memory, if it has one.
    pub fn readdress(&self, host: &mut Host) -> Result<()> {
        address::readdress(host, &self.address)?;
        self.ensure_same_setup(host)
    }

    /// Fails if a flag contradicts what an earlier run made of this host, or a control plane has lost its address.
    pub fn ensure_same(&self, host: &Host) -> Result<()> {
        ensure!(
            self.address.iter().all(|given| host.addresses().any(|own| own == *given)),
            "this host was set up with another --address: `{change}` moves it, with all \
             its data",
            change =
                command!("wladm address change --address {}", crate::text::comma_separated(&self.address))
        );
        // A worker may need to rejoin before it can move.
        if let Some(problem) = address::diagnose(host)?.filter(|_| host.machine.control_plane) {
            return Err(anyhow!("{problem}"));
        }
        self.ensure_same_setup(host)
    }

    fn ensure_same_setup(&self, host: &Host) -> Result<()> {
        data_links::ensure_present(host)?;

        let binaries = self.bin_dir.as_ref().and_then(|path| path.canonicalize().ok());
        for (flag, is_same) in [
            ("--name", self.name.as_ref().is_none_or(|name| *name == host.machine.name)),
            ("--bin-dir", binaries.is_none_or(|path| path == host.binaries.directory)),
            (
                "--data-dir",
                self.settings.data_dir.is_none() || self.settings.data_dir == host.settings.data_dir,
            ),
            ("--store", self.store == host.binaries.store),
        ] {
            ensure!(
                is_same,
                "this host was set up with another {flag}: give the same as then. Only `wladm reset` lets it change, \
                 and that deletes {}",
                loss(Some(host), false)
            );
        }
        let present = host.settings.flags();
        for flag in (HostSettings { data_dir: None, ..self.settings.clone() }).flags() {
            ensure!(
                present.contains(&flag),
                "this host was set up without {flag}: `wladm apply` changes its settings"
            );
        }
        Ok(())
    }
}

/// Fails for a control plane that `cluster` no longer lists, as after a restore. Its store must not start: with
/// another such member it would be a second cluster with the same keys.
pub fn ensure_still_member(host: &Host, cluster: &ClusterRecord) -> Result<()> {
    ensure!(
        host.store.is_none() || cluster.store_members().any(|one| *one == host.machine),
        if address::Journal::find(host)?.is_some() {
            address::Problem::unfinished_change().to_string()
        } else {
            NO_LONGER_MEMBER.to_owned()
        }
    );
    Ok(())
}

/// Writes the host's files and starts its container runtime.
pub fn start_runtime(host: &Host, progress: &mut Progress) -> Result<()> {
    progress.show(if host.settings.witness {
        "Writing this host's files"
    } else {
        "Starting the container runtime"
    });
    let write = || host.write_files().map(|notes| notes.iter().for_each(|note| progress.note(note)));
    runtime::restart_if_changed(host, write)?;
    if let Some(note) = crate::node::http_proxy::unused_variables(&host.cluster.config) {
        progress.note(&note);
    }
    host.supervisor.start(&services::container_runtime(host))
}

/// Starts the only member of a new store. From then on it starts as an existing member: otherwise, with a lost data
/// directory, it would serve an empty cluster under the real CA.
pub async fn bootstrap_store(host: &mut Host, progress: &mut Progress) -> Result<()> {
    if host.store.as_ref().is_some_and(|start| !start.existing) {
        host.supervisor.start(&[services::component(host, Component::Store)])?;
        progress.until("Waiting for the store", async || Store::through(host, &host.machine).await).await?;
        host.store = host.store.take().map(|start| StoreStart { existing: true, ..start });
        host.save()?;
    }
    host.supervisor.start_in_background(vec![services::component(host, Component::Store)]).await
}

/// Gives this host's learner its vote, once that has received the store's data.
pub async fn promote_learner(host: &Host, progress: &mut Progress) -> Result<()> {
    // The log is preallocated, so only the checkpoint shows progress.
    let data = DataDirectory::of(host);
    let usage = |directory: &Path| data_move::disk_usage(directory).unwrap_or_default();
    let log = || if data.log.starts_with(&data.path) { usage(&data.log) } else { 0 };
    let received = || usage(&data.path.join(".")).saturating_sub(log());

    let promote = async || Store::connect(host, None).await?.promote(&host.machine).await;
    progress.until_stalled("Waiting for the learner to catch up", received, promote).await
}

/// Waits until the API server of this control plane is ready, and returns a client for it. A witness takes any.
pub async fn own_api_server(host: &Host, progress: &mut Progress) -> Result<Client> {
    let mut alone = host.clone();
    if !host.settings.witness {
        alone.cluster.control_planes = vec![host.machine.clone()];
    }
    progress.until("Waiting for the API server", async || alone.connect().await).await
}

/// Brings all services in line with the host's state, and waits until they are up and the node is Ready.
pub async fn finish(host: &Host, progress: &mut Progress) -> Result<()> {
    start_services(host, progress).await?;
    wait_for_node(host, progress).await?;
    host.set_converged(true)
}

/// Starts, restarts and removes services as the host's state requires.
pub async fn start_services(host: &Host, progress: &mut Progress) -> Result<()> {
    progress.show("Starting the node");
    if Path::new(STORE_DATA).exists() {
        std::fs::set_permissions(STORE_DATA, Permissions::from_mode(0o700))?;
    }
    if let Some(note) = crate::node::ingress::missing_binary(host) {
        progress.note(&note);
    }
    services::dropped_flags(host).for_each(|warning| progress.note(&warning));
    let wanted = services::desired(host);
    host.supervisor.start_in_background(wanted.clone()).await?;
    host.supervisor.set_unit_modes(host)?;
    host.supervisor.retain(|name| wanted.iter().any(|one| one.name == name))
}

/// Waits until the services are up and the node is Ready.
pub async fn wait_for_node(host: &Host, progress: &mut Progress) -> Result<()> {
    let ready = async || {
        if let Some(down) = host.supervisor.observe()?.iter().find(|one| !one.is_up) {
            anyhow::bail!("{} is {}", down.name, down.state);
        }
        host.ensure_ready().await
    };
    progress.until("Waiting for the node", ready).await
}

/// Adds which services fail, and where their logs are, to the error of a step that started them.
pub fn with_diagnosis(host: &Host, error: &anyhow::Error) -> anyhow::Error {
    anyhow!(
        "{error:#}{}\nRun the command again to go on. To start over instead, `wladm reset` deletes {}.",
        host.supervisor.diagnosis(),
        loss(Some(host), false)
    )
}

/// The default kubeconfig of kubectl and wlctl.
pub fn user_kubeconfig() -> Option<PathBuf> {
    std::env::home_dir().map(|home| home.join(".kube/config"))
}

/// What a reset deletes, as a phrase.
pub fn loss(host: Option<&Host>, force: bool) -> &'static str {
    match host {
        Some(host) if has_only_copy(host) => "ALL OF THE CLUSTER'S STATE",
        // Leaving proves that other members have the state, and needs credentials.
        Some(host) if !host.machine.control_plane || !force && leaves::credentials(host).is_ok() => {
            "this host's pods, images and keys"
        }
        _ => "what may be THE LAST COPY OF THE CLUSTER'S STATE",
    }
}

/// Whether `host` is the only control plane. Names are compared, as its address may be changing.
pub fn has_only_copy(host: &Host) -> bool {
    host.machine.control_plane && host.cluster.control_planes.iter().all(|one| one.name == host.machine.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_plane_that_the_cluster_has_dropped_may_not_start_its_store() {
        let mut host = Host::example(Path::new("/"));
        let listed = ClusterRecord { control_planes: vec![host.machine.clone()], ..ClusterRecord::default() };
        host.store = Some(StoreStart::new_cluster(&listed.control_planes));
        ensure_still_member(&host, &listed).unwrap();
        assert!(
            ensure_still_member(&host, &ClusterRecord::default())
                .unwrap_err()
                .to_string()
                .contains("reset --force")
        );
        // It has yet to join.
        host.store = None;
        ensure_still_member(&host, &ClusterRecord::default()).unwrap();
    }
}
