//! What a host knows about itself and its cluster: `host.json` and `cluster.json` in `/etc/windlass`.

use std::fs::{self, File, TryLockError};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::leaves;
use super::settings::HostSettings;
use super::supervisor::Supervisor;
use super::{Binaries, runtime};
use crate::cluster::record::{self, ClusterRecord};
use crate::config::ContainerdConfig;
use crate::files::below;
use crate::format::Format;
use crate::machine::{ETC, LOCAL_API, Machine, PKI};
use crate::pki::keys::Keys;
use crate::{files, kubeconfig};

const FORMAT: Format = Format { name: "host state", version: 1 };
const HOST: &str = "/etc/windlass/host.json";
const CLUSTER: &str = "/etc/windlass/cluster.json";
const SETTINGS_FORMAT: Format = Format { name: "host settings", version: 1 };
/// Not part of `host.json`, which an earlier wladm would rewrite without it.
const SETTINGS: &str = "/etc/windlass/settings.json";
/// A digest of the configuration and settings that the services were last brought in line with.
const CONVERGED: &str = "/etc/windlass/converged";
const LOCK: &str = "/run/windlass/wladm.lock";

/// A host that is part of a cluster, or on its way there. Commands write `host.json`; the agent keeps
/// `cluster.json` current.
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
    pub cluster: ClusterRecord,
    /// `/`, or a lab node's directory as seen from outside.
    #[serde(skip)]
    pub root: PathBuf,
}

/// The store's `--initial-*` flags. They count only while its data directory is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreStart {
    /// `NAME=PEER-URL` of each member.
    pub members: Vec<String>,
    /// Whether the member joins a running store.
    pub existing: bool,
}

impl Host {
    /// Loads the host state below `root`, if there is any.
    pub fn find(root: &Path) -> Result<Option<Self>> {
        let Some(host) = FORMAT.read::<Self>(&below(root, HOST))? else { return Ok(None) };
        let cluster = Self::read_cluster(root)?;
        let settings = SETTINGS_FORMAT.read(&below(root, SETTINGS))?.unwrap_or_default();
        Ok(Some(Self { cluster, settings, root: root.to_owned(), ..host }))
    }

    /// Loads the copy of the cluster record below `root`.
    fn read_cluster(root: &Path) -> Result<ClusterRecord> {
        let path = below(root, CLUSTER);
        record::FORMAT.decode(files::read(&path)?.as_bytes(), &path.to_string_lossy())
    }

    /// Loads the state of this host.
    pub fn open() -> Result<Self> {
        super::preflight::ensure_root()?;
        Self::find(Path::new("/"))?
            .context("this host is not part of a cluster: `wladm init` creates one, `wladm join` joins one")
    }

    /// Loads the state of this host, which must be a control plane that is not fenced.
    pub fn open_control_plane() -> Result<Self> {
        let host = Self::open_store_member()?;
        ensure!(!host.settings.witness, "this host is a witness: run the command on a control plane");
        super::supervisor::fence::Fence::ensure_absent()?;
        Ok(host)
    }

    /// Loads the state of this host, which must be a control plane or a witness.
    pub fn open_store_member() -> Result<Self> {
        let host = Self::open()?;
        ensure!(
            host.machine.control_plane,
            "this host is a worker: run the command on a control plane ({})",
            crate::text::comma_separated(host.cluster.control_planes.iter().map(|one| &one.name))
        );
        Ok(host)
    }

    /// The host's role, with its article.
    pub fn role(&self) -> &'static str {
        match self.machine.control_plane {
            _ if self.settings.witness => "a witness",
            true => "a control plane",
            false => "a worker",
        }
    }

    /// Writes both files; `host.json` last, as it marks the host as taken.
    pub fn save(&self) -> Result<()> {
        self.save_cluster()?;
        files::write_public(&self.path(HOST), FORMAT.encode(self)?).map(drop)
    }

    /// Writes `cluster.json` alone.
    pub fn save_cluster(&self) -> Result<()> {
        files::write_secret(&self.path(CLUSTER), self.cluster.encode()?).map(drop)
    }

    /// Writes `settings.json`.
    pub fn save_settings(&self) -> Result<()> {
        files::write_public(&self.path(SETTINGS), SETTINGS_FORMAT.encode(&self.settings)?).map(drop)
    }

    /// Whether the services are known to run with this configuration and these settings.
    pub fn is_converged(&self) -> Result<bool> {
        Ok(files::read_optional(&self.path(CONVERGED))? == Some(self.inputs_digest()?))
    }

    /// Records the result of [`Self::is_converged`].
    pub fn set_converged(&self, is_converged: bool) -> Result<()> {
        let path = self.path(CONVERGED);
        if is_converged { files::write_secret(&path, self.inputs_digest()?) } else { files::remove(&path) }
            .map(drop)
    }

    fn inputs_digest(&self) -> Result<String> {
        Ok(crate::pki::keys::digest(&serde_json::to_string(&(&self.cluster.config, &self.settings))?))
    }

    /// The `containerd` section for this host. Its own settings win over the cluster's.
    pub fn containerd(&self) -> ContainerdConfig {
        let mut section = self.cluster.config.containerd.for_host(&self.machine.name);
        section.snapshotter = self.settings.snapshotter.clone().or(section.snapshotter);
        section.default_runtime = self.settings.default_runtime.clone().or(section.default_runtime);
        section
    }

    /// Resolves an absolute path of the host for this process, which may be outside a lab's node.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        below(&self.root, path)
    }

    /// The path of a file in the host's PKI directory.
    pub fn pki(&self, file: &str) -> PathBuf {
        self.path(PKI).join(file)
    }

    /// The directory in which the kubelet creates the volumes of the built-in StorageClasses.
    pub fn volume_directory(&self) -> PathBuf {
        self.path(self.cluster.config.volume_directory())
    }

    /// The shared keys, which only a control plane has.
    pub fn keys(&self) -> Result<Keys> {
        Keys::read(&self.path(PKI))
    }

    /// The host's addresses, the primary one first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        std::iter::once(self.machine.address).chain(self.secondary_address)
    }

    /// Writes the kubeconfigs, the components' configuration files, the container runtime's files and the SELinux
    /// module. Returns notes for the user.
    pub fn write_files(&self) -> Result<Vec<String>> {
        let (name, server) = (&self.cluster.config.name, format!("https://{LOCAL_API}"));
        for (file, leaf) in leaves::kubeconfigs(self) {
            files::write_secret(&self.path(ETC).join(file), kubeconfig::for_leaf(name, &server, leaf))?;
        }
        super::hardened::write_files(self)?;
        super::scheduler::write_file(self)?;
        super::acme::write_file(self)?;
        super::http_proxy::write_file(self)?;
        let notes = runtime::write_files(self)?;
        super::selinux::install(self)?;
        Ok(notes)
    }
}

impl StoreStart {
    /// The flags for a new store of these members.
    pub fn new_cluster(members: &[Machine]) -> Self {
        let member = |one: &Machine| format!("{}={}", one.name, one.url(crate::machine::STORE_PEER_PORT));
        Self { members: members.iter().map(member).collect(), existing: false }
    }
}

/// Locks this host against other wladm commands for as long as the file is open.
pub fn lock() -> Result<File> {
    super::preflight::ensure_root()?;
    let file = fs::create_dir_all("/run/windlass").and_then(|()| File::create(LOCK));
    let file = file.with_context(|| format!("cannot open {LOCK}"))?;
    // The agent takes it for an instant, to see whether a command runs.
    let is_held = |error: &TryLockError| matches!(error, TryLockError::WouldBlock);
    let mut locked = file.try_lock();
    for _ in 0..10 {
        if locked.as_ref().is_err_and(is_held) {
            std::thread::sleep(std::time::Duration::from_millis(20));
            locked = file.try_lock();
        }
    }
    match locked {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => bail!("another wladm command is changing this host; wait for it"),
        Err(TryLockError::Error(error)) => Err(error).context(format!("cannot lock {LOCK}")),
    }
}

impl Host {
    /// For the tests of every layer: the first control plane of a cluster with the default configuration.
    pub fn example(root: &Path) -> Self {
        let machine =
            Machine { name: "cp1".to_owned(), address: [192, 0, 2, 11].into(), control_plane: true };
        Self {
            secondary_address: None,
            supervisor: Supervisor::Lab,
            binaries: Binaries { directory: "/nonexistent".into(), store: "windlass-store".into() },
            wladm: "/nonexistent/wladm".into(),
            store: Some(StoreStart::new_cluster(std::slice::from_ref(&machine))),
            joined: false,
            settings: HostSettings::default(),
            cluster: ClusterRecord { control_planes: vec![machine.clone()], ..ClusterRecord::default() },
            machine,
            root: root.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_or_missing_cluster_record_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::example(root.path());
        host.cluster.config.pod_mtu = Some(1400);
        host.save().unwrap();
        assert_eq!(Host::find(root.path()).unwrap().unwrap().cluster, host.cluster);

        fs::write(host.path(CLUSTER), "{").unwrap();
        let error = format!("{:#}", Host::find(root.path()).unwrap_err());
        assert!(error.contains("cluster.json"), "{error}");

        fs::remove_file(host.path(CLUSTER)).unwrap();
        let error = format!("{:#}", Host::find(root.path()).unwrap_err());
        assert!(error.contains("cluster.json"), "{error}");
    }
}
