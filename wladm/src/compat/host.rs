//! `Host` as release 0.4.0 has it, and the released functions that take one.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use client::Client;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use crate::cluster::record::ClusterRecord;
use crate::commands::setup::HostArgs;
use crate::config::ClusterConfig;
use crate::machine::{Machine, PKI};
use crate::node::host::Host as Model;
use crate::node::leaves::{self, Leaf};
use crate::node::members::Store;
use crate::node::runtime::{Containerd, cni};
use crate::node::settings::HostSettings;
use crate::node::supervisor::Supervisor;
use crate::node::{Binaries, Service, StoreStart, address, services};
use crate::pki::Subject;
use crate::pki::certificate::Certificate;
use crate::pki::keys::Keys;
use crate::{commands, files};

/// A host that is part of a cluster, or on its way there.
///
/// Whatever takes a `Host` reads the configuration fields that `cluster` lacks from the host's `cluster.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Host {
    /// The host's name, primary address and role.
    pub machine: Machine,
    /// The host's address of the other IP family, in a dual-stack cluster.
    pub secondary_address: Option<IpAddr>,
    /// What runs the host's services.
    pub supervisor: Supervisor,
    /// The components' binaries.
    #[serde(rename = "programs")]
    pub binaries: Binaries,
    /// The binary that runs as the agent.
    pub wladm: PathBuf,
    /// How the host's store member first starts; `None` on a worker and before the member is added.
    pub store: Option<StoreStart>,
    /// Whether `wladm join` or `wladm restore` set the host up, and not `wladm init`.
    pub joined: bool,
    /// The host's labels, taints, data directory and runtime settings.
    #[serde(skip)]
    pub settings: HostSettings,
    /// The host's copy of the cluster record.
    #[serde(skip)]
    pub cluster: Cluster,
    /// `/`, or a lab node's directory as seen from outside.
    #[serde(skip)]
    pub root: PathBuf,
}

impl Host {
    /// Loads the host state below `root`, if there is any.
    pub fn find(root: &Path) -> Result<Option<Self>> {
        Ok(Model::find(root)?.map(Self::view))
    }

    /// Loads the state of this host.
    pub fn open() -> Result<Self> {
        Model::open().map(Self::view)
    }

    /// The cluster's configuration with all of its fields.
    pub fn config(&self) -> ClusterConfig {
        self.model().cluster.config
    }

    /// Replaces the whole configuration, here and in the host's `cluster.json`.
    pub fn save_config(&mut self, config: ClusterConfig) -> Result<()> {
        let mut model = self.model();
        model.cluster.config = config;
        model.save_cluster()?;
        *self = Self::view(model);
        Ok(())
    }

    /// Writes `cluster.json`, and then `host.json`, which marks the host as taken.
    pub fn save(&self) -> Result<()> {
        self.model().save()
    }

    /// Resolves an absolute path of the host for this process, which may be outside a lab's node.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        files::below(&self.root, path)
    }

    /// The path of a file in the host's PKI directory.
    pub fn pki(&self, file: &str) -> PathBuf {
        self.path(PKI).join(file)
    }

    /// The shared keys, which only a control plane has.
    pub fn keys(&self) -> Result<Keys> {
        Keys::read(&self.path(PKI))
    }

    /// Writes the kubeconfigs, the components' configuration files, the container runtime's files and the SELinux
    /// module. Returns notes for the user.
    pub fn write_files(&self) -> Result<Vec<String>> {
        self.model().write_files()
    }

    /// A client with this host's credentials, for the first API server that is ready.
    pub async fn connect(&self) -> Result<Client> {
        self.model().connect().await
    }

    /// Applies wladm's manifests, and what this control plane needs beyond them if it runs an earlier release.
    pub async fn apply_manifests(&self, client: &Client) -> Result<()> {
        self.model().apply_manifests(client).await
    }

    pub(crate) fn model(&self) -> Model {
        // A host that is being set up has no record yet.
        let stored = Model::read_cluster(&self.root).unwrap_or_default();
        let view = self.clone();
        Model {
            machine: view.machine,
            secondary_address: view.secondary_address,
            supervisor: view.supervisor,
            binaries: view.binaries,
            wladm: view.wladm,
            store: view.store,
            joined: view.joined,
            settings: view.settings,
            cluster: view.cluster.over(stored),
            root: view.root,
        }
    }

    fn view(model: Model) -> Self {
        Self {
            machine: model.machine,
            secondary_address: model.secondary_address,
            supervisor: model.supervisor,
            binaries: model.binaries,
            wladm: model.wladm,
            store: model.store,
            joined: model.joined,
            settings: model.settings,
            cluster: Cluster::view(model.cluster),
            root: model.root,
        }
    }
}

impl HostArgs {
    /// Describes this host as a member of `cluster`, and changes nothing. `peer` is an address of the cluster.
    pub fn plan(&self, cluster: Cluster, control_plane: bool, peer: Option<IpAddr>) -> Result<Host> {
        self.describe(cluster.over(ClusterRecord::default()), control_plane, peer).map(Host::view)
    }
}

impl Containerd {
    /// The containerd that wladm runs on `host`; `None` if it runs none there.
    pub fn of(host: &Host) -> Option<Self> {
        Self::on(&host.model())
    }
}

impl Leaf {
    /// Whether `host` has a certificate for this leaf that needs no renewal.
    pub fn exists(&self, host: &Host) -> bool {
        self.is_current(&host.model())
    }

    /// Reads the leaf's certificate chain. Fails unless the key is there and matches.
    pub fn read(&self, host: &Host) -> Result<Vec<Certificate>> {
        self.chain(&host.model())
    }
}

impl Store {
    /// Connects to the first control plane, other than `except`, that serves a linearizable read.
    pub async fn open(host: &Host, except: Option<&str>) -> Result<Self> {
        Self::connect(&host.model(), except).await
    }
}

/// The services of `host`, in the order in which they start.
pub fn all(host: &Host) -> Vec<Service> {
    services::desired(&host.model())
}

/// Signs all leaves of `host` anew.
pub fn sign_all(host: &Host, keys: &Keys) -> Result<()> {
    leaves::issue_all(&host.model(), keys)
}

/// Makes a readmitted worker request its proxy's certificate for a new key.
pub fn discard_proxy_key(host: &Host) -> Result<()> {
    leaves::remove_proxy_key(&host.model())
}

/// The directory from which the host's runtime reads its CNI configuration.
pub fn conf_directory(host: &Host) -> &'static str {
    cni::runtime_directory(&host.model())
}

/// Reports, with the remedy, that a recorded address of this host is gone or that a change is unfinished.
pub fn problems(host: &Host) -> Result<Vec<String>> {
    address::diagnose(&host.model())
}

/// A kubeconfig for `server`, with a new certificate for `user`.
pub fn issue(host: &Host, user: &Subject, server: &str, lifetime: Duration) -> Result<String> {
    commands::kubeconfig::generate(&host.model(), user, server, lifetime)
}

/// Whether the other control planes confirm that this one is no longer a store member.
pub async fn is_removed(host: &Host) -> bool {
    commands::node::has_left(&host.model()).await
}
